//! Saves beside a file that the store refuses, or has no room for. They fail with the store's error,
//! so that a job learns of it as on a plain mount.

use std::collections::BTreeSet;
use std::sync::Arc;

use millpond_write_log::{Record, RefusedFile, WriteLog};

use super::WriteBackUfs;
use crate::failure::{Failure, Result};

impl WriteBackUfs {
    /// Fails if a refusal is in force beside `path`. The copy of the log must be fresh.
    pub(super) fn check_not_refused(&self, path: &str) -> Result<()> {
        let refused = self.log.refused();
        let Some(file) = self.log.read(|log| refusal_beside(log, &refused, path)) else {
            return Ok(());
        };
        let remedy = match file.lacks_room() {
            true => "make room",
            false => "mend the cause, or remove that file",
        };
        let text = format!(
            "saves here fail while the store does not take {}: {}; {remedy}",
            file.path, file.cause
        );
        Err(match file.refusal {
            Some(refusal) => Failure::refused(refusal, text),
            None => Failure::new(file.kind, text),
        })
    }

    /// Reports whether the store itself has to take or refuse a save of `path`, because it refuses
    /// files in two other top-level directories. These may be checkpoints of the same job.
    ///
    /// A save that could not reach the store now goes to the log. One that has begun in the store
    /// fails as it would without write-back.
    pub(super) async fn is_for_store_to_decide(&self, path: &str) -> bool {
        let refused = self.log.refused();
        let is_in_doubt = self.log.read(|log| {
            let mut files = refused.iter().filter(|it| it.is_in_force(log));
            let (Some(first), Some((top, _))) = (files.next(), path.split_once('/')) else {
                return false;
            };
            let is_beside = |it: &Arc<Record>| it.path.split('/').next() == Some(top);
            files.any(|it| !it.is_beside(&first.path))
                && !held_records(log, &refused).iter().any(is_beside)
        });
        let can_pass = async {
            self.ask_if_up(self.store.stat(path)).await.is_some()
                && self.wait_for_earlier_changes(&[path]).await.is_ok()
        };
        is_in_doubt && Box::pin(can_pass).await
    }

    /// Waits until the store has all acknowledged changes that a direct change of `paths` must
    /// follow. As in the log, it passes a refused file in another top-level directory.
    pub(super) async fn wait_for_earlier_changes(&self, paths: &[&str]) -> Result<()> {
        let head = self.log.refresh().await?;
        let is_over = |log: &WriteLog| {
            let refused = self.log.refused();
            let is_refused = |path: &&str| refusal_beside(log, &refused, path).is_some();
            log.has_shipped(head)
                || paths.iter().any(is_refused)
                || may_pass(log, &refused, paths, head)
        };
        loop {
            self.log.ship_until(is_over).await?;
            paths.iter().try_for_each(|it| self.check_not_refused(it))?;
            // The refusal that has ended the wait may be over.
            if self.log.read(is_over) {
                return Ok(());
            }
        }
    }
}

/// Returns the refusal in the top-level directory of `path`.
fn refusal_beside<'a>(
    log: &WriteLog,
    refused: &'a [RefusedFile],
    path: &str,
) -> Option<&'a RefusedFile> {
    refused
        .iter()
        .find(|it| it.is_beside(path) && it.is_in_force(log))
}

/// Returns the records of the `refused` files, and those that wait for them.
fn held_records(log: &WriteLog, refused: &[RefusedFile]) -> Vec<Arc<Record>> {
    let is_refused = |record: &&Record| refused.iter().any(|it| it.number == record.first_number());
    let files: Vec<_> = log.pending().map(|it| &**it).filter(is_refused).collect();
    log.relying_on(&files)
}

/// Reports whether all records up to `head` that still wait do so for `refused` files, and lie in
/// other top-level directories than `paths`.
fn may_pass(log: &WriteLog, refused: &[RefusedFile], paths: &[&str], head: u64) -> bool {
    let tops: Option<BTreeSet<_>> = paths.iter().map(|it| Some(it.split_once('/')?.0)).collect();
    let Some(tops) = tops.filter(|tops| !tops.is_empty() && !refused.is_empty()) else {
        return false;
    };
    let held = BTreeSet::from_iter(held_records(log, refused).iter().map(|it| it.number));
    let mut earlier = log.pending().filter(|it| it.first_number() <= head);
    earlier.all(|record| {
        let top = record.path.split('/').next();
        held.contains(&record.number) && top.is_none_or(|top| !tops.contains(top))
    })
}
