//! Writes short shards into one file, so that they share its creation and its syncs.

use std::collections::hash_map::Entry;
use std::fs;
use std::io::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use millpond_proto::MountId;

use super::{Shard, ShardStore, Stage};
use crate::failure::Result;
use crate::shards::file::{HEADER, UNSEALED, pack};
use crate::shards::{Label, ShardId};

/// A shard with one piece.
#[derive(Debug)]
pub(crate) struct ShortShard {
    pub(crate) mount: MountId,
    pub(crate) id: ShardId,
    pub(crate) label: Label,
    pub(crate) piece: Bytes,
}

impl ShardStore {
    /// Writes and seals all `shorts`, or none: the caller then writes each by itself, which tells
    /// the cause.
    pub(crate) fn put_together(&self, shorts: &[ShortShard]) -> bool {
        let new = |_| Shard::empty();
        let (shards, mut locked): (Vec<_>, _) = (shorts.iter().map(new).collect(), Vec::new());
        for (short, shard) in shorts.iter().zip(&shards) {
            let guard = shard.lock();
            match self.shards.lock().entry((short.mount, short.id)) {
                Entry::Vacant(entry) => entry.insert(Arc::clone(shard)),
                Entry::Occupied(_) => break,
            };
            locked.push(guard);
        }
        let mut locked: Vec<&mut Shard> = locked.iter_mut().map(|it| &mut **it).collect();
        let is_sealed =
            locked.len() == shorts.len() && self.write_pack(shorts, &mut locked).is_ok();
        if !is_sealed {
            for (short, shard) in shorts.iter().zip(locked) {
                self.delete(short.mount, short.id, shard);
            }
        }
        is_sealed
    }

    fn write_pack(&self, shorts: &[ShortShard], shards: &mut [&mut Shard]) -> Result<()> {
        let Some(first) = shorts.first() else {
            return Ok(());
        };
        for (short, shard) in shorts.iter().zip(&mut *shards) {
            shard.bytes = self.reserve(HEADER + short.piece.len() as u64)?;
        }
        let members = shorts.iter().map(|it| (it.id, &it.label, &it.piece[..]));
        let (bytes, dir) = (pack(self.key.as_ref(), members)?, self.lock_dir()?);
        let unsealed = self.path(first.mount, first.id, UNSEALED);
        let sealed = self.path(first.mount, first.id, "");
        let mut file = fs::File::create(&unsealed)?;
        file.write_all(&bytes)?;
        file.sync_data()?;
        // An unsealed shard may be written again, so it must never share its file.
        fs::rename(unsealed, &sealed)?;
        for (short, shard) in shorts.iter().zip(shards) {
            if short.id != first.id {
                fs::hard_link(&sealed, self.path(short.mount, short.id, ""))?;
            }
            shard.stage = Stage::sealed(&short.label);
        }
        Ok(dir.sync_all()?)
    }
}

#[cfg(test)]
mod tests {
    use millpond_write_log::WriteId;

    use super::super::tests::{MOUNT, label, open};
    use super::*;

    fn short(number: u8) -> ShortShard {
        let content = WriteId(number.into());
        ShortShard {
            mount: MOUNT,
            id: ShardId { content, place: 0 },
            label: label(),
            piece: format!("text {number}").into(),
        }
    }

    #[test]
    fn shards_of_a_pack_outlast_a_restart_and_each_other() {
        for encrypts in [false, true] {
            let (dir, shorts) = (tempfile::tempdir().unwrap(), [1, 2, 3].map(short));
            assert!(open(dir.path(), encrypts).unwrap().put_together(&shorts));
            let store = open(dir.path(), encrypts).unwrap();
            let read = |index: usize| store.read(MOUNT, shorts[index].id, 1);
            assert_eq!(read(0).unwrap(), "text 1");
            store.retain(MOUNT, |id, _, _| id != shorts[0].id);

            let path = store.path(MOUNT, shorts[2].id, "");
            let mut bytes = fs::read(&path).unwrap();
            assert_eq!(bytes.ends_with(b"text 3"), !encrypts);
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(path, bytes).unwrap();
            assert!(read(0).is_err() && read(2).is_err());
            assert!(!store.is_sound(MOUNT, shorts[2].id));
            assert_eq!(read(1).unwrap(), "text 2");
        }
    }

    #[test]
    fn a_pack_without_room_or_with_a_known_shard_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path(), false).unwrap();
        assert!(store.put_together(&[1, 2].map(short)));
        assert!(!store.put_together(&[3, 2].map(short)));
        assert!(!store.put_together(&[3, 4, 5].map(short)));
        assert_eq!(fs::read_dir(&store.dir).unwrap().count(), 2);
        assert!(store.put_together(&[3, 4].map(short)));
        assert_eq!(store.read(MOUNT, short(2).id, 1).unwrap(), "text 2");
    }
}
