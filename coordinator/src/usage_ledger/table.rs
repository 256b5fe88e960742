//! One table of usage, with a limited number of rows.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use millpond_proto::MountId;
use millpond_proto::price::Prices;
use millpond_proto::usage::{OTHER, Usage, UsageRow};

/// Most rows. For a new one, the row that has been idle longest is added to [`OTHER`].
pub(super) const MAX_ROWS: usize = 1000;

/// Sums by name. Each is kept by mount, so that a price that is set later applies to all of it.
#[derive(Debug, Default, Clone)]
pub(super) struct UsageTable {
    rows: BTreeMap<String, Row>,
    /// Number of additions so far.
    clock: u64,
}

#[derive(Debug, Default, Clone)]
struct Row {
    by_mount: BTreeMap<MountId, Usage>,
    last_added: u64,
}

impl UsageTable {
    /// Adds `growth` to the row `name`.
    pub(super) fn add(&mut self, name: &str, mount: MountId, growth: &Usage) {
        if self.rows.len() > MAX_ROWS && !self.rows.contains_key(name) {
            self.fold_idlest();
        }
        self.clock += 1;
        let row = self.rows.entry(name.to_owned()).or_default();
        row.by_mount.entry(mount).or_default().add(growth);
        row.last_added = self.clock;
    }

    /// Moves the rows that have been idle longest into [`OTHER`].
    fn fold_idlest(&mut self) {
        // A tenth at a time, so that the search does not run for each new name.
        let mut idle: Vec<_> = self
            .rows
            .iter()
            .map(|(name, row)| (row.last_added, name.clone()))
            .collect();
        idle.sort_unstable();
        for (_, name) in idle.into_iter().take(MAX_ROWS / 10) {
            let folded = self.rows.remove(&name).unwrap_or_default();
            let other = self.rows.entry(OTHER.to_owned()).or_default();
            for (mount, usage) in folded.by_mount {
                other.by_mount.entry(mount).or_default().add(&usage);
            }
        }
    }

    /// Returns the sums by name and mount. All but the `most` busiest names are added up as [`OTHER`].
    pub(super) fn busiest(&self, most: usize) -> BTreeMap<(&str, MountId), Usage> {
        let mut rows = Vec::from_iter(&self.rows);
        rows.sort_by_cached_key(|(_, row)| {
            let sum = row.sum();
            let bytes = sum.read_bytes.saturating_add(sum.store_read_bytes);
            Reverse((bytes, sum.store_requests()))
        });
        let mut sums = BTreeMap::<_, Usage>::new();
        for (rank, (name, row)) in rows.into_iter().enumerate() {
            let name = if rank < most { name.as_str() } else { OTHER };
            for (mount, usage) in &row.by_mount {
                sums.entry((name, *mount)).or_default().add(usage);
            }
        }
        sums
    }

    /// Returns all rows by name, with their `rates` and at the `prices` of their mounts.
    pub(super) fn rows(
        &self,
        rates: &Self,
        prices: impl Fn(MountId) -> Option<Prices>,
    ) -> Vec<UsageRow> {
        let rows = self.rows.iter().map(|(name, row)| {
            let costs = row
                .by_mount
                .iter()
                .filter_map(|(mount, usage)| Some(prices(*mount)?.cost(usage)));
            UsageRow {
                name: name.clone(),
                total: row.sum(),
                per_minute: rates.rows.get(name).map(Row::sum).unwrap_or_default(),
                cost: costs.reduce(|sum, cost| sum + cost),
            }
        });
        rows.collect()
    }
}

impl Row {
    fn sum(&self) -> Usage {
        self.by_mount.values().fold(Usage::default(), |sum, usage| {
            sum.zip(usage, u64::saturating_add)
        })
    }
}
