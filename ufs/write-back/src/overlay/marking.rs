//! A host's proof that it has the shared directory, and not the bare mount point.

use std::sync::atomic::Ordering;

use futures::future::ready;
use millpond_proto::ErrorKind;
use millpond_ufs::{UfsError, UfsOp};

use super::WriteBackUfs;
use super::outage::Answer;
use crate::ambient;
use crate::failure::{Failure, Result};
use crate::shared_dir::{
    ask_nodes_for_mark, has_mark, lacks_mark, name_mark, remove_mark, set_mark,
};

/// The marks that one writer knows.
#[derive(Debug, Default)]
pub(super) struct Marks {
    /// The one that it leaves as the first writer. It is random, so that two first writers cannot
    /// make two directories valid.
    own: Option<u64>,
    /// The one that it has found on its store.
    found: Option<u64>,
}

impl WriteBackUfs {
    /// Refuses changes if the store is another directory than the one that the log means. Marks
    /// the store if the log names no mark. A store that does not answer passes.
    pub(super) async fn check_share(&self) -> Result<()> {
        let store = &*self.store;
        if !store.abilities().local_files {
            return Ok(());
        }
        let mut marks = self.marks.lock().await;
        if self.named_mark().is_none() {
            let own = *marks.own.get_or_insert_with(ambient::random);
            match set_mark(store, own).await {
                Ok(()) => self.propose_mark(own).await?,
                Err(error) => tracing::debug!(%error, "the store cannot be marked"),
            }
        }
        let Some(id) = self.named_mark().filter(|id| marks.found != Some(*id)) else {
            return Ok(());
        };
        let question = has_mark(store, id);
        // A bare mount point counts as down for reads, but it does answer.
        let answer = match self.was_bare.load(Ordering::Relaxed) {
            true => Answer::Store(question.await),
            false => self.ask_unchecked(question, ready(Some(()))).await,
        };
        match answer {
            Answer::Store(Ok(true)) => marks.found = Some(id),
            Answer::Store(Ok(false)) => return Err(lacks_mark(store, id)),
            Answer::Store(Err(_)) | Answer::LastKnown(()) => {}
        }
        Ok(())
    }

    /// Fails if the store lacks the mark that the log names, since its answers would be wrong.
    pub(super) async fn check_readable(&self) -> Result<(), UfsError> {
        let (store, Some(id)) = (&*self.store, self.named_mark()) else {
            return Ok(());
        };
        let has_it = Box::pin(has_mark(store, id)).await;
        self.was_bare
            .store(matches!(has_it, Ok(false)), Ordering::Relaxed);
        if has_it.unwrap_or_else(|error| error.kind() != ErrorKind::NotFound) {
            return Ok(());
        }
        // The clients of a node ask their own share then. For other hosts the store is down.
        let kind = match self.cluster.me() {
            Some(_) => ErrorKind::Internal,
            None => ErrorKind::Unavailable,
        };
        let cause = lacks_mark(store, id).to_string();
        Err(UfsError::new(kind, UfsOp::Stat, store.uri(), cause))
    }

    /// Returns the result of a `read`, whose file may be missing only because the share is.
    pub(super) async fn unless_bare<T>(&self, read: Result<T, UfsError>) -> Result<T, UfsError>
    where
        T: Send,
    {
        if read
            .as_ref()
            .is_err_and(|error| !error.kind().is_transient())
        {
            self.check_readable().await?;
        }
        read
    }

    pub(super) fn named_mark(&self) -> Option<u64> {
        self.log.read(|log| log.header().store_mark)
    }

    /// Has the log name the mark `id`, unless most of the nodes that answer do not find it.
    async fn propose_mark(&self, id: u64) -> Result<()> {
        let votes = ask_nodes_for_mark(&self.cluster, self.log.mount, id).await;
        if votes.found < votes.missed {
            remove_mark(&*self.store, id).await;
            let cause = format!(
                "{} is another directory on this host than on most cache nodes: mount the share",
                self.store.uri()
            );
            return Err(Failure::new(ErrorKind::Invalid, cause));
        }
        name_mark(&*self.store, &self.log, id).await;
        Ok(())
    }
}
