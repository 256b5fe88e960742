//! The report of what the cache has saved in a period.

use serde::{Deserialize, Serialize};

use crate::usage::Usage;

/// The reader with which a report compares the cache.
pub const BASELINE: &str =
    "a reader without a cache, which sends one GET for each block that it begins";

/// The question for a [`Report`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportQuery {
    /// The beginning, in Unix milliseconds. Its whole hour counts.
    pub since_ms: u64,
    /// The end; `None` for now. Its whole hour counts, unless it is the beginning of that.
    pub until_ms: Option<u64>,
    /// The subject of the rows.
    pub by: Grouping,
    /// Only clients count that have all these labels, each as `KEY=VALUE`.
    pub labels: Vec<String>,
}

/// The subject of the rows of a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Grouping {
    /// An hour, in UTC.
    Hour,
    /// A day, in UTC.
    Day,
    /// A cluster mount.
    Mount,
    /// A team, which is called by the path of its token.
    Team,
    /// A client, with all its labels.
    Client,
    /// A value of the label with this key.
    Label(String),
}

/// The usage and the savings of a period.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The beginning of the period, in Unix milliseconds.
    pub since_ms: u64,
    /// Its end.
    pub until_ms: u64,
    /// The reader with which the cache is compared.
    pub baseline: String,
    /// Hours and days in their order; other rows with the most bytes first.
    pub rows: Vec<ReportRow>,
    /// The sum of the rows.
    pub total: ReportRow,
    /// The origins of the prices.
    pub prices: Vec<PriceUse>,
    /// The parts of the period of which nothing is known, in their order.
    pub gaps: Vec<Gap>,
    /// The entries of the audit in the period, if the rows are hours or days. A team gets none.
    pub changes: Vec<ClusterChange>,
}

/// One row of a report. A saving is negative if the cache has cost more than the baseline.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportRow {
    /// Its name; empty for the usage without a team, or without the label.
    pub name: String,
    /// The reads of clients, and the requests that stores have got.
    pub usage: Usage,
    /// Bytes that stores did not have to send.
    pub saved_bytes: i64,
    /// Requests that stores did not get.
    pub saved_requests: i64,
    /// The price of both; `None` if no cluster mount of this row has prices.
    pub saved_money: Option<f64>,
    /// The price of `usage`, with its writes.
    pub spent_money: Option<f64>,
    /// Time that the saved bytes would have taken at the speed of their stores; `None` if none was read.
    pub saved_wait_seconds: Option<f64>,
    /// Time for which programs waited for lookups, in microseconds; `None` for cluster mounts and teams.
    pub look_up_wait_us: Option<u64>,
    /// The failed requests to all stores; `None` unless the row is an hour or a day of the whole cluster.
    pub store_errors: Option<u64>,
}

/// The cluster mounts whose prices have one origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PriceUse {
    /// The origin; `None` for the cluster mounts without prices.
    pub source: Option<String>,
    /// Their paths.
    pub mounts: Vec<String>,
}

/// A time of which the history knows nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// Its beginning, in Unix milliseconds.
    pub from_ms: u64,
    /// Its end.
    pub to_ms: u64,
    /// True if a file of that time cannot be read, and false if there is none.
    pub is_damaged: bool,
}

/// A change of the cluster, such as the death of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterChange {
    /// Its time, in Unix milliseconds.
    pub at_ms: u64,
    /// Its description.
    pub what: String,
}
