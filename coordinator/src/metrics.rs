//! The Prometheus metrics of a coordinator.

use std::fmt::Write;
use std::time::Duration;

use millpond_proto::job::JobState;
use millpond_proto::{ClusterView, ErrorKind, MemberState};
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::engine::jobs::JobTable;
use crate::engine::members::state_name;

/// Escapes the value of a label, which the library writes as it is.
pub fn escape_label(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

/// The metrics of one coordinator.
#[derive(Debug)]
pub struct CoordinatorMetrics {
    epoch: Gauge,
    view_version: Gauge,
    members: Family<MemberLabels, Gauge>,
    mounts: Gauge,
    jobs: Family<[(&'static str, String); 1], Gauge>,
    /// File locks, held and queued.
    pub locks: Gauge,
    /// Index of the last applied log entry.
    pub raft_last_applied_index: Gauge,
    /// 1 while this coordinator leads, otherwise 0.
    pub raft_leader: Gauge,
    /// Open watch streams.
    pub watchers: Gauge,
    /// Nodes that were declared dead.
    pub deaths: Counter,
    /// Certificates that were signed.
    pub certificates: Counter,
    rpcs: Family<RpcCountLabels, Counter>,
    rpc_seconds: Family<RpcDurationLabels, Histogram, fn() -> Histogram>,
}

/// The calls of the `Control` service, as metrics and logs name them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "named as in control.proto")]
pub enum ControlRpc {
    Join,
    Heartbeat,
    Leave,
    Certify,
    Watch,
    AddMount,
    UpdateMount,
    ReportTrial,
    RemoveMount,
    Status,
    Coordinators,
    AddCoordinator,
    RemoveCoordinator,
    TransferLead,
    CreateToken,
    ChangeNode,
    ListTokens,
    ListAccessKeys,
    DiskKey,
    Audit,
    RevokeToken,
    RevokeCertificates,
    OpenLocks,
    ChangeLocks,
    AwaitLocks,
    CloseLocks,
    ListLocks,
    SubmitJob,
    ListJobs,
    ChangeJob,
    MeasureCached,
    ExchangeWork,
    ReportUsage,
    Usage,
    Backup,
    Restore,
    WriteBack,
}

impl ControlRpc {
    /// Returns the value of the label `rpc`. Queries of the metrics use it, so it must not change.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Heartbeat => "heartbeat",
            Self::Leave => "leave",
            Self::Certify => "certify",
            Self::Watch => "watch",
            Self::AddMount => "add_mount",
            Self::UpdateMount => "update_mount",
            Self::RemoveMount => "remove_mount",
            Self::Status => "status",
            Self::Coordinators => "coordinators",
            Self::AddCoordinator => "add_coordinator",
            Self::RemoveCoordinator => "remove_coordinator",
            Self::TransferLead => "transfer_lead",
            Self::CreateToken => "create_token",
            Self::ChangeNode => "change_node",
            Self::ListTokens => "list_tokens",
            Self::ListAccessKeys => "list_access_keys",
            Self::DiskKey => "disk_key",
            Self::Audit => "audit",
            Self::RevokeToken => "revoke_token",
            Self::RevokeCertificates => "revoke_certificates",
            Self::OpenLocks => "open_locks",
            Self::ChangeLocks => "change_locks",
            Self::AwaitLocks => "await_locks",
            Self::CloseLocks => "close_locks",
            Self::ListLocks => "list_locks",
            Self::SubmitJob => "submit_job",
            Self::ListJobs => "list_jobs",
            Self::ChangeJob => "change_job",
            Self::MeasureCached => "measure_cached",
            Self::ExchangeWork => "exchange_work",
            Self::ReportUsage => "report_usage",
            Self::Usage => "usage",
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::WriteBack => "write_back",
            Self::ReportTrial => "report_trial",
        }
    }
}

/// The labels of the histogram of call durations.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RpcDurationLabels {
    rpc: RpcNameLabel,
}

/// The labels of the counter of calls.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RpcCountLabels {
    rpc: RpcNameLabel,
    outcome: RpcOutcomeLabel,
}

/// The labels of the gauge of members.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MemberLabels {
    state: MemberStateLabel,
}

/// The value of the label `rpc`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct RpcNameLabel(ControlRpc);

impl EncodeLabelValue for RpcNameLabel {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        encoder.write_str(self.0.name())
    }
}

/// The value of the label `outcome`: `ok`, or the kind of the error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct RpcOutcomeLabel(Option<ErrorKind>);

impl EncodeLabelValue for RpcOutcomeLabel {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        match self.0 {
            None => encoder.write_str("ok"),
            Some(kind) => encoder.write_str(kind.label()),
        }
    }
}

/// The value of the label `state`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct MemberStateLabel(MemberState);

impl EncodeLabelValue for MemberStateLabel {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        encoder.write_str(state_name(self.0))
    }
}

/// All states. A state without members is shown as 0.
const MEMBER_STATES: [MemberState; 5] = [
    MemberState::Joining,
    MemberState::Active,
    MemberState::Draining,
    MemberState::Left,
    MemberState::Dead,
];

impl CoordinatorMetrics {
    /// Creates the metrics and registers them with `registry`.
    pub fn new(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("millpond_coordinator");
        // Buckets from 100 µs to about 26 s.
        let seconds: fn() -> Histogram = || Histogram::new(exponential_buckets(1e-4, 4.0, 10));
        let metrics = Self {
            epoch: Gauge::default(),
            view_version: Gauge::default(),
            members: Family::default(),
            mounts: Gauge::default(),
            jobs: Family::default(),
            locks: Gauge::default(),
            raft_last_applied_index: Gauge::default(),
            raft_leader: Gauge::default(),
            watchers: Gauge::default(),
            deaths: Counter::default(),
            certificates: Counter::default(),
            rpcs: Family::default(),
            rpc_seconds: Family::new_with_constructor(seconds),
        };
        let m = &metrics;
        registry.register("epoch", "Version of membership and ring", m.epoch.clone());
        registry.register(
            "view_version",
            "Version of the view",
            m.view_version.clone(),
        );
        registry.register("members", "Cache nodes by state", m.members.clone());
        registry.register("mounts", "Entries of the mount table", m.mounts.clone());
        registry.register("jobs", "Recorded cache jobs by state", m.jobs.clone());
        registry.register("locks", "File locks, held and queued", m.locks.clone());
        registry.register(
            "raft_last_applied_index",
            "Index of the last applied log entry",
            m.raft_last_applied_index.clone(),
        );
        registry.register(
            "raft_leader",
            "1 while this coordinator leads",
            m.raft_leader.clone(),
        );
        registry.register("watchers", "Open watch streams", m.watchers.clone());
        registry.register("deaths", "Nodes declared dead", m.deaths.clone());
        registry.register(
            "certificates",
            "Certificates signed",
            m.certificates.clone(),
        );
        registry.register("rpcs", "Calls by outcome", m.rpcs.clone());
        registry.register(
            "rpc_duration_seconds",
            "Time to answer a call",
            m.rpc_seconds.clone(),
        );
        metrics
    }

    /// Sets the gauges of epoch, version, mounts and members to the values of `view`.
    pub fn set_view(&self, view: &ClusterView) {
        self.epoch.set(view.epoch.0 as i64);
        self.view_version.set(view.version as i64);
        self.mounts.set(view.mounts.iter().len() as i64);
        for state in MEMBER_STATES {
            let count = view.members.iter().filter(|m| m.state == state).count();
            let label = MemberLabels {
                state: MemberStateLabel(state),
            };
            self.members.get_or_create(&label).set(count as i64);
        }
    }

    /// Sets the gauges of the cache jobs.
    pub fn set_jobs(&self, table: &JobTable) {
        for state in [
            JobState::Queued,
            JobState::Running,
            JobState::Done,
            JobState::Failed,
            JobState::Cancelled,
        ] {
            let count = table.jobs().filter(|job| job.state == state).count();
            self.jobs
                .get_or_create(&[("state", state.to_string())])
                .set(count as i64);
        }
    }

    /// Counts a call that took `took`. `error` is the kind of its error, or `None` if it succeeded.
    pub fn record_call(&self, rpc: ControlRpc, error: Option<ErrorKind>, took: Duration) {
        let labels = RpcCountLabels {
            rpc: RpcNameLabel(rpc),
            outcome: RpcOutcomeLabel(error),
        };
        self.rpcs.get_or_create(&labels).inc();
        let label = RpcDurationLabels {
            rpc: RpcNameLabel(rpc),
        };
        self.rpc_seconds
            .get_or_create(&label)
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
