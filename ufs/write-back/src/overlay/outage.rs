//! Answers while the store is down or refuses everything, from the last listings that the nodes keep.
//!
//! The store is down from a failed listing of its root until one succeeds. A question that fails or
//! takes long only starts such a test. So a slow store is waited for, up to its option `timeout`.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::wire::query::decode;
use millpond_proto::{ErrorKind, NodeId};
use millpond_ufs::{Ufs, UfsEntry, UfsError, probe};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::WriteBackUfs;
use crate::cluster::NodeCall;
use crate::failure::Failure;
use crate::shared_dir::has_mark;
use crate::sighting::Sighting;
use crate::watched::Watched;

/// Time without an answer after which the store is tested.
const DOUBT_AFTER: Duration = Duration::from_secs(1);

/// Pause between two tests of a store that is down.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// Most nodes that are asked for a listing. Each has the same ones, unless it has restarted.
const MAX_ASKED: usize = 8;

/// Longest time that a node gets to take a sighting.
const SIGHTING_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) enum Answer<T, K> {
    Store(Result<T, UfsError>),
    LastKnown(K),
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum StoreState {
    #[default]
    Up,
    UnderTest,
    Down,
}

/// The state of the store, and the task that tests it.
#[derive(Debug, Default)]
pub(super) struct StoreWatch {
    state: Arc<Watched<StoreState>>,
    test: Mutex<Option<AbortOnDropHandle<()>>>,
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
        let mut question = pin!(question);
        let mut failure = None;
        while failure.is_none() && !self.is_store_down() {
            let doubt = async {
                sleep(DOUBT_AFTER).await;
                self.test_store().await;
            };
            let answer = tokio::select! {
                biased;
                answer = &mut question => answer,
                () = doubt => continue,
            };
            match answer {
                // The failure or refusal of one path is an answer.
                Err(error) if is_sign_of_outage(&error) => match self.test_store().await {
                    StoreState::Down => failure = Some(error),
                    _ => return Answer::Store(Err(error)),
                },
                answer => return Answer::Store(answer),
            }
        }
        match (last_known.await, failure) {
            (Some(known), _) => Answer::LastKnown(known),
            (None, Some(error)) => Answer::Store(Err(error)),
            (None, None) => Answer::Store(question.await),
        }
    }

    pub(super) fn is_store_down(&self) -> bool {
        *self.watch.state.borrow() == StoreState::Down
    }

    /// Returns the result of a test of the store, which all callers share. It goes on if they give up.
    async fn test_store(&self) -> StoreState {
        let begin = |state: &mut StoreState| {
            let was_up = *state == StoreState::Up;
            if was_up {
                *state = StoreState::UnderTest;
            }
            was_up
        };
        if self.watch.state.change(begin) {
            let state = Arc::clone(&self.watch.state);
            let test = test_until_up(Arc::clone(&self.store), self.named_mark(), state);
            *self.watch.test.lock() = Some(self.cluster.spawn(test));
        }
        let mut result = StoreState::UnderTest;
        let has_ended = |state: &StoreState| {
            result = *state;
            result != StoreState::UnderTest
        };
        self.watch.state.wait_for(has_ended).await;
        result
    }

    /// Returns the answer to [`NodeCall::LastListing`]; `None` if no node knows it.
    pub(super) async fn last_listing(
        &self,
        dir: &str,
        name: Option<&str>,
    ) -> Option<Option<Vec<UfsEntry>>> {
        for node in self.listing_nodes().take(MAX_ASKED) {
            let call = NodeCall::LastListing(dir.to_owned(), name.map(str::to_owned));
            if let Ok(answer) = self.cluster.call(node, self.log.mount, call, None).await {
                return decode(&answer).ok();
            }
        }
        None
    }

    /// Has the last listings compared with an answer of the store, in the background. So an outage
    /// does not bring back an older state than programs have seen.
    pub(super) fn report_sighting(&self, sighting: Sighting) {
        let Some(node) = self.listing_nodes().next() else {
            return;
        };
        let cluster = Arc::clone(&self.cluster);
        let mount = self.log.mount;
        let report = async move {
            let call = cluster.call(node, mount, NodeCall::Seen(sighting), None);
            let _ = timeout(SIGHTING_TIMEOUT, call).await;
        };
        self.cluster.spawn(report).detach();
    }

    /// Returns the nodes in the order in which all processes ask them for their listings.
    fn listing_nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        let mut nodes = self.cluster.running_nodes();
        nodes.sort_by_key(|node| !self.cluster.answers(*node));
        nodes.into_iter()
    }
}

/// Keeps `state` at `Down` for as long as `store` fails, or lacks the `mark` of its share.
async fn test_until_up(store: Arc<dyn Ufs>, mark: Option<u64>, state: Arc<Watched<StoreState>>) {
    while is_down(&*store).await || is_bare(&*store, mark).await {
        if state.change(|it| std::mem::replace(it, StoreState::Down) != StoreState::Down) {
            tracing::warn!(
                store = store.uri(),
                "the store does not answer: write-back goes on with its last listings"
            );
        }
        sleep(PROBE_PAUSE).await;
    }
    let was_down = *state.borrow() == StoreState::Down;
    state.change(|it| std::mem::replace(it, StoreState::Up) != StoreState::Up);
    if was_down {
        tracing::info!(store = store.uri(), "the store answers again");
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
    probe(store).await.is_err_and(|it| is_sign_of_outage(&it))
}

fn is_sign_of_outage(error: &UfsError) -> bool {
    error.kind().is_transient() || error.kind() == ErrorKind::Denied
}

pub(super) fn store_is_down() -> Failure {
    Failure::new(ErrorKind::Unavailable, "the store is down")
}
