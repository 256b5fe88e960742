//! The clients that hold a [lease](millpond_proto::lease) from this node, and the changes that they have confirmed.

use std::collections::HashMap;
use std::fmt;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use millpond_proto::PathChange;
use millpond_proto::lease::NODE_PATIENCE;

/// Number of leases below which ended ones are not looked for.
const MIN_SWEEP: usize = 64;

/// A client that asks for a lease.
pub(crate) struct LeaseHolder {
    /// Id of the client.
    pub(crate) origin: u64,
    /// Cancelled when the client's connection has ended. The client then gives up its lease, if it still runs.
    pub(crate) gone: CancellationToken,
    /// Reports whether the client may be told of a change. Nobody waits for it otherwise.
    pub(crate) hears_of: Box<dyn Fn(&PathChange) -> bool + Send + Sync>,
}

/// The leases of this node, by the ids of their clients.
#[derive(Default)]
pub(super) struct Leases(Mutex<HashMap<u64, Lease>>);

struct Lease {
    holder: LeaseHolder,
    /// Number of the last change that the client has confirmed.
    confirmed: watch::Sender<u64>,
    /// Time after which the client caches nothing, unless it has asked again.
    ends: Instant,
}

impl Leases {
    /// Grants or renews the lease of `holder`, who has confirmed the changes up to number `seq`.
    pub(super) fn renew(&self, holder: LeaseHolder, seq: u64) {
        let now = Instant::now();
        let ends = now + NODE_PATIENCE;
        let mut leases = self.0.lock();
        if let Some(lease) = leases.get_mut(&holder.origin) {
            lease.confirmed.send_replace(seq);
            (lease.holder, lease.ends) = (holder, ends);
            return;
        }
        // Only before the table grows, so that a new client costs constant time on average.
        if leases.len() >= leases.capacity().max(MIN_SWEEP) {
            leases.retain(|_, lease| lease.holds(now));
        }
        let confirmed = watch::Sender::new(seq);
        leases.insert(
            holder.origin,
            Lease {
                holder,
                confirmed,
                ends,
            },
        );
    }

    /// Waits until all clients but `origin` have confirmed `changes`, the last of which has the number `seq`, or have
    /// lost the leases that they hold now. Later leases come together with the changes.
    pub(super) async fn wait_for_confirmation(
        &self,
        changes: &[PathChange],
        seq: u64,
        origin: u64,
    ) {
        let awaited: Vec<_> = {
            let (mut leases, now) = (self.0.lock(), Instant::now());
            leases.retain(|_, lease| lease.holds(now));
            leases
                .values()
                .filter(|lease| {
                    lease.holder.origin != origin && changes.iter().any(&lease.holder.hears_of)
                })
                .map(|lease| {
                    (
                        lease.confirmed.subscribe(),
                        lease.holder.gone.clone(),
                        lease.ends,
                    )
                })
                .collect()
        };
        for (mut confirmed, gone, ends) in awaited {
            let confirmation = confirmed.wait_for(|confirmed| *confirmed >= seq);
            if timeout_at(ends, gone.run_until_cancelled(confirmation))
                .await
                .is_err()
            {
                tracing::debug!("a client did not confirm a change before its lease ended");
            }
        }
    }
}

impl Lease {
    fn holds(&self, now: Instant) -> bool {
        now < self.ends && !self.holder.gone.is_cancelled()
    }
}

impl fmt::Debug for Leases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Leases").field(&self.0.lock().len()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn holder(origin: u64, gone: &CancellationToken) -> LeaseHolder {
        LeaseHolder {
            origin,
            gone: gone.clone(),
            hears_of: Box::new(|change| change.path != "/hidden"),
        }
    }

    /// Returns how long change number 5 of the client 1 waits, if `event` happens after a second.
    async fn wait(path: &str, event: impl FnOnce(&Leases, &CancellationToken)) -> Duration {
        let (leases, gone) = (Leases::default(), CancellationToken::new());
        leases.renew(holder(1, &CancellationToken::new()), 4);
        leases.renew(holder(2, &gone), 4);
        let changes = [PathChange {
            path: path.to_owned(),
            recursive: false,
        }];
        let start = Instant::now();
        let waiting = async {
            leases.wait_for_confirmation(&changes, 5, 1).await;
            start.elapsed()
        };
        let later = async {
            tokio::time::sleep(SECOND).await;
            event(&leases, &gone);
        };
        tokio::join!(waiting, later).0
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_waits_until_each_other_client_confirms_it_leaves_or_loses_its_lease() {
        assert_eq!(
            wait("/f", |leases, gone| leases.renew(holder(2, gone), 5)).await,
            SECOND
        );
        assert_eq!(wait("/f", |_, gone| gone.cancel()).await, SECOND);
        assert_eq!(wait("/f", |_, _| {}).await, NODE_PATIENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_cannot_hold_up_a_change_by_renewing_or_if_it_may_not_hear_of_it() {
        assert_eq!(
            wait("/f", |leases, gone| leases.renew(holder(2, gone), 4)).await,
            NODE_PATIENCE
        );
        assert_eq!(wait("/hidden", |_, _| {}).await, Duration::ZERO);
    }
}
