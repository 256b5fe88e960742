//! Shares the requests to a store among those whose reads have caused them.
//!
//! A node merges the blocks of several readers into one request, fetches ahead, and looks names up
//! for all. So its requests belong to nobody exactly, and are shared by the bytes that each has
//! missed. Nodes and clients report at different moments, so the requests of one window of time
//! are shared by the reads of that window and its two neighbours.

use std::collections::BTreeMap;

use millpond_proto::MountId;
use millpond_proto::usage::Usage;

/// The requests that are not shared yet, and the reads around them.
#[derive(Debug, Default, Clone)]
pub(super) struct CostSharing {
    /// The oldest comes first.
    windows: [BTreeMap<MountId, Window>; 3],
}

/// The requests and the reads of one mount in a window of time.
#[derive(Debug, Default, Clone)]
struct Window {
    cost: Usage,
    causes: BTreeMap<String, Cause>,
}

/// The reads of one client or directory.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Cause {
    /// Bytes that were fetched from the store for them.
    pub(super) fetched: u64,
    /// Bytes that they returned. These decide if nothing was fetched, so that all requests are lookups.
    pub(super) read: u64,
}

/// A part of the requests to the store of `mount`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Share {
    pub(super) mount: MountId,
    /// The name of its cause; `None` if there was no read.
    pub(super) name: Option<String>,
    pub(super) cost: Usage,
}

impl CostSharing {
    /// Adds requests that are to be shared.
    pub(super) fn add_cost(&mut self, mount: MountId, cost: &Usage) {
        self.windows[2].entry(mount).or_default().cost.add(cost);
    }

    /// Adds reads of `name`.
    pub(super) fn add_cause(&mut self, mount: MountId, name: &str, more: Cause) {
        let causes = &mut self.windows[2].entry(mount).or_default().causes;
        causes.entry(name.to_owned()).or_default().add(more);
    }

    /// Ends the present window, and returns the shares of the one before. Two calls share all.
    pub(super) fn advance(&mut self) -> Vec<Share> {
        let mut shares = Vec::new();
        for (&mount, window) in &self.windows[1] {
            if window.cost == Usage::default() {
                continue;
            }
            let mut causes = BTreeMap::<&str, Cause>::new();
            let around = self.windows.iter().filter_map(|it| it.get(&mount));
            for (name, cause) in around.flat_map(|it| &it.causes) {
                causes.entry(name).or_default().add(*cause);
            }
            shares.extend(split(mount, &window.cost, &causes));
        }
        self.windows.rotate_left(1);
        self.windows[2].clear();
        shares
    }
}

impl Cause {
    const fn add(&mut self, more: Self) {
        self.fetched = self.fetched.saturating_add(more.fetched);
        self.read = self.read.saturating_add(more.read);
    }
}

/// Splits `cost` into whole numbers that add up to it.
fn split(mount: MountId, cost: &Usage, causes: &BTreeMap<&str, Cause>) -> Vec<Share> {
    let has_fetched = causes.values().any(|it| it.fetched > 0);
    let weight = |it: &Cause| if has_fetched { it.fetched } else { it.read };
    let all = causes.values().map(weight).fold(0, u64::saturating_add);
    if all == 0 {
        return vec![Share {
            mount,
            name: None,
            cost: *cost,
        }];
    }
    // Otherwise single requests would always go to the last name.
    let rounding = u128::from(rand::random_range(0..all));
    let up_to = |part: u64| {
        let scale =
            |count, _| ((u128::from(count) * u128::from(part) + rounding) / u128::from(all)) as u64;
        cost.zip(cost, scale)
    };
    let mut sum = 0_u64;
    let weighty = causes.iter().filter(|(_, cause)| weight(cause) > 0);
    let shares = weighty.map(|(name, cause)| {
        let before = up_to(sum);
        sum = sum.saturating_add(weight(cause));
        Share {
            mount,
            name: Some((*name).to_owned()),
            cost: up_to(sum).since(&before),
        }
    });
    shares.collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MOUNT: MountId = MountId(1);

    fn requests(store_reads: u64) -> Usage {
        Usage {
            store_reads,
            ..Usage::default()
        }
    }

    fn next_shares(sharing: &mut CostSharing) -> Vec<(String, u64)> {
        let shares = sharing.advance().into_iter();
        Vec::from_iter(shares.map(|it| (it.name.unwrap_or_default(), it.cost.store_reads)))
    }

    #[test]
    fn requests_go_to_those_who_missed_just_before_or_after() {
        let mut sharing = CostSharing::default();
        let cause = |fetched| Cause { fetched, read: 900 };
        sharing.add_cause(MOUNT, "earlier", cause(100));
        sharing.advance();
        sharing.add_cost(MOUNT, &requests(8));
        sharing.add_cause(MOUNT, "warm", cause(0));
        sharing.advance();
        sharing.add_cause(MOUNT, "later", cause(300));
        let shares = next_shares(&mut sharing);
        assert_eq!(shares, [("earlier".into(), 2), ("later".into(), 6)]);

        sharing.advance();
        sharing.add_cost(MOUNT, &requests(1));
        sharing.advance();
        assert_eq!(next_shares(&mut sharing), [(String::new(), 1)]);
    }

    proptest! {
        #[test]
        fn shares_add_up_to_the_cost(count: u64, causes: Vec<(u64, u64)>) {
            let mut sharing = CostSharing::default();
            sharing.add_cost(MOUNT, &requests(count));
            for (name, (fetched, read)) in causes.into_iter().enumerate() {
                sharing.add_cause(MOUNT, &name.to_string(), Cause { fetched, read });
            }
            sharing.advance();
            let sum: u64 = next_shares(&mut sharing).iter().map(|(_, part)| part).sum();
            prop_assert_eq!(sum, count);
        }
    }
}
