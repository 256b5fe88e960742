//! Changes that go to the store itself. The log gets a note of each, so that no older record
//! answers for its path while the store is down.

use futures::future::{join_all, ready};
use millpond_proto::FileVersion;
use millpond_ufs::{Condition, RemoveMode, UfsError};
use millpond_write_log::{Change, LogRefusal, NewRecord};

use super::WriteBackUfs;
use super::changes::{CommitKind, put_without_bytes};
use crate::details::{Details, state_of};
use crate::failure::{Failure, Result, if_found};

impl WriteBackUfs {
    /// Makes a change of `paths` in the store itself, after all that were acknowledged before.
    pub(super) async fn write_through<T, E: Into<Failure>>(
        &self,
        paths: &[&str],
        change: impl Future<Output = Result<T, E>>,
    ) -> Result<T> {
        self.check_writable()?;
        Box::pin(self.wait_for_earlier_changes(paths)).await?;
        Box::pin(self.check_share()).await?;
        let changed: Result<T> = change.await.map_err(Into::into);
        match &changed {
            Ok(_) => Box::pin(self.note(paths)).await?,
            // It may have taken place.
            Err(error) if error.kind().is_transient() => {
                let _ = Box::pin(self.note_unknown(paths)).await;
            }
            Err(_) => {}
        }
        changed
    }

    /// Returns the result of the `logged` change of `path`. If write-back was turned off during it,
    /// has `direct` make it in the store.
    pub(super) async fn unless_closed<T, F>(
        &self,
        path: &str,
        logged: impl Future<Output = Result<T>>,
        direct: impl FnOnce() -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T, UfsError>>,
    {
        match logged.await {
            Err(Failure::Log(LogRefusal::Closed)) => {}
            changed => return changed,
        }
        Box::pin(self.write_through(&[path], direct())).await
    }

    /// Removes the old name of a renamed file in the store, if it holds the version that was `copied`.
    pub(super) async fn remove_copied_directly(
        &self,
        path: &str,
        copied: &FileVersion,
    ) -> Result<()> {
        let condition = Condition::Version(copied.clone());
        let stored = match self.stored_condition(path, &condition).await? {
            Condition::Version(stored) => stored,
            _ => copied.clone(),
        };
        self.write_through(
            &[path],
            self.store.remove(path, RemoveMode::Copied(&stored)),
        )
        .await
    }

    /// Notes the state that `paths` have in the store now.
    async fn note(&self, paths: &[&str]) -> Result<()> {
        self.commit(CommitKind::Note, || {
            let mut notes = Vec::new();
            for path in paths.iter().filter(|path| !path.is_empty()) {
                notes.push(self.stored_state(path));
            }
            Box::pin(async { Ok(join_all(notes).await.into()) })
        })
        .await
    }

    /// Notes that only the store knows what is at `paths`.
    pub(super) async fn note_unknown(&self, paths: &[&str]) -> Result<()> {
        let mut notes = Vec::new();
        for path in paths.iter().filter(|path| !path.is_empty()) {
            notes.push(NewRecord::unknown(path));
        }
        self.commit(CommitKind::Note, || {
            Box::pin(ready(Ok(notes.clone().into())))
        })
        .await
    }

    async fn stored_state(&self, path: &str) -> NewRecord {
        let stat = self.ask_if_up(self.store.stat(path)).await;
        let Some(Ok(metadata)) = stat.map(if_found) else {
            return NewRecord::unknown(path);
        };
        let change = match &metadata {
            None => Change::Remove,
            Some(found) if found.is_directory() => Change::MakeDir,
            Some(found) => put_without_bytes(found.size),
        };
        let replaces = state_of(metadata.as_ref());
        let details = metadata.and_then(|found| Details::of_stored(found).to_text());
        NewRecord {
            path: path.to_owned(),
            change,
            details: details.unwrap_or_default(),
            replaces,
        }
    }
}
