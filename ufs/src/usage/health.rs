//! Decides from the ends of requests whether a store is in trouble. It sends none itself.
//!
//! Errors of one kind form an episode. It counts as trouble from [`MIN_ERRORS`], and ends when the
//! store mostly answers, or when the errors have stopped.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millpond_proto::health::{StoreComplaint, StoreErrors, StoreState};
use millpond_proto::{ErrorKind, MountId, Refusal};

use crate::error::UfsError;

/// Errors from which an episode is trouble. Sound stores have single ones.
const MIN_ERRORS: u32 = 3;
/// Answers for each error at which an episode ends.
const ANSWERS_PER_ERROR: u32 = 10;
/// Errors at which the counts of an episode are halved, so that they follow the present.
const MAX_ERRORS: u32 = 100;
/// Time without errors after which an episode ends, if the store has answered since the last.
const RECOVERY_TIME: Duration = Duration::from_secs(5);
/// The same without an answer: an idle store is no alarm.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// Time for which a read past the cache is reported, and after which the log has the next one.
const BYPASS_TIME: Duration = Duration::from_secs(600);
/// Longest text of an error, in bytes.
const MAX_ERROR_LEN: usize = 2000;

/// The errors of one store.
#[derive(Debug, Default)]
pub(super) struct HealthRecord {
    episodes: BTreeMap<StoreState, Episode>,
    bypass: Option<Bypass>,
    last_answer_at: Option<Instant>,
    /// All errors since the start of the process.
    pub(super) totals: StoreErrors,
}

/// Recent errors of one kind.
#[derive(Debug)]
struct Episode {
    began: Instant,
    errors: u32,
    answers: u32,
    last_error_at: Instant,
    has_answer_since: bool,
    /// The last attempt that failed. The driver may still repeat it.
    last_attempt: Option<String>,
    /// The last call that failed. It says more than an attempt.
    last_call: Option<UfsError>,
}

/// Recent reads that went past the cache.
#[derive(Debug)]
struct Bypass {
    began: Instant,
    last_at: Instant,
    logged_at: Instant,
    why: String,
}

impl HealthRecord {
    /// Notes `why` a read has gone past the cache. Reports whether the log should say so.
    pub(super) fn count_bypass(&mut self, why: &str, now: Instant) -> bool {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < BYPASS_TIME;
        let earlier = self.bypass.take().filter(|it| is_recent(it.last_at));
        let logged_at = earlier.as_ref().map(|it| it.logged_at);
        let logged_at = logged_at.filter(|at| is_recent(*at));
        self.bypass = Some(Bypass {
            began: earlier.map_or(now, |it| it.began),
            last_at: now,
            logged_at: logged_at.unwrap_or(now),
            why: why[..why.floor_char_boundary(MAX_ERROR_LEN)].to_owned(),
        });
        logged_at.is_none()
    }

    /// Notes that the store has served a call.
    pub(super) fn count_answer(&mut self, now: Instant) {
        self.last_answer_at = Some(now);
        self.episodes.retain(|_, episode| {
            episode.answers += 1;
            episode.has_answer_since = true;
            episode.answers < ANSWERS_PER_ERROR * episode.errors
        });
    }

    /// Reports whether the store has served no call lately.
    pub(super) fn is_silent(&self, now: Instant) -> bool {
        self.last_answer_at
            .is_none_or(|at| now.saturating_duration_since(at) >= IDLE_TIME)
    }

    /// Notes that a call has ended with `error`.
    pub(super) fn count_failed_call(&mut self, error: &UfsError, now: Instant) {
        match state_shown_by(error) {
            StoreState::Idle => {}
            StoreState::Ok => self.count_answer(now),
            fault => {
                let episode = self.count_error(fault, now);
                episode.last_call = Some(error.clone());
                // One such error says as much as many, and a short command gets no second.
                if error.concerns_whole_store() {
                    episode.errors = episode.errors.max(MIN_ERRORS);
                }
            }
        }
    }

    /// Notes that one attempt of a call showed `fault`.
    pub(super) fn count_failed_attempt(&mut self, fault: StoreState, why: String, now: Instant) {
        self.count_error(fault, now).last_attempt = Some(why);
    }

    /// Returns the worst trouble at `now`, as a complaint about the store of `mount`.
    pub(super) fn complaint(&self, mount: MountId, now: Instant) -> Option<StoreComplaint> {
        self.worst_fault(mount, now).or_else(|| {
            let age = |at| now.saturating_duration_since(at);
            let bypass = self.bypass.as_ref();
            let bypass = bypass.filter(|it| age(it.last_at) < BYPASS_TIME)?;
            Some(StoreComplaint::new(
                mount,
                StoreState::Bypassed,
                age(bypass.began),
                bypass.why.clone(),
                age(bypass.last_at),
            ))
        })
    }

    fn worst_fault(&self, mount: MountId, now: Instant) -> Option<StoreComplaint> {
        let mut episodes = self.episodes.iter().rev();
        let (state, episode) = episodes.find(|(_, it)| it.errors >= MIN_ERRORS && it.lasts(now))?;
        let text = episode.last_call.as_ref().map(UfsError::to_string);
        let mut text = text.or_else(|| episode.last_attempt.clone())?;
        text.truncate(text.floor_char_boundary(MAX_ERROR_LEN));
        let duration = now.saturating_duration_since(episode.began);
        let error_age = now.saturating_duration_since(episode.last_error_at);
        Some(StoreComplaint::new(
            mount, *state, duration, text, error_age,
        ))
    }

    /// Counts an error, and returns its episode.
    fn count_error(&mut self, fault: StoreState, now: Instant) -> &mut Episode {
        self.totals.count(fault);
        self.episodes.retain(|_, episode| episode.lasts(now));
        let episode = self.episodes.entry(fault).or_insert(Episode {
            began: now,
            errors: 0,
            answers: 0,
            last_error_at: now,
            has_answer_since: false,
            last_attempt: None,
            last_call: None,
        });
        episode.errors += 1;
        episode.last_error_at = now;
        episode.has_answer_since = false;
        if episode.errors >= MAX_ERRORS {
            episode.errors /= 2;
            episode.answers /= 2;
        }
        episode
    }
}

impl Episode {
    fn lasts(&self, now: Instant) -> bool {
        let limit = match self.has_answer_since {
            true => RECOVERY_TIME,
            false => IDLE_TIME,
        };
        now.saturating_duration_since(self.last_error_at) < limit
    }
}

/// Returns the state that `error` shows; `Idle` if it says nothing about the store.
fn state_shown_by(error: &UfsError) -> StoreState {
    match (error.refusal(), error.kind()) {
        _ if error.is_unsent() => StoreState::Idle,
        _ if error.concerns_one_path() => StoreState::Ok,
        (_, kind) if error.concerns_whole_store() && kind != ErrorKind::Denied => {
            StoreState::Failing
        }
        (Some(Refusal::NoSpace | Refusal::Quota), _) => StoreState::Refusing,
        // Many of these never reach the store, such as writes to a read-only mount.
        (Some(_), _) | (_, ErrorKind::Unsupported | ErrorKind::Invalid) => StoreState::Idle,
        (_, ErrorKind::NotFound | ErrorKind::Stale) => StoreState::Ok,
        (_, ErrorKind::Denied) => StoreState::Refusing,
        (_, ErrorKind::Busy) => StoreState::Throttling,
        (
            _,
            ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Corrupt | ErrorKind::Internal,
        ) => StoreState::Failing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::UfsOp;

    /// A record with a clock.
    struct Store {
        record: HealthRecord,
        now: Instant,
    }

    impl Store {
        fn new() -> Self {
            Self {
                record: HealthRecord::default(),
                now: Instant::now(),
            }
        }

        fn fail(&mut self, times: u32, error: &UfsError) {
            (0..times).for_each(|_| self.record.count_failed_call(error, self.now));
        }

        fn answer(&mut self, times: u32) {
            (0..times).for_each(|_| self.record.count_answer(self.now));
        }

        fn state(&self) -> Option<StoreState> {
            Some(self.record.complaint(MountId(1), self.now)?.state)
        }
    }

    fn error(kind: ErrorKind) -> UfsError {
        UfsError::new(kind, UfsOp::Read, "s3://b/key", "why")
    }

    #[test]
    fn an_outage_lasts_until_the_store_answers_or_is_left_idle() {
        for (answers, time) in [(1, RECOVERY_TIME), (0, IDLE_TIME)] {
            let mut store = Store::new();
            // One call at a time, each of which waits long.
            for _ in 0..MIN_ERRORS {
                assert_eq!(store.state(), None);
                store.now += Duration::from_secs(30);
                store.fail(1, &error(ErrorKind::Timeout));
            }
            let complaint = store.record.complaint(MountId(1), store.now).unwrap();
            assert_eq!(complaint.duration, Duration::from_secs(60));
            assert_eq!(complaint.last_error, "cannot read s3://b/key: why");
            store.answer(answers);
            store.now += time / 2;
            assert_eq!(store.state(), Some(StoreState::Failing));
            store.now += time / 2;
            assert_eq!(store.state(), None);
            store.fail(1, &error(ErrorKind::Timeout));
            assert_eq!(store.state(), None, "an old episode counts for a new one");
        }
    }

    #[test]
    fn a_bypass_is_logged_once_and_reported_for_a_while_unless_there_is_worse() {
        let mut store = Store::new();
        assert!(store.record.count_bypass("why", store.now));
        store.now += BYPASS_TIME / 2;
        assert!(!store.record.count_bypass("why", store.now));
        store.answer(1000);
        assert_eq!(store.state(), Some(StoreState::Bypassed));
        store.fail(MIN_ERRORS, &error(ErrorKind::Timeout));
        assert_eq!(store.state(), Some(StoreState::Failing));
        store.now += BYPASS_TIME;
        assert_eq!(store.state(), None);
    }

    #[test]
    fn rare_errors_are_no_trouble_and_do_not_prolong_an_outage() {
        let mut store = Store::new();
        store.fail(100_000, &error(ErrorKind::Unavailable));
        store.answer(ANSWERS_PER_ERROR * MAX_ERRORS);
        for _ in 0..1000 {
            store.fail(2, &error(ErrorKind::Unavailable));
            assert_eq!(store.state(), None);
            store.answer(100);
        }
    }

    #[test]
    fn a_store_that_throttles_a_fifth_of_the_requests_stays_in_trouble() {
        let mut store = Store::new();
        for round in 1..=1000 {
            let why = "slow down".to_owned();
            (store.record).count_failed_attempt(StoreState::Throttling, why, store.now);
            store.answer(4);
            store.now += Duration::from_millis(100);
            assert_eq!(store.state().is_some(), round >= MIN_ERRORS);
        }
        assert_eq!(store.record.totals.throttled, 1000);
    }

    #[test]
    fn unknown_keys_are_trouble_at_once_and_one_forbidden_file_is_none() {
        let mut store = Store::new();
        store.fail(1, &error(ErrorKind::Denied));
        assert_eq!(store.state(), None);
        store.fail(1, &error(ErrorKind::Denied).of_whole_store());
        assert_eq!(store.state(), Some(StoreState::Refusing));
    }

    #[test]
    fn only_faults_of_the_store_count() {
        let refused = |refusal| UfsError::refused(refusal, UfsOp::Put, "u", "why");
        for (error, expected) in [
            (error(ErrorKind::NotFound), None),
            (error(ErrorKind::Stale), None),
            (error(ErrorKind::Busy).unsent(), None),
            (refused(Refusal::ReadOnly), None),
            (refused(Refusal::Exists), None),
            (refused(Refusal::NoSpace), Some(StoreState::Refusing)),
            (error(ErrorKind::Denied), Some(StoreState::Refusing)),
            (
                error(ErrorKind::NotFound).of_whole_store(),
                Some(StoreState::Failing),
            ),
        ] {
            let mut store = Store::new();
            store.fail(50, &error);
            assert_eq!(store.state(), expected, "{error:?}");
        }
    }

    #[test]
    fn a_store_is_silent_unless_it_has_answered_lately() {
        let mut record = HealthRecord::default();
        let now = Instant::now();
        record.count_failed_attempt(StoreState::Failing, "no answer".to_owned(), now);
        assert!(record.is_silent(now));
        record.count_answer(now);
        assert!(!record.is_silent(now) && record.is_silent(now + IDLE_TIME));
    }
}
