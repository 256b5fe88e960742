//! Reports the client's usage to the coordinators: at intervals, and once more at its end.

use std::sync::Weak;
use std::time::Duration;

use millpond_net::control::UsageReporter;
use millpond_proto::health::{StoreComplaint, StoreState};
use millpond_proto::usage::Reporter;
use tokio::time::{sleep, timeout};

use crate::cluster::ClusterService;
use crate::config::ClientConfig;

/// Time before the first report. Short commands end sooner, and send only their last one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// Returns the reporting state for a client with `config`.
pub(crate) fn reporter(config: &ClientConfig) -> UsageReporter {
    UsageReporter::new(Reporter::Client(match config.label.as_str() {
        "" => rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned(),
        label => label.to_owned(),
    }))
}

/// Reports at the intervals that the leader names, for as long as the client lives.
pub(crate) async fn report_at_intervals(service: Weak<ClusterService>) {
    let Some(nodes) = service
        .upgrade()
        .and_then(|it| Some(it.peers.as_ref()?.client.clone()))
    else {
        return;
    };
    let reporting = async {
        let mut pause = FIRST_PAUSE;
        loop {
            sleep(pause).await;
            let Some(service) = service.upgrade() else {
                return;
            };
            pause = service.report_usage().await;
        }
    };
    tokio::select! {
        () = reporting => {}
        () = nodes.keep_rechecking() => {}
    }
}

impl ClusterService {
    /// Reports the usage since the last report, if a coordinator takes it at once.
    pub(crate) async fn report_last_usage(&self) {
        let last = async {
            self.usage_reporter.lock().await.set_ending();
            self.report_usage().await
        };
        let _ = timeout(self.timeouts().last_report(), last).await;
    }

    /// Reports once, and returns the pause before the next report.
    async fn report_usage(&self) -> Duration {
        let Some(peers) = self.peers.as_ref().filter(|peers| peers.watch.is_live()) else {
            return FIRST_PAUSE;
        };
        let mut reporter = self.usage_reporter.lock().await;
        reporter.set_unreachable(peers.client.unreachable());
        let stores = &self.accounts.stores;
        let mut complaints = stores.complaints();
        complaints.extend(self.mounts_with_slow_opens().into_iter().map(|mount| {
            let cause = "readers mostly wait for lookups".to_owned();
            StoreComplaint::new(mount, StoreState::Ok, Duration::ZERO, cause, Duration::ZERO)
        }));
        reporter.set_store_health(complaints, stores.errors());
        let totals = self.accounts.totals();
        reporter.set_silent_stores(stores.silent());
        reporter.set_failed_reads(self.accounts.failed_reads());
        reporter.set_look_up_wait_us(self.accounts.look_up_wait_us());
        reporter.report(peers.watch.control(), totals).await
    }
}
