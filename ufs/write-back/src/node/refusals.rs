//! Tells a change that the store refuses for good from a store or node that can change nothing.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::{Attributes, Ufs};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::failure::Failure;

/// Time for which the refusals of a record must last. The other nodes try meanwhile.
const REFUSAL_TIME: Duration = Duration::from_secs(5);

/// Time for which a refusal says something about the store.
const MEMORY: Duration = Duration::from_secs(15);

/// Number of final refusals in a row after which further ones need not last. Otherwise `rm -r` in a
/// store that deletes nothing would hold up shipping for hours.
const STREAK: u32 = 3;

/// One node's recent refusals from one store.
#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<Recent>);

#[derive(Debug, Default)]
struct Recent {
    /// The times of the first and the last refusal, by the numbers of the records.
    series: HashMap<u64, (Instant, Instant)>,
    /// The number of final refusals in a row, and the time of the last.
    streak: Option<(u32, Instant)>,
}

impl Refusals {
    /// Reports whether `error` is a refusal of the record `number` that has lasted, although `store`
    /// has taken new files all the time. Each refusal costs a trial upload.
    pub(super) async fn is_final(&self, store: &dyn Ufs, number: u64, error: &Failure) -> bool {
        let is_refusal = matches!(
            error.kind(),
            ErrorKind::Denied | ErrorKind::Invalid | ErrorKind::Unsupported
        ) || error.refusal() == Some(Refusal::InUse);
        if !is_refusal || !matches!(error, Failure::Store(_)) {
            return false;
        }
        let is_writable = takes_files(store).await;
        self.0.lock().note(number, is_writable, Instant::now())
    }

    /// Notes that the store has made a change that could have been given up.
    pub(super) fn end_streak(&self) {
        self.0.lock().streak = None;
    }
}

impl Recent {
    /// Notes a refusal of the record `number`, and reports whether it is final.
    fn note(&mut self, number: u64, is_writable: bool, now: Instant) -> bool {
        if !is_writable {
            // When the store works again, its first refusal is not final.
            *self = Self::default();
            return false;
        }
        self.series.retain(|_, (_, last)| now - *last < MEMORY);
        let (first, last) = self.series.entry(number).or_insert((now, now));
        *last = now;
        let streak = self.streak.filter(|(_, at)| now - *at < MEMORY);
        let streak = streak.map_or(0, |(count, _)| count);
        let is_final = now - *first >= REFUSAL_TIME || streak >= STREAK;
        if is_final {
            self.streak = Some((streak.saturating_add(1), now));
        }
        is_final
    }
}

/// Reports whether `store` accepts the beginning of an upload, which nobody sees.
async fn takes_files(store: &dyn Ufs) -> bool {
    let name = format!(".millpond-trial-{:016x}", rand::random::<u64>());
    let Ok(upload) = store.upload(&name, &Attributes::default()).await else {
        return false;
    };
    let sent = upload.part(0, 0, Bytes::from_static(b"x")).await;
    if let Err(error) = upload.abort().await {
        tracing::debug!(%error, "an upload is left to `millpond gc`");
    }
    sent.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds of the final ones among refusals: second, record, and test of writing.
    fn finals(refusals: &[(u64, u64, bool)]) -> Vec<u64> {
        let (mut recent, start, mut finals) = (Recent::default(), Instant::now(), Vec::new());
        for &(second, number, is_writable) in refusals {
            if recent.note(number, is_writable, start + Duration::from_secs(second)) {
                finals.push(second);
            }
        }
        finals
    }

    #[test]
    fn a_final_refusal_does_not_spread_to_the_next_record() {
        assert_eq!(
            finals(&[(0, 1, true), (6, 1, true), (7, 2, true), (11, 2, true)]),
            [6]
        );
    }

    #[test]
    fn time_in_which_the_store_takes_nothing_does_not_count() {
        let refusals = [
            (0, 1, true),
            (3, 1, false),
            (6, 1, false),
            (9, 1, true),
            (15, 1, true),
        ];
        assert_eq!(finals(&refusals), [15]);
    }

    #[test]
    fn a_store_that_deletes_nothing_delays_only_the_first_removals() {
        let mut refusals = Vec::new();
        for number in 0..3 {
            refusals.extend([(6 * number, number, true), (6 * number + 5, number, true)]);
        }
        refusals.extend([(18, 3, true), (19, 4, true), (20, 5, false), (21, 5, true)]);
        assert_eq!(finals(&refusals), [5, 11, 17, 18, 19]);
    }
}
