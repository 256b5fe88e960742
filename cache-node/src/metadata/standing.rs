//! The two waits of a node that has just entered service: for writers to know of it, and for the
//! leases of its last process to end.

use std::sync::OnceLock;

use millpond_proto::timeouts::Timeouts;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// The default is that of a node that has long been in service.
#[derive(Debug, Default)]
pub(crate) struct Standing {
    timeouts: Timeouts,
    /// True while some writers may not tell this node of their changes.
    is_outside: watch::Sender<bool>,
    earlier_leases_end: OnceLock<Instant>,
}

impl Standing {
    pub(super) fn new(timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            ..Self::default()
        }
    }

    /// Records that the node's process has just begun.
    pub(crate) fn begin(&self, is_restart: bool) {
        self.set_admitted(false);
        if is_restart {
            self.earlier_leases_end
                .get_or_init(|| Instant::now() + self.timeouts.node_patience());
        }
    }

    pub(super) fn set_admitted(&self, is_admitted: bool) {
        self.is_outside.send_replace(!is_admitted);
    }

    /// Reports whether all writers tell this node of their changes. Waits a moment for that.
    pub(crate) async fn is_admitted(&self) -> bool {
        let mut is_outside = self.is_outside.subscribe();
        timeout(self.timeouts.admission(), is_outside.wait_for(|it| !it))
            .await
            .is_ok()
    }

    /// Waits until no lease of an earlier process holds. This one cannot tell their holders of a change.
    pub(super) async fn outwait_earlier_leases(&self) {
        if let Some(end) = self
            .earlier_leases_end
            .get()
            .filter(|end| Instant::now() < **end)
        {
            sleep_until(*end).await;
        }
    }
}
