//! The usage that one leader has counted in one hour.
//!
//! Its file has the version of the format in one byte, the CRC32C of the rest in four, and then a
//! [`HourlyUsage`] in postcard.

use std::fmt;

use millpond_proto::MountId;
use millpond_proto::checksum::crc32c;
use millpond_proto::price::Prices;
use millpond_proto::usage::Usage;
use serde::{Deserialize, Serialize};

/// An hour in milliseconds.
pub(crate) const HOUR_MS: u64 = 3_600_000;

/// The version of the format.
const FORMAT: u8 = 1;

/// A time within one hour in which one leader has counted. It is the name of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Period {
    /// The beginning, in Unix milliseconds.
    pub(crate) from_ms: u64,
    /// A random number of the leader.
    pub(crate) ledger: u64,
    /// The end so far.
    pub(crate) to_ms: u64,
}

/// The usage of a [`Period`], by cluster mount and client.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct HourlyUsage {
    pub(crate) period: Period,
    /// The failed requests to all stores.
    pub(crate) store_errors: u64,
    mounts: Vec<KnownMount>,
    /// The position in `mounts`, the client, and the counters.
    rows: Vec<(usize, String, Vec<u64>)>,
}

/// A cluster mount, which may be removed by now.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct KnownMount {
    /// Empty for the row whose `wait_us` is that for a client's lookups in all cluster mounts.
    pub(crate) path: String,
    /// Its number, or that of its base if it is a snapshot. A path can pass to others, a number cannot.
    pub(crate) owner: Option<MountId>,
    /// The prices that it had then.
    pub(crate) prices: Option<Prices>,
}

/// The usage of one cluster mount by one client.
#[derive(Debug)]
pub(crate) struct HourlyRow<'a> {
    pub(crate) mount: &'a KnownMount,
    pub(crate) client: &'a str,
    pub(crate) usage: Usage,
}

impl Period {
    /// Parses the name of a file.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (times, ledger) = name.split_once('.')?;
        let (from, to) = times.split_once('-')?;
        Some(Self {
            from_ms: from.parse().ok()?,
            ledger: u64::from_str_radix(ledger, 16).ok()?,
            to_ms: to.parse().ok()?,
        })
    }

    /// Returns what it has in common with its own earlier and later states.
    pub(super) const fn start(&self) -> (u64, u64) {
        (self.from_ms, self.ledger)
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}.{:016x}", self.from_ms, self.to_ms, self.ledger)
    }
}

impl HourlyUsage {
    /// Returns a period without reads.
    pub(crate) const fn new(period: Period, store_errors: u64) -> Self {
        Self {
            period,
            store_errors,
            mounts: Vec::new(),
            rows: Vec::new(),
        }
    }

    pub(crate) fn add_row(&mut self, mount: &KnownMount, client: &str, usage: &Usage) {
        let known = self.mounts.iter().position(|it| it == mount);
        let position = known.unwrap_or_else(|| {
            self.mounts.push(mount.clone());
            self.mounts.len() - 1
        });
        self.rows
            .push((position, client.to_owned(), usage.to_counters()));
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = HourlyRow<'_>> {
        self.rows.iter().filter_map(|(position, client, counters)| {
            Some(HourlyRow {
                mount: self.mounts.get(*position)?,
                client,
                usage: Usage::from_counters(counters),
            })
        })
    }

    /// Returns the content of its file.
    pub(super) fn encode(&self) -> Vec<u8> {
        let body = postcard::to_vec(self).expect("numbers and texts can be encoded");
        [&[FORMAT][..], &crc32c(&body).to_le_bytes(), &body].concat()
    }

    /// Does the reverse. Returns `None` for a damaged file, and for one of a later format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (checksum, body) = bytes.strip_prefix(&[FORMAT])?.split_first_chunk()?;
        let is_whole = crc32c(body) == u32::from_le_bytes(*checksum);
        is_whole.then(|| postcard::from_bytes(body).ok())?
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::price::Cloud;

    use super::*;

    /// A file that all later releases must read. Never write it again.
    const FORMAT_1: &str = "0154c646380103020401022f6d0107012d431cebe2363a3f7b14ae47e17a743f7b14ae\
        47e17a743f000000000000000001000100056a6f623d61140102030405060708090a0b0c0d0e0f1011121314";

    #[test]
    fn a_file_of_format_1_is_read_and_a_damaged_one_is_not() {
        let bytes = hex::decode(FORMAT_1).unwrap();
        let hour = HourlyUsage::decode(&bytes).unwrap();
        assert_eq!(hour.period.to_string(), "1-2.0000000000000003");
        assert_eq!(hour.store_errors, 4);
        let rows = Vec::from_iter(hour.rows());
        let [row] = &rows[..] else { panic!("{rows:?}") };
        assert_eq!((&*row.mount.path, row.client), ("/m", "job=a"));
        assert_eq!(row.mount.owner, Some(MountId(7)));
        assert_eq!(
            row.mount.prices.unwrap().source(),
            Cloud::Aws.prices().source()
        );
        let usage = row.usage;
        assert_eq!(
            (usage.reads, usage.store_reads, usage.miss_wait_us),
            (1, 9, 20)
        );
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(HourlyUsage::decode(&damaged), None);
            assert_eq!(HourlyUsage::decode(&bytes[..at]), None);
        }
    }
}
