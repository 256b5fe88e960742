//! Sends only the written bytes of a file in a volume, to the file's inode.

use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::inodes::{PatchUpload, Patched};
use millpond_ufs::parts::{FIRST, send_parts};
use millpond_ufs::{Attributes, Condition};
use rangemap::RangeSet;

use crate::changing::write::Staging;
use crate::cluster::target::Target;
use crate::error::ClientError;

use super::PARALLEL_PARTS;
use super::plan::PatchPlan;
use super::run::FlushSource;

/// Sends the written bytes that no early upload has sent, and commits all if `condition` holds.
pub(super) async fn send(
    staging: &Staging,
    target: &Target,
    plan: &PatchPlan,
    mut condition: Condition,
    source: &impl FlushSource,
) -> Result<Patched, ClientError> {
    let refusal = || target.refusal("patch", Refusal::NotPermitted);
    let volume = target.ufs.inodes().ok_or_else(refusal)?;
    let upload = match &plan.upload {
        Some(upload) => Arc::clone(upload),
        None => Arc::from(
            (target
                .ufs
                .upload(&target.below, &Attributes::default(), false))
            .await?,
        ),
    };
    let upload = upload.as_patch().ok_or_else(refusal)?;
    let _buffers = staging.buffers.begin_upload();
    let send = |ranges| send_batch(staging, upload, ranges, source);
    send_parts(batches(&plan.unsent), PARALLEL_PARTS, send).await?;
    loop {
        let outdated = match upload.apply(plan.patch.clone(), &condition).await {
            Err(error) if error.kind() == ErrorKind::Stale && source.may_overwrite() => error,
            applied => return Ok(applied?),
        };
        // While the lock holds, others have written only other ranges. It is checked after the
        // version is read, so that a process which freezes here overwrites no later holder.
        let version = volume.stat_inode(plan.patch.inode).await?.version;
        condition = Condition::Version(version.filter(|_| source.may_overwrite()).ok_or(outdated)?);
    }
}

/// Groups `ranges` into batches of one part's length, so that scattered writes share their blocks.
fn batches(ranges: &RangeSet<u64>) -> Vec<Vec<Range<u64>>> {
    let (mut batches, mut batch, mut room) = (Vec::new(), Vec::new(), FIRST);
    for Range { mut start, end } in ranges.iter().cloned() {
        while start < end {
            let len = room.min(end - start);
            batch.push(start..start + len);
            (start, room) = (start + len, room - len);
            if room == 0 {
                batches.push(std::mem::take(&mut batch));
                room = FIRST;
            }
        }
    }
    batches.extend((!batch.is_empty()).then_some(batch));
    batches
}

async fn send_batch(
    staging: &Staging,
    upload: &dyn PatchUpload,
    ranges: Vec<Range<u64>>,
    source: &impl FlushSource,
) -> Result<(), ClientError> {
    let len: u64 = ranges.iter().map(|range| range.end - range.start).sum();
    let _memory = staging.memory_to_send(len).await;
    let data = match &ranges[..] {
        [range] => source.read(range.clone()).await?,
        ranges => {
            let mut data = BytesMut::with_capacity(len as usize);
            for range in ranges {
                data.extend_from_slice(&source.read(range.clone()).await?);
            }
            data.freeze()
        }
    };
    Ok(upload.send(&ranges, data).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_ranges_share_a_batch_and_long_ones_are_cut() {
        let ranges = [0..10, 20..20 + FIRST, 2 * FIRST..2 * FIRST + 1];
        let first = [0..10, 20..10 + FIRST];
        let second = [10 + FIRST..20 + FIRST, 2 * FIRST..2 * FIRST + 1];
        assert_eq!(batches(&ranges.into_iter().collect()), [first, second]);
    }
}
