//! The marks and the flag by which a rename shows that its new directory still lacks files.
//! [`unfinished_renames`](crate::metadata) has the side of the readers.
//!
//! The top mark is the first key of the new directory, and is removed after all other marks. No
//! original is removed while it exists.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::path::join;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::error::if_found;
use millpond_ufs::move_file::remove_surely;
use millpond_ufs::name::UNFINISHED_RENAME;
use millpond_ufs::object_call::ObjectCall;
use millpond_ufs::{Attributes, Condition, RemoveMode, Ufs, UfsError};

use super::progress::Members;
use super::tree_move::PARALLEL;

/// The marks of the directory `top` and of those below it.
pub(super) struct Marks<'a> {
    ufs: &'a dyn Ufs,
    top: &'a str,
    /// The relative paths of the directories below that have members, by their depth.
    levels: BTreeMap<usize, Vec<String>>,
}

impl<'a> Marks<'a> {
    /// Returns the marks for a directory `top` that is to get `members`. Sends no request.
    pub(super) fn new(ufs: &'a dyn Ufs, top: &'a str, members: &Members) -> Self {
        let mut levels = BTreeMap::<_, Vec<_>>::new();
        for path in members.keys().filter(|path| has_members(members, path)) {
            let level = levels.entry(path.matches('/').count());
            level.or_default().push(path.clone());
        }
        Self { ufs, top, levels }
    }

    /// Writes the flag and all marks. Parents come first, since a mark brings its directories along.
    pub(super) async fn put(&self) -> Result<(), UfsError> {
        self.call_flag(ObjectCall::PutFlag).await?;
        self.put_mark(String::new()).await?;
        for level in self.levels.values() {
            let puts = stream::iter(level.clone()).map(|dir| self.put_mark(dir));
            // All are awaited, so that none arrives after the caller has removed them.
            let results: Vec<_> = puts.buffer_unordered(PARALLEL).collect().await;
            results.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Removes the marks below the top one.
    pub(super) async fn remove_below(&self) -> Result<(), UfsError> {
        let dirs = Vec::from_iter(self.levels.values().flatten().cloned());
        let removals = stream::iter(dirs).map(|dir| self.remove_mark(dir));
        removals.buffer_unordered(PARALLEL).try_collect().await
    }

    /// Removes the flag and the top mark.
    pub(super) async fn remove_top(&self) -> Result<(), UfsError> {
        remove_surely(|| self.call_flag(ObjectCall::RemoveFlag)).await?;
        self.remove_mark(String::new()).await
    }

    async fn put_mark(&self, dir: String) -> Result<(), UfsError> {
        let (mark, none) = (mark_of(&join(self.top, &dir)), Attributes::default());
        let put = self.ufs.put(&mark, Bytes::new(), &none, &Condition::Any);
        put.await.map(drop)
    }

    async fn remove_mark(&self, dir: String) -> Result<(), UfsError> {
        let mark = mark_of(&join(self.top, &dir));
        remove_surely(|| self.ufs.remove(&mark, RemoveMode::Member)).await
    }

    /// Makes a `call` about the flag. A store, a policy or a node may allow no such key.
    async fn call_flag(&self, call: ObjectCall) -> Result<(), UfsError> {
        let Err(error) = self.ufs.object_call(self.top, &call).await else {
            return Ok(());
        };
        match (error.refusal(), error.kind()) {
            (Some(Refusal::NameTooLong), _)
            | (None, ErrorKind::Denied | ErrorKind::Invalid | ErrorKind::Unsupported) => Ok(()),
            _ => Err(error),
        }
    }
}

/// Asks the store whether the directory `dir` has a mark.
pub(super) async fn is_marked(ufs: &dyn Ufs, dir: &str) -> Result<bool, UfsError> {
    Ok(if_found(ufs.stat(&mark_of(dir)).await)?.is_some())
}

/// Reports whether any of `members` lies below `path`.
pub(super) fn has_members(members: &Members, path: &str) -> bool {
    let below = format!("{path}/");
    let next = members.range(below.clone()..).next();
    next.is_some_and(|(next, _)| next.starts_with(&below))
}

fn mark_of(dir: &str) -> String {
    join(dir, UNFINISHED_RENAME)
}
