//! Leases of clients that hold file locks. Only the leader keeps them, in memory; they are not in the replicated log.
//!
//! This module reads no clock: each call gets the time. A background task in `coordinator/tasks.rs` asks for expired
//! leases at short intervals, and proposes to close their sessions.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The time of the last call of each client that uses file locks, by the id of its lock session.
///
/// - A lease expires when its client has been silent for the length of the lease. The silence counts from the time at
///   which this coordinator began to listen at the earliest. A client counts from the time at which it sent the last
///   answered request, which is earlier, so it gives its locks up before another client can get them.
/// - Listening begins anew when this process was stopped or starved, and when another coordinator led in between: the
///   client may have renewed its lease there.
#[derive(Debug, Default)]
pub(crate) struct LockLeases {
    heard: HashMap<u64, Instant>,
    /// The time since which this coordinator leads and listens. `None` while it does not lead.
    listening_since: Option<Instant>,
    /// The time and the Raft term of the last sweep.
    last_sweep: Option<(Instant, u64)>,
}

// Eight times the usual gap: each new beginning prolongs all leases, so a short delay on a busy host must not cause
// one.
/// Gap between two sweeps that proves that this process was stopped or starved.
const STALLED_AFTER: Duration = Duration::from_secs(2);

impl LockLeases {
    /// Renews the lease of `session`, whose client called at `now`.
    pub(crate) fn renew(&mut self, session: u64, now: Instant) {
        self.heard.insert(session, now);
    }

    /// Forgets all leases. Called while this coordinator does not lead, because clients then renew at the leader.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns the sessions whose lease has expired. `leases` gives the length of every open session's lease; sessions
    /// that are not in it are forgotten. Call it at intervals well below two seconds while this coordinator leads in
    /// `term`.
    pub(crate) fn sweep(
        &mut self,
        leases: &HashMap<u64, Duration>,
        term: u64,
        now: Instant,
    ) -> Vec<u64> {
        let missed = |(last, last_term): (Instant, u64)| {
            last_term != term || now.saturating_duration_since(last) > STALLED_AFTER
        };
        if self.last_sweep.is_none_or(missed) {
            self.listening_since = Some(now);
        }
        self.last_sweep = Some((now, term));
        let since = self.listening_since.unwrap_or(now);
        self.heard.retain(|session, _| leases.contains_key(session));
        // A sweep during the commit of a new session has forgotten its first call.
        for session in leases.keys() {
            self.heard.entry(*session).or_insert(now);
        }
        let has_expired = |session: &u64, lease: Duration| {
            let heard = since.max(self.heard[session]);
            now.saturating_duration_since(heard) > lease
        };
        let expired = leases.iter().filter(|(id, lease)| has_expired(id, **lease));
        expired.map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const SECOND_TERM: u32 = 1000;

    /// Returns the first of `seconds` in which the lease of session 1, of 5 seconds, has expired. The lease is renewed
    /// in the seconds for which `calls` returns `true`. The term changes every `SECOND_TERM` seconds.
    fn over(
        leases: &mut LockLeases,
        start: Instant,
        seconds: std::ops::Range<u32>,
        calls: impl Fn(u32) -> bool,
    ) -> Option<u32> {
        let lengths = HashMap::from([(1, 5 * SECOND)]);
        seconds.into_iter().find(|second| {
            let now = start + *second * SECOND;
            if calls(*second) {
                leases.renew(1, now);
            }
            !leases
                .sweep(&lengths, (*second / SECOND_TERM).into(), now)
                .is_empty()
        })
    }

    #[test]
    fn a_lease_expires_when_its_client_is_silent_for_longer() {
        let (mut leases, start) = (LockLeases::default(), Instant::now());
        let end = over(&mut leases, start, 0..60, |second| {
            second <= 20 && second % 4 == 0
        });
        assert_eq!(end, Some(26));
    }

    #[test]
    fn a_new_leader_and_one_that_was_stopped_give_every_client_a_whole_lease() {
        let (mut leases, start) = (LockLeases::default(), Instant::now());
        assert_eq!(over(&mut leases, start, 0..5, |_| false), None);
        leases.reset();
        assert_eq!(over(&mut leases, start, 5..60, |_| false), Some(11));
        let mut leases = LockLeases::default();
        assert_eq!(over(&mut leases, start, 0..3, |second| second == 0), None);
        assert_eq!(over(&mut leases, start, 100..160, |_| false), Some(106));
    }

    #[test]
    fn a_coordinator_that_leads_again_gives_every_client_a_whole_lease() {
        let (mut leases, start) = (LockLeases::default(), Instant::now());
        // Another coordinator led between two sweeps, and may have heard the client.
        let end = over(&mut leases, start, 997..1060, |second| second == 997);
        assert_eq!(end, Some(1006));
    }

    #[test]
    fn a_session_whose_commit_is_slow_gets_a_whole_lease() {
        let mut leases = LockLeases::default();
        let start = Instant::now();
        for second in 0..=31 {
            let now = start + second * SECOND;
            if second == 18 {
                leases.renew(7, now);
            }
            let open = (second >= 20).then_some((7, 10 * SECOND));
            let expired = leases.sweep(&open.into_iter().collect(), 1, now);
            assert_eq!(expired == [7], second == 31, "{second}");
        }
    }
}
