//! Answers while the store is down or refuses everything, from the last listings that the nodes keep.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::ErrorKind;
use millpond_proto::wire::query::decode;
use millpond_ufs::{Ufs, UfsEntry, UfsError, probe};
use tokio::time::{sleep, timeout};

use super::WriteBackUfs;
use crate::cluster::NodeCall;
use crate::failure::Failure;
use crate::shared_dir::has_mark;

/// Time without an answer after which the store counts as down.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause between two tests of a store that is down.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// Most nodes that are asked for a listing. Each has the same ones, unless it has restarted.
const MAX_ASKED: usize = 8;

pub(super) enum Answer<T, K> {
    Store(Result<T, UfsError>),
    LastKnown(K),
}

impl WriteBackUfs {
    /// Returns the result of `question`; or, if the store is down, that of `last_known` if it has one.
    pub(super) async fn ask<T: Send, K>(
        &self,
        question: impl Future<Output = Result<T, UfsError>>,
        last_known: impl Future<Output = Option<K>>,
    ) -> Answer<T, K> {
        let question = Box::pin(async {
            self.check_readable().await?;
            question.await
        });
        self.ask_unchecked(question, last_known).await
    }

    /// Asks as [`Self::ask`] does. Returns `None` if the store is down.
    pub(super) async fn ask_if_up<T: Send>(
        &self,
        question: impl Future<Output = Result<T, UfsError>>,
    ) -> Option<Result<T, UfsError>> {
        match self.ask(question, ready(Some(()))).await {
            Answer::Store(answer) => Some(answer),
            Answer::LastKnown(()) => None,
        }
    }

    /// Does the same also if the store is the bare mount point of a share.
    pub(super) async fn ask_unchecked<T: Send, K>(
        &self,
        question: impl Future<Output = Result<T, UfsError>>,
        last_known: impl Future<Output = Option<K>>,
    ) -> Answer<T, K> {
        let (mut question, mut failure) = (pin!(question), None);
        if !self.is_store_down() {
            let answer = timeout(ANSWER_TIMEOUT, &mut question).await;
            match answer {
                Ok(Err(error)) if error.kind().is_transient() => failure = Some(error),
                // The refusal of one path is an answer.
                Ok(Err(error)) if error.kind() == ErrorKind::Denied => {
                    if timeout(ANSWER_TIMEOUT, is_down(&*self.store)).await == Ok(false) {
                        return Answer::Store(Err(error));
                    }
                    failure = Some(error);
                }
                Ok(answer) => return Answer::Store(answer),
                Err(_) => {}
            }
            self.watch_outage();
        }
        match (last_known.await, failure) {
            (Some(known), _) => Answer::LastKnown(known),
            (None, Some(error)) => Answer::Store(Err(error)),
            (None, None) => Answer::Store(question.await),
        }
    }

    pub(super) fn is_store_down(&self) -> bool {
        self.probe
            .lock()
            .as_ref()
            .is_some_and(|probe| !probe.is_finished())
    }

    /// Counts the store as down until it answers a probe.
    fn watch_outage(&self) {
        let mut running = self.probe.lock();
        if running.as_ref().is_some_and(|probe| !probe.is_finished()) {
            return;
        }
        let (store, mark) = (Arc::clone(&self.store), self.named_mark());
        tracing::warn!(
            store = store.uri(),
            "the store does not answer: write-back goes on with its last listings"
        );
        *running = Some(self.cluster.spawn(async move {
            while is_down(&*store).await || is_bare(&*store, mark).await {
                sleep(PROBE_PAUSE).await;
            }
            tracing::info!(store = store.uri(), "the store answers again");
        }));
    }

    /// Returns the answer to [`NodeCall::LastListing`]; `None` if no node knows it.
    pub(super) async fn last_listing(
        &self,
        dir: &str,
        name: Option<&str>,
    ) -> Option<Option<Vec<UfsEntry>>> {
        let nodes = self
            .cluster
            .me()
            .into_iter()
            .chain(self.cluster.running_nodes());
        for node in nodes.take(MAX_ASKED) {
            let call = NodeCall::LastListing(dir.to_owned(), name.map(str::to_owned));
            if let Ok(answer) = self.cluster.call(node, self.log.mount, call, None).await {
                return decode(&answer).ok();
            }
        }
        None
    }
}

/// Reports whether `store` lacks the `mark` of its share.
async fn is_bare(store: &dyn Ufs, mark: Option<u64>) -> bool {
    match mark {
        Some(id) => matches!(has_mark(store, id).await, Ok(false)),
        None => false,
    }
}

/// Reports whether `store` fails or refuses even a listing of its root.
async fn is_down(store: &dyn Ufs) -> bool {
    let listed = probe(store).await;
    listed.is_err_and(|error| error.kind().is_transient() || error.kind() == ErrorKind::Denied)
}

pub(super) fn store_is_down() -> Failure {
    Failure::new(ErrorKind::Unavailable, "the store is down")
}
