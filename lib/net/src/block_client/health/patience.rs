//! Decides how long a call waits for a late node, and where it goes then. Reads, look-ups and fills
//! all ask [`Patience::next_step`]. Pure: time is an argument.
//!
//! A late node is first pinged, which makes the request fail if its process has ended. Then it is
//! probed, which costs it a look into an index. Its [`Presence`] then decides:
//!
//! | the node | the call |
//! |---|---|
//! | is absent, or its stall has lasted | asks the next node |
//! | is stalled, and may be frozen | asks the store, once somebody waits |
//! | is stalled, but that is [expected to pass](StallOutlook) | asks the store only within the budget |
//! | responds, and is overloaded | likewise, and only seconds later |
//! | responds, and is idle | asks the store seconds later, unless another probe then reports a backlog |
//!
//! A node that fills a block from a slow store does so for all clients, and a second request would
//! only slow it down. And a node that is short of CPU time has the data for which the store would
//! bill. But a call that is running out of time needs no budget.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use super::Presence;
use super::record::{HealthRecord, StallOutlook};
use crate::cpu_shortage::STRETCH;

/// A late node is pinged no earlier than this.
const EARLIEST_PING: Duration = Duration::from_millis(10);

/// Bounds of the time after which a read probes its node: twice what that usually takes.
const READ_PROBE_DELAY: RangeInclusive<Duration> =
    Duration::from_millis(250)..=Duration::from_millis(500);

/// Time after which a question probes its node. Mostly that has to ask the store first.
const QUESTION_PROBE_DELAY: Duration = Duration::from_millis(1500);

/// Time after which a fill probes the node that should have its block.
const FILL_PROBE_DELAY: Duration = Duration::from_millis(200);

/// Pause after which a call that has decided to wait looks again.
const RECHECK_PAUSE: Duration = Duration::from_millis(300);

/// Time that a suspected node gets for a probe. One call has waited in vain, and the next ones need not.
const SUSPECT_PROBE_TIMEOUT: Duration = Duration::from_millis(50);

/// Bounds of the time that a responsive node gets for data: four times what it usually takes.
const RESPONSIVE_TIMEOUT: RangeInclusive<Duration> =
    Duration::from_secs(3)..=Duration::from_secs(15);

/// Delay of a timer from which on this process has stood still. The node's answer may have arrived
/// in time and not been read yet, so the node is judged a moment later.
const MAX_TIMER_LAG: Duration = Duration::from_millis(100);

/// Most times that the judgement of one call is postponed for that reason.
const MAX_POSTPONEMENTS: u32 = 3;

/// The purpose of a request to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    /// A client reads bytes.
    Read,
    /// A client asks about a path. A node that responds gets this time for the answer.
    Question(Duration),
    /// A node asks another one for a block.
    Fill {
        /// True if that is a former owner, whose stalls are waited for. Those of the present owner
        /// are not: the client that asks for the fill has already given it up.
        may_have_only_copy: bool,
    },
}

/// The one who waits for a node.
pub trait Caller {
    /// Reports whether a program waits for the answer. None does for read-ahead.
    fn is_awaited(&self) -> bool;

    /// Reports whether the store needs the rest of the time for the call.
    fn is_urgent(&self) -> bool;

    /// Reports whether the budget allows a request to the store, and counts it if so.
    fn try_spend(&self) -> bool;
}

/// The source to which a call turns beside its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextSource {
    /// The next node, which reads the store once for all clients. This one is dead or frozen.
    Node,
    /// The store, because the node has just stalled. The next node would read a whole block.
    StoreForStalled,
    /// The store, because the node is slow, or is known to be silent.
    Store,
}

/// The next step of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Wait until [`Patience::due`].
    Wait,
    /// Send the node a packet that its host refuses if the process has ended, and wait.
    Ping,
    /// Ask the node whether it responds, and wait.
    Probe,
    Leave(NextSource),
}

/// The state of a node and of this process at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Observation {
    pub(super) now: Instant,
    /// The node's presence since the last observation.
    pub(super) presence: Presence,
    /// True if the probe has just ended, with that presence.
    pub(super) has_probe_ended: bool,
    /// True if the node has lately sent bytes of any block, or reported a backlog.
    pub(super) is_delivering: bool,
    pub(super) is_short_of_cpu: bool,
}

/// One call's wait for one node.
#[derive(Debug)]
pub(super) struct Patience {
    kind: CallKind,
    asked: Instant,
    /// The time of the next step, unless the probe ends before.
    pub(super) due: Instant,
    phase: Phase,
    /// True if the node was suspected before this call, and has not responded since.
    was_suspect: bool,
    postponements: u32,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    /// The node is pinged at growing intervals, until it is probed.
    Pinging { pause: Duration, probe_at: Instant },
    /// The node owes the answer to the probe, and has sent nothing since this time.
    Probed { silent_since: Instant },
    /// The node responds, and is at work.
    Responsive,
    /// The node has had its time and sent this process nothing. It is probed for a backlog, since it
    /// may be filling the blocks of hundreds of others first.
    ProbedForBacklog,
}

impl Observation {
    /// Reports whether a node that responds is late because it or this process has too much to do.
    pub(super) fn is_overloaded(&self, record: &HealthRecord) -> bool {
        self.is_delivering || self.is_short_of_cpu || record.has_recovered(self.now)
    }

    /// Reports whether `caller` may ask the store in place of a node that responds.
    pub(super) fn allows_store(&self, record: &HealthRecord, caller: &impl Caller) -> bool {
        !self.is_overloaded(record)
            || caller.is_awaited() && (caller.is_urgent() || caller.try_spend())
    }

    /// Returns the time that the node gets for the answer to a probe.
    const fn probe_timeout(&self, record: &HealthRecord, is_suspect: bool) -> Duration {
        let timeout = if is_suspect {
            SUSPECT_PROBE_TIMEOUT
        } else {
            record.timeouts.probe()
        };
        timeout.saturating_mul(if self.is_short_of_cpu { STRETCH } else { 1 })
    }
}

impl Patience {
    /// Begins the wait of a call that was sent to the node with `record` at the time `asked`.
    pub(super) fn new(kind: CallKind, record: &HealthRecord, asked: Instant) -> Self {
        let late = record.p95() * 2;
        let was_suspect = record.is_suspect(asked);
        let probe_delay = match kind {
            _ if was_suspect => Duration::ZERO,
            CallKind::Read => clamp(late, READ_PROBE_DELAY),
            CallKind::Question(_) => QUESTION_PROBE_DELAY,
            CallKind::Fill { .. } => FILL_PROBE_DELAY,
        };
        let pause = late.max(EARLIEST_PING);
        Self {
            kind,
            asked,
            due: asked + pause.min(probe_delay),
            phase: Phase::Pinging {
                pause,
                probe_at: asked + probe_delay,
            },
            was_suspect,
            postponements: 0,
        }
    }

    /// Returns the step that is due, and notes in `record` what has been `seen` of the node.
    pub(super) fn next_step(
        &mut self,
        record: &mut HealthRecord,
        seen: &Observation,
        caller: &impl Caller,
    ) -> Step {
        let lag = seen.now.saturating_duration_since(self.due);
        let has_news =
            seen.has_probe_ended || self.awaits_probe() && seen.presence == Presence::Responsive;
        match self.phase {
            Phase::Pinging { pause, probe_at } if seen.now < probe_at => {
                let pause = pause * 2;
                self.phase = Phase::Pinging { pause, probe_at };
                self.due = probe_at.min(seen.now + pause);
                Step::Ping
            }
            Phase::Pinging { .. } => {
                self.phase = Phase::Probed {
                    silent_since: seen.now,
                };
                self.due = seen.now + seen.probe_timeout(record, self.was_suspect);
                Step::Probe
            }
            _ if !has_news && lag > MAX_TIMER_LAG && self.postponements < MAX_POSTPONEMENTS => {
                self.postponements += 1;
                self.wait_until(seen.now + lag.min(RECHECK_PAUSE))
            }
            Phase::Probed { silent_since } => match seen.presence {
                Presence::Absent => self.give_up(record, seen.now),
                _ if !seen.has_probe_ended && caller.is_awaited() && caller.is_urgent() => {
                    Step::Leave(NextSource::Store)
                }
                Presence::Stalled => self.judge_stall(record, silent_since, seen, caller),
                Presence::Responsive => self.judge_response(record, seen),
            },
            Phase::Responsive if self.kind == CallKind::Read && !seen.is_overloaded(record) => {
                self.phase = Phase::ProbedForBacklog;
                self.due = seen.now + seen.probe_timeout(record, false);
                Step::Probe
            }
            Phase::Responsive | Phase::ProbedForBacklog if seen.allows_store(record, caller) => {
                Step::Leave(NextSource::Store)
            }
            Phase::Responsive | Phase::ProbedForBacklog => {
                self.phase = Phase::Responsive;
                self.wait_until(seen.now + RECHECK_PAUSE)
            }
        }
    }

    fn judge_stall(
        &mut self,
        record: &mut HealthRecord,
        since: Instant,
        seen: &Observation,
        caller: &impl Caller,
    ) -> Step {
        let outlook = record.record_stall(since, seen.now, seen.is_short_of_cpu);
        let may_leave = match (outlook, self.kind) {
            (StallOutlook::Lasting, _) => return self.give_up(record, seen.now),
            (_, CallKind::Fill { may_have_only_copy }) => !may_have_only_copy,
            (StallOutlook::Unknown, _) => caller.is_awaited(),
            (StallOutlook::Passing, _) => caller.is_awaited() && caller.try_spend(),
        };
        match may_leave {
            true => Step::Leave(NextSource::StoreForStalled),
            false => self.wait_until(seen.now + seen.probe_timeout(record, true)),
        }
    }

    fn judge_response(&mut self, record: &mut HealthRecord, seen: &Observation) -> Step {
        record.record_response(Duration::ZERO, seen.now);
        self.was_suspect = false;
        if seen.is_delivering && !seen.has_probe_ended {
            // The probe waits behind other requests.
            self.phase = Phase::Probed {
                silent_since: seen.now,
            };
            return self.wait_until(seen.now + seen.probe_timeout(record, false));
        }
        self.phase = Phase::Responsive;
        self.wait_until(match self.kind {
            CallKind::Question(time) => seen.now.max(self.asked + time),
            CallKind::Read | CallKind::Fill { .. } => {
                seen.now
                    + record
                        .timeouts
                        .scale(clamp(record.p95() * 4, RESPONSIVE_TIMEOUT))
            }
        })
    }

    /// Leaves a node that has failed, and suspects it for the calls that follow.
    const fn give_up(&self, record: &mut HealthRecord, now: Instant) -> Step {
        // Not by the record: other calls that wait for the node may suspect it first, and that must
        // not send all of them to the store.
        if self.was_suspect {
            return Step::Leave(NextSource::Store);
        }
        record.suspect(now);
        Step::Leave(NextSource::Node)
    }

    const fn wait_until(&mut self, due: Instant) -> Step {
        self.due = due;
        Step::Wait
    }

    /// Reports whether the end of the probe would decide anything.
    pub(super) const fn awaits_probe(&self) -> bool {
        matches!(self.phase, Phase::Probed { .. } | Phase::ProbedForBacklog)
    }
}

fn clamp(time: Duration, bounds: RangeInclusive<Duration>) -> Duration {
    time.clamp(*bounds.start(), *bounds.end())
}
