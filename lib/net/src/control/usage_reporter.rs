//! Reports the usage counters of a process to the leading coordinator, so that each read counts once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millpond_proto::MountId;
use millpond_proto::health::{StoreComplaint, StoreErrors};
use millpond_proto::process::ProcessState;
use millpond_proto::reachability::UnreachableNode;
use millpond_proto::usage::{Reporter, Usage, UsageKey, UsageReport};

use super::ControlClient;
use crate::clock::{self, Age as _};

/// Pause between two reports until the leader names another one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// Pause after a report that no coordinator took.
const FAILURE_PAUSE: Duration = Duration::from_secs(3);
/// Number of pauses after which an idle process reports anyway, to stay in the list of clients.
const IDLE_PAUSES: u32 = 10;

/// Failures in a row from which a node is reported. A restart causes one.
const MIN_FAILURES: u32 = 2;

/// Most unreachable nodes in one report.
const MAX_UNREACHABLE: usize = 64;

/// Most complaints about stores in one report.
const MAX_COMPLAINTS: usize = 256;

/// The counters of a process since its start.
pub type UsageTotals = BTreeMap<UsageKey, Usage>;

/// The reporting state of one process.
#[derive(Debug)]
pub struct UsageReporter {
    reporter: Reporter,
    session: u64,
    number: u64,
    /// The totals that a leader has counted.
    counted: UsageTotals,
    /// The time up to which reports cover the counters.
    covered: Instant,
    /// A report without an answer, with its totals. It is sent again unchanged, because it may have been counted.
    unanswered: Option<(UsageReport, UsageTotals)>,
    pause: Duration,
    skipped: u32,
    unreachable: Vec<UnreachableNode>,
    state: ProcessState,
}

impl UsageReporter {
    /// Returns the state of a process that has just started.
    pub fn new(reporter: Reporter) -> Self {
        let state = ProcessState {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            ..ProcessState::default()
        };
        Self {
            reporter,
            session: rand::random(),
            number: 0,
            counted: UsageTotals::new(),
            covered: clock::now(),
            unanswered: None,
            pause: FIRST_PAUSE,
            skipped: 0,
            unreachable: Vec::new(),
            state,
        }
    }

    /// Sets the nodes that the next reports name as unreachable.
    pub fn set_unreachable(&mut self, mut nodes: Vec<UnreachableNode>) {
        nodes.retain(|node| node.failures >= MIN_FAILURES);
        nodes.truncate(MAX_UNREACHABLE);
        if nodes != self.unreachable {
            // An idle process, too, says at once that a node is back.
            self.skipped = IDLE_PAUSES;
        }
        self.unreachable = nodes;
    }

    /// Sets the trouble with stores that the next reports name, and the errors of all stores so far.
    pub fn set_store_health(&mut self, mut complaints: Vec<StoreComplaint>, errors: StoreErrors) {
        complaints.truncate(MAX_COMPLAINTS);
        let had_complaints = !self.state.complaints.is_empty();
        if had_complaints || !complaints.is_empty() || errors != self.state.store_errors {
            self.skipped = IDLE_PAUSES;
        }
        self.state.complaints = complaints;
        self.state.store_errors = errors;
    }

    /// Sets the mounts whose stores have not answered lately. Take the totals first, or a first
    /// answer could be among them and still be missed here.
    pub fn set_silent_stores(&mut self, mounts: Vec<MountId>) {
        self.state.silent_stores = mounts;
    }

    /// Sets whether the node is scanning its disks.
    pub const fn set_scanning(&mut self, is_scanning: bool) {
        if is_scanning || self.state.is_scanning {
            self.skipped = IDLE_PAUSES;
        }
        self.state.is_scanning = is_scanning;
    }

    /// Sets the number of reads that have failed so far.
    pub const fn set_failed_reads(&mut self, count: u64) {
        self.state.failed_reads = count;
    }

    /// Sets the microseconds that programs have waited for look-ups and opens so far.
    pub const fn set_look_up_wait_us(&mut self, total: u64) {
        // A client that only looks up is not idle.
        if total != self.state.look_up_wait_us {
            self.skipped = IDLE_PAUSES;
        }
        self.state.look_up_wait_us = total;
    }

    /// Makes the next report the last one, which takes the process off the list of clients.
    pub const fn set_ending(&mut self) {
        self.state.is_ending = true;
        if self.number > 0 {
            self.skipped = IDLE_PAUSES;
        }
    }

    /// Reports the growth of `totals`. Returns the pause before the next report. Failures are only logged: a later report
    /// makes up for them.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn report(&mut self, control: &ControlClient, totals: UsageTotals) -> Duration {
        // At most two steps: an unanswered report, and a new one.
        loop {
            let is_repeated = self.unanswered.is_some();
            if !is_repeated {
                self.prepare(&totals);
            }
            let Some((report, _)) = &self.unanswered else {
                break;
            };
            match control.report_usage(report).await {
                Ok(receipt) => {
                    self.pause = Duration::from_millis(receipt.pause_ms);
                    if let Some((_, totals)) = self.unanswered.take() {
                        self.counted = totals;
                    }
                    if !is_repeated {
                        break;
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "usage is not reported yet");
                    return FAILURE_PAUSE.max(self.pause);
                }
            }
        }
        self.pause
    }

    /// Makes the next report, unless there is nothing to say.
    fn prepare(&mut self, totals: &UsageTotals) {
        let grown = totals.iter().filter_map(|(key, total)| {
            let growth = total.since(&self.counted.get(key).copied().unwrap_or_default());
            (growth != Usage::default()).then(|| (key.clone(), growth))
        });
        let growth: Vec<_> = grown.collect();
        let period = std::mem::replace(&mut self.covered, clock::now()).age();
        self.skipped += 1;
        let is_idle = growth.is_empty() && self.unreachable.is_empty();
        if is_idle && self.skipped < IDLE_PAUSES {
            return;
        }
        self.skipped = 0;
        self.number += 1;
        let mut state = self.state.clone();
        let was_asked = |mount: &MountId| growth.iter().any(|it| it.0 == UsageKey::Store(*mount));
        state.silent_stores.retain(was_asked);
        let report = UsageReport {
            reporter: self.reporter.clone(),
            session: self.session,
            number: self.number,
            ledger: None,
            period_ms: period.as_millis() as u64,
            growth,
            unreachable: self.unreachable.clone(),
            state,
        };
        self.unanswered = Some((report, totals.clone()));
    }
}
