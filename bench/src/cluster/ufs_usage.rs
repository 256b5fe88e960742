//! Use of the UFS by Millpond's processes, from their own metrics.

use std::io;
use std::ops::{AddAssign, Sub};

use anyhow::Result;
use millpond_process::SharedRegistry;

use super::{MountProcess, ScrapedMetrics};

/// Requests to the UFS and bytes from it, since the start of some processes. A difference of zero between two moments
/// proves that data was cached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UfsUsage {
    /// Requests of any kind. Each page of a listing is one request.
    pub requests: u64,
    /// Ranged reads.
    pub gets: u64,
    /// Bytes that ranged reads returned.
    pub bytes: u64,
}

impl UfsUsage {
    /// Returns the use of the UFS that the metrics of one process state.
    fn of(metrics: &ScrapedMetrics) -> Self {
        let count = |name, labels: &[&str]| metrics.sum(name, labels) as u64;
        Self {
            requests: count("millpond_ufs_requests_total", &[]),
            gets: count("millpond_ufs_requests_total", &["op=\"read\""]),
            bytes: count("millpond_ufs_read_bytes_total", &[]),
        }
    }

    /// Returns the use by the library client in this process that has the metrics `registry`.
    ///
    /// # Errors
    /// If a metric cannot be encoded.
    pub(crate) fn of_registry(registry: &SharedRegistry) -> Result<Self> {
        Ok(Self::of(&ScrapedMetrics::of_registry(registry)?))
    }

    /// Returns the total use by the processes of `mounts`.
    ///
    /// # Errors
    /// If a running mount does not answer.
    pub fn of_mounts(mounts: &[&MountProcess]) -> Result<Self> {
        let mut sum = Self::default();
        for mount in mounts {
            sum += Self::scrape(mount.admin())?;
        }
        Ok(sum)
    }

    /// Returns the use by the process whose metrics are at `admin`, or zero if nothing listens there.
    pub(super) fn scrape(admin: &str) -> Result<Self> {
        match ScrapedMetrics::scrape(admin) {
            Ok(metrics) => Ok(Self::of(&metrics)),
            // A scenario may have killed the node on purpose.
            Err(error) if has_ended(&error) => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }
}

/// Reports whether a request failed with `error` because its process has ended, before or during it.
fn has_ended(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(
        cause,
        Some(io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
    )
}

impl AddAssign for UfsUsage {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.gets += other.gets;
        self.bytes += other.bytes;
    }
}

/// Subtracts an earlier use from a later one.
impl Sub for UfsUsage {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            // The counts of a process vanish with it, so the sum may be lower than before.
            requests: self.requests.saturating_sub(earlier.requests),
            gets: self.gets.saturating_sub(earlier.gets),
            bytes: self.bytes.saturating_sub(earlier.bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_has_ended_counts_as_zero() {
        // The port was free a moment ago, so nothing listens there.
        let addr = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        assert_eq!(
            UfsUsage::scrape(&addr.to_string()).unwrap(),
            UfsUsage::default()
        );
        assert!(UfsUsage::scrape("not an address").is_err());
    }

    #[test]
    fn a_difference_is_what_was_added() {
        let (before, mut after) = (
            UfsUsage {
                requests: 3,
                gets: 2,
                bytes: 10,
            },
            UfsUsage::default(),
        );
        after += before;
        after.gets += 1;
        assert_eq!((after - before).gets, 1);
        assert_eq!(UfsUsage::default() - before, UfsUsage::default());
    }
}
