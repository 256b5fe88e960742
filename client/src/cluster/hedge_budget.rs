//! Counts the bytes that may be read from one store in place of slow nodes. Pure.

use millpond_proto::hedge::HedgeLimit;

/// Most bytes that are saved up, and the bytes that a new client has.
// Hours of healthy reads must not pay for a flood of requests when the nodes become slow.
const MOST_SAVED: u64 = 2 << 20;

/// The budget of one client for one store.
#[derive(Debug)]
pub(crate) struct HedgeBudget {
    /// Bytes that nodes have delivered, and that have not repaid anything yet.
    delivered: u64,
    /// Bytes that were read from the store, and are not repaid yet.
    spent: f64,
}

impl HedgeBudget {
    /// Returns a budget of which nothing is spent.
    pub(crate) const fn new() -> Self {
        Self {
            delivered: 0,
            spent: 0.0,
        }
    }

    /// Records that a node has delivered `bytes`.
    pub(crate) const fn earn(&mut self, bytes: u64) {
        self.delivered += bytes;
    }

    /// Reports whether `limit` allows a request for `bytes`, and counts it if so.
    pub(crate) fn try_spend(&mut self, bytes: u32, limit: HedgeLimit) -> bool {
        let HedgeLimit::Share(share) = limit else {
            return true;
        };
        let repaid = std::mem::take(&mut self.delivered) as f64 * share;
        self.spent = (self.spent - repaid).max(0.0);
        let is_allowed = share > 0.0 && self.spent + f64::from(bytes) <= MOST_SAVED as f64;
        if is_allowed {
            self.spent += f64::from(bytes);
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
        let mut budget = HedgeBudget::new();
        budget.earn(1 << 40);
        let mut read = || {
            let is_hedged = budget.try_spend(MIB, limit);
            budget.earn(if is_hedged { 0 } else { MIB.into() });
            is_hedged
        };
        (0..1000).filter(|_| read()).count()
    }

    #[test]
    fn the_store_gets_its_share_and_little_of_what_was_earned_long_ago() {
        assert_eq!(hedged(HedgeLimit::default()), 2 + 4);
        assert_eq!(hedged(HedgeLimit::Share(1.0)), 2 + 499);
        assert_eq!(hedged(HedgeLimit::Share(0.0)), 0);
        assert_eq!(hedged(HedgeLimit::Unlimited), 1000);
    }
}
