//! Tells users of the model hub what they would not see otherwise: that a read waits for the hub's
//! rate limit, and that a download goes past the cache.

use std::time::Duration;

use millpond_proto::error::error_chain;
use millpond_proto::{ErrorKind, MountId, StoreKind};
use millpond_ufs::hub::pause_named_in;
use tokio::sync::broadcast;

use super::ClusterService;
use crate::error::ClientError;

/// Most pauses that a listener may lag behind. A call that still waits reports its own again.
const MAX_UNHEARD: usize = 256;

/// A path whose call waits for the hub, and the time that is left of the hub's pause.
type Pause = (String, Duration);

/// Passes on the pauses that calls meet while they try again.
#[derive(Debug)]
pub(crate) struct HubPauses(broadcast::Sender<Pause>);

impl HubPauses {
    pub(crate) fn new() -> Self {
        Self(broadcast::Sender::new(MAX_UNHEARD))
    }

    /// Notes that an attempt on `path` has failed with `error`.
    pub(crate) fn note_failure(&self, path: &str, error: &ClientError) {
        if error.kind() == ErrorKind::Busy
            && self.0.receiver_count() > 0
            && let Some(left) = pause_named_in(&error_chain(error))
        {
            // The last listener may have gone.
            let _ = self.0.send((path.to_owned(), left));
        }
    }

    /// Returns the time left of the first pause that a call on `path` meets from now on, and that
    /// is longer than `bearable`.
    pub(crate) fn next_long_one<'a>(
        &self,
        path: &'a str,
        bearable: Duration,
    ) -> impl Future<Output = Duration> + use<'a> {
        let mut pauses = self.0.subscribe();
        async move {
            loop {
                match pauses.recv().await {
                    Ok((of, left)) if of == path && left > bearable => return left,
                    Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
                }
            }
        }
    }
}

impl ClusterService {
    /// Notes that this client has read the store of `mount` itself, after a node failed with
    /// `error`. That is news if it will go on, or if the store limits its downloads.
    pub(crate) fn note_read_past_node(&self, mount: MountId, error: &ClientError) {
        let snapshot = self.snapshot();
        let entry = snapshot.view().mounts.by_id(mount);
        let is_hub = entry.is_some_and(|it| StoreKind::of(&it.ufs) == StoreKind::Hub);
        if is_hub || error.kind() == ErrorKind::Denied {
            let why = format!(
                "a client reads the store itself, because {}",
                error_chain(error)
            );
            self.note_bypass(mount, why);
        }
    }

    /// Has the log and `millpond doctor` say `why` a download from the store of `mount` has gone
    /// past the cache.
    pub fn note_bypass(&self, mount: MountId, why: String) {
        if self.accounts.stores.of(mount).count_bypass(&why) {
            let snapshot = self.snapshot();
            let mount = snapshot
                .view()
                .mounts
                .by_id(mount)
                .map(|it| it.path.as_str());
            tracing::warn!(mount, why, "reads go past the cache");
        }
    }
}
