//! Counts the bytes that may be read from one store in place of slow nodes. Pure.

use millpond_proto::hedge::HedgeLimit;

/// Most bytes that are saved up.
// Hours of healthy reads must not pay for a flood of requests when the nodes become slow.
const MOST_SAVED: u64 = 2 << 20;

/// The budget of one client for one store.
// It begins empty: loaders start new processes in every epoch, so a gift to each would add up.
#[derive(Debug, Default)]
pub(crate) struct HedgeBudget {
    /// Bytes that nodes have delivered, and whose share is not in `saved` yet.
    delivered: u64,
    /// Bytes that may be read from the store.
    saved: f64,
}

impl HedgeBudget {
    /// Records that a node has delivered `bytes`.
    pub(crate) const fn earn(&mut self, bytes: u64) {
        self.delivered += bytes;
    }

    /// Reports whether `limit` allows a request for `bytes`, and counts it if so.
    pub(crate) fn try_spend(&mut self, bytes: u32, limit: HedgeLimit) -> bool {
        let HedgeLimit::Share(share) = limit else {
            return true;
        };
        let earned = std::mem::take(&mut self.delivered) as f64 * share;
        self.saved = (self.saved + earned).min(MOST_SAVED as f64);
        let is_allowed = share > 0.0 && f64::from(bytes) <= self.saved;
        if is_allowed {
            self.saved -= f64::from(bytes);
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u32 = 1 << 20;

    /// Returns how many of 1,000 pieces are read from the store, if each is unless `limit` forbids it.
    fn hedged(limit: HedgeLimit) -> usize {
        let mut budget = HedgeBudget::default();
        budget.earn(1 << 40);
        let mut read = || {
            let is_hedged = budget.try_spend(MIB, limit);
            budget.earn(if is_hedged { 0 } else { MIB.into() });
            is_hedged
        };
        (0..1000).filter(|_| read()).count()
    }

    #[test]
    fn a_new_client_has_to_earn_its_first_request() {
        let (mut budget, limit) = (HedgeBudget::default(), HedgeLimit::Share(0.25));
        assert!(!budget.try_spend(1, limit));
        budget.earn(4000);
        assert!(!budget.try_spend(1001, limit));
        assert!(budget.try_spend(1000, limit));
    }

    #[test]
    fn the_store_gets_its_share_and_little_of_what_was_earned_long_ago() {
        assert_eq!(hedged(HedgeLimit::default()), 2 + 4);
        assert_eq!(hedged(HedgeLimit::Share(1.0)), 2 + 499);
        assert_eq!(hedged(HedgeLimit::Share(0.0)), 0);
        assert_eq!(hedged(HedgeLimit::Unlimited), 1000);
    }
}
