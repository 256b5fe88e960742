//! The Prometheus metrics of a coordinator.

use std::collections::BTreeSet;
use std::time::Duration;

use millpond_proto::job::JobState;
use millpond_proto::pinned_load::{LoadState, PinnedLoad};
use millpond_proto::{ClusterView, ErrorKind, MemberState, NodeId};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::engine::jobs::JobTable;

/// The state of a node that keeps its share although its host is about to go.
const LEAVING: &str = "leaving";

millpond_proto::metrics! {
    /// The metrics of one coordinator.
    pub struct CoordinatorMetrics {
        /// Version of membership and ring
        epoch: Gauge = "epoch",
        /// Version of the view
        view_version: Gauge = "view_version",
        /// Cache nodes by state
        members: Family<Labels<1>, Gauge> = "members",
        /// Entries of the mount table
        mounts: Gauge = "mounts",
        /// Recorded cache jobs by state
        jobs: Family<Labels<1>, Gauge> = "jobs",
        /// Bytes of all ordered copies of a pinned load
        pinned_wanted: Family<PathLabel, Gauge> = "pinned_load_wanted_bytes",
        /// Bytes of those that the nodes have
        pinned_present: Family<PathLabel, Gauge> = "pinned_load_present_bytes",
        /// File locks, held and queued
        pub locks: Gauge = "locks",
        /// Index of the last applied log entry
        pub raft_last_applied_index: Gauge = "raft_last_applied_index",
        /// 1 while this coordinator leads
        pub raft_leader: Gauge = "raft_leader",
        /// Open watch streams
        pub watchers: Gauge = "watchers",
        /// Nodes declared dead
        pub deaths: Counter = "deaths",
        /// Certificates signed
        pub certificates: Counter = "certificates",
        /// Calls by outcome
        rpcs: Family<Labels<2>, Counter> = "rpcs",
        /// Time to answer a call
        // Buckets from 100 µs to about 26 s.
        rpc_seconds: Family<Labels<1>, Histogram> = "rpc_duration_seconds" =>
            Family::new_with_constructor(|| Histogram::new(exponential_buckets(1e-4, 4.0, 10))),
    }
}

millpond_proto::named_enum! {
    /// The calls of the `Control` service, as metrics and logs name them.
    // Queries of the metrics use the names, so they must not change.
    #[allow(missing_docs, reason = "named as in control.proto")]
    pub enum ControlRpc {
        Join = "join",
        Heartbeat = "heartbeat",
        Leave = "leave",
        Certify = "certify",
        Watch = "watch",
        AddMount = "add_mount",
        UpdateMount = "update_mount",
        ReportTrial = "report_trial",
        RemoveMount = "remove_mount",
        Status = "status",
        Coordinators = "coordinators",
        AddCoordinator = "add_coordinator",
        RemoveCoordinator = "remove_coordinator",
        TransferLead = "transfer_lead",
        CreateToken = "create_token",
        ChangeNode = "change_node",
        ListTokens = "list_tokens",
        ListAccessKeys = "list_access_keys",
        DiskKey = "disk_key",
        Audit = "audit",
        RevokeToken = "revoke_token",
        RevokeCertificates = "revoke_certificates",
        OpenLocks = "open_locks",
        ChangeLocks = "change_locks",
        AwaitLocks = "await_locks",
        CloseLocks = "close_locks",
        ListLocks = "list_locks",
        SubmitJob = "submit_job",
        ListJobs = "list_jobs",
        ChangeJob = "change_job",
        MeasureCached = "measure_cached",
        ExchangeWork = "exchange_work",
        ReportUsage = "report_usage",
        Usage = "usage",
        Backup = "backup",
        Restore = "restore",
        WriteBack = "write_back",
    }
}

/// The names and values of `N` labels.
type Labels<const N: usize> = [(&'static str, &'static str); N];

/// The label `path` with its value.
type PathLabel = [(&'static str, String); 1];

impl CoordinatorMetrics {
    /// Creates the metrics and registers them with `registry`.
    pub(crate) fn new(registry: &mut Registry) -> Self {
        Self::register(registry.sub_registry_with_prefix("millpond_coordinator"))
    }

    /// Sets the gauges of epoch, version, mounts and members to the values of `view`.
    /// The active nodes among `leaving` count under that name.
    pub(crate) fn set_view(&self, view: &ClusterView, leaving: &BTreeSet<NodeId>) {
        self.epoch.set(view.epoch.0 as i64);
        self.view_version.set(view.version as i64);
        self.mounts.set(view.mounts.iter().len() as i64);
        let states = view.members.iter().map(|member| match member.state {
            MemberState::Active if leaving.contains(&member.id) => LEAVING,
            state => state.name(),
        });
        // A state without members is shown as 0.
        for state in MemberState::ALL
            .map(MemberState::name)
            .into_iter()
            .chain([LEAVING])
        {
            let count = states.clone().filter(|it| *it == state).count();
            self.members
                .get_or_create(&[("state", state)])
                .set(count as i64);
        }
    }

    /// Sets the gauges of the pinned `loads`, in place of those `before`. Both are sorted.
    pub(crate) fn set_pinned_loads(&self, before: &[PinnedLoad], loads: &[PinnedLoad]) {
        let label = |load: &PinnedLoad| [("path", load.path.as_str().to_owned())];
        let figures = |load: &PinnedLoad| {
            let figures = load.wanted_bytes.zip(load.present_bytes);
            figures.filter(|_| load.state != LoadState::Loading)
        };
        for old in before {
            let at = loads.binary_search_by(|it| it.path.cmp(&old.path));
            if at.ok().and_then(|at| figures(&loads[at])).is_none() {
                self.pinned_wanted.remove(&label(old));
                self.pinned_present.remove(&label(old));
            }
        }
        for load in loads {
            if let Some((wanted, present)) = figures(load) {
                self.pinned_wanted
                    .get_or_create(&label(load))
                    .set(wanted as i64);
                self.pinned_present
                    .get_or_create(&label(load))
                    .set(present as i64);
            }
        }
    }

    /// Sets the gauges of the cache jobs.
    pub(crate) fn set_jobs(&self, table: &JobTable) {
        for state in JobState::ALL {
            let count = table.jobs().filter(|job| job.state == state).count();
            self.jobs
                .get_or_create(&[("state", state.name())])
                .set(count as i64);
        }
    }

    /// Counts a call that took `took`. `error` is the kind of its error, or `None` if it succeeded.
    pub(crate) fn record_call(&self, rpc: ControlRpc, error: Option<ErrorKind>, took: Duration) {
        let rpc = ("rpc", rpc.name());
        let outcome = ("outcome", error.map_or("ok", ErrorKind::name));
        self.rpcs.get_or_create(&[rpc, outcome]).inc();
        self.rpc_seconds
            .get_or_create(&[rpc])
            .observe(took.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn names_and_labels_are_as_documented() {
        let mut registry = Registry::default();
        let metrics = CoordinatorMetrics::new(&mut registry);
        metrics.record_call(ControlRpc::Join, None, Duration::from_millis(2));
        metrics.record_call(
            ControlRpc::AddMount,
            Some(ErrorKind::NotFound),
            Duration::ZERO,
        );
        metrics.deaths.inc();
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        for line in [
            "millpond_coordinator_rpcs_total{rpc=\"join\",outcome=\"ok\"} 1",
            "millpond_coordinator_rpcs_total{rpc=\"add_mount\",outcome=\"not_found\"} 1",
            "millpond_coordinator_rpc_duration_seconds_count{rpc=\"join\"} 1",
            "millpond_coordinator_deaths_total 1",
            "millpond_coordinator_epoch 0",
        ] {
            assert!(text.contains(line), "{line} not in:\n{text}");
        }
    }
}
