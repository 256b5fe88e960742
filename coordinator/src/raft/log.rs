//! Votes and log entries in the database. They are on disk before they count.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::EntryOf;
use openraft::{LogState, OptionalSend, RaftLogReader};
use redb::ReadableTable as _;
use tokio::sync::watch;

use super::db::{DbError, LOG, LogDatabase, META};
use super::{BYTES_PER_MESSAGE, LogId, RaftTypes, Vote};
use crate::secret::Sealer;

/// Key of the stored vote.
const VOTE: &str = "vote";
/// Key of the stored id of the last committed entry.
const COMMITTED: &str = "committed";
/// Key of the stored id of the last entry that was cut off.
const PURGED: &str = "purged";

/// openraft's log store in the database.
#[derive(Clone)]
pub(super) struct LogStore {
    db: LogDatabase,
    latest_vote: watch::Sender<Vote>,
}

impl LogStore {
    pub(super) fn new(db: LogDatabase) -> Self {
        let latest_vote = watch::Sender::new(Vote::new(0, 0));
        Self { db, latest_vote }
    }

    /// Subscribes to the votes that openraft adopts. Each appears before it is on disk.
    pub(super) fn votes(&self) -> watch::Receiver<Vote> {
        self.latest_vote.subscribe()
    }
}

/// Reports whether this coordinator ever voted or wrote a log entry.
pub(super) async fn has_history(db: &LogDatabase) -> Result<bool, DbError> {
    db.read(|tx| {
        let voted = tx.open_table(META)?.get(VOTE)?.is_some();
        Ok(voted || tx.open_table(LOG)?.first()?.is_some())
    })
    .await
}

impl RaftLogReader<RaftTypes> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<EntryOf<RaftTypes>>> {
        self.read_entries(range, usize::MAX).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<EntryOf<RaftTypes>>> {
        self.read_entries(start..end, BYTES_PER_MESSAGE).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.db.read_value(VOTE).await.map_err(io::Error::other)
    }
}

impl LogStore {
    /// Returns the first entries in `range` that fit into `max_bytes`, and at least one.
    async fn read_entries(
        &self,
        range: impl RangeBounds<u64>,
        max_bytes: usize,
    ) -> io::Result<Vec<EntryOf<RaftTypes>>> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        let sealer = self.db.sealer();
        let entries = self.db.read(move |tx| {
            let table = tx.open_table(LOG)?;
            let (mut entries, mut bytes) = (Vec::new(), 0);
            for row in table.range(range)? {
                let (index, entry) = row?;
                bytes += entry.value().len();
                if bytes > max_bytes && !entries.is_empty() {
                    break;
                }
                entries.push(decode_entry(&sealer, index.value(), entry.value())?);
            }
            Ok(entries)
        });
        entries.await.map_err(io::Error::other)
    }
}

/// Opens and decodes the log entry `index`.
fn decode_entry(sealer: &Sealer, index: u64, bytes: &[u8]) -> Result<EntryOf<RaftTypes>, DbError> {
    sealer.decode(&format!("log entry {index}"), bytes)
}

impl RaftLogStorage<RaftTypes> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<RaftTypes>> {
        let sealer = self.db.sealer();
        let state = self.db.read(move |tx| {
            let meta = tx.open_table(META)?;
            let purged = meta.get(PURGED)?;
            let last_purged_log_id = purged
                .map(|b| sealer.decode(PURGED, b.value()))
                .transpose()?;
            let table = tx.open_table(LOG)?;
            let last = table.last()?;
            let last = last
                .map(|(i, e)| decode_entry(&sealer, i.value(), e.value()))
                .transpose()?;
            Ok(LogState {
                last_purged_log_id,
                // openraft expects the last purged id where the log has no entries.
                last_log_id: last.map(|e| e.log_id).or(last_purged_log_id),
            })
        });
        state.await.map_err(io::Error::other)
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.latest_vote.send_replace(*vote);
        let (vote, sealer) = (*vote, self.db.sealer());
        let put = move |tx: &redb::WriteTransaction| sealer.put_value(tx, VOTE, &vote);
        // A vote that is forgotten in a crash could be given to a second candidate of the same term.
        // The news that its candidate has won may be forgotten, which saves an election two syncs.
        let saved = match self.read_vote().await? {
            Some(given) if given.leader_id == vote.leader_id => self.db.write_lazily(put).await,
            _ => self.db.write(put).await,
        };
        saved.map_err(io::Error::other)
    }

    /// Stores the index up to which entries are committed. A crash may lose it: the leader commits the entries again,
    /// and they are in the log durably.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let sealer = self.db.sealer();
        let saved = self
            .db
            .write_lazily(move |tx| sealer.put_value(tx, COMMITTED, &committed));
        saved.await.map_err(io::Error::other)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let committed = self.db.read_value::<Option<LogId>>(COMMITTED).await;
        Ok(committed.map_err(io::Error::other)?.flatten())
    }

    /// Writes `entries` to the disk, and tells openraft once they are there.
    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<RaftTypes>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<RaftTypes>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let sealer = self.db.sealer();
        let rows: Result<Vec<_>, DbError> = entries
            .into_iter()
            .map(|entry| Ok((entry.log_id.index, sealer.encode(&entry)?)))
            .collect();
        let rows = rows.map_err(io::Error::other)?;
        let appended = self.db.write(move |tx| {
            let mut table = tx.open_table(LOG)?;
            for (index, entry) in &rows {
                table.insert(*index, entry.as_slice())?;
            }
            Ok(())
        });
        appended.await.map_err(io::Error::other)?;
        // openraft counts the entries as stored only after this call.
        flushed.io_completed(Ok(()));
        Ok(())
    }

    /// Removes the entries after `kept`, or all of them.
    async fn truncate_after(&mut self, kept: Option<LogId>) -> io::Result<()> {
        // A new leader replaces entries that no majority has.
        let from = kept.map_or(0, |kept| kept.index + 1);
        let truncated = self.db.write(move |tx| {
            tx.open_table(LOG)?.retain_in(from.., |_, _| false)?;
            Ok(())
        });
        truncated.await.map_err(io::Error::other)
    }

    /// Removes the entries up to `upto`, which a snapshot contains.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let sealer = self.db.sealer();
        let purged = self.db.write(move |tx| {
            // In the same transaction: a log without its first entries can only be read with this mark.
            sealer.put_value(tx, PURGED, &upto)?;
            tx.open_table(LOG)?.retain_in(..=upto.index, |_, _| false)?;
            Ok(())
        });
        purged.await.map_err(io::Error::other)
    }
}
