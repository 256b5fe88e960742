//! The directory with the files of the history. All calls wait for the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, RwLock};

use super::hour::{HOUR_MS, HourlyUsage, Period};

/// Name of the directory in the coordinator's data directory.
const DIR: &str = "usage";

/// Time for which a file is kept.
const KEPT_MS: u64 = 90 * 24 * HOUR_MS;

/// Most bytes of all files. The oldest ones go first.
const MAX_BYTES: u64 = 64 << 20;

/// Bytes after which an answer to another coordinator takes no further file.
const COPIED_BYTES: usize = 4 << 20;

/// The files of the history that this coordinator has.
#[derive(Debug)]
pub(crate) struct UsageFiles {
    /// Locked, so that no file is replaced between a listing and its read.
    dir: RwLock<PathBuf>,
    /// The files that a report could not read. Another coordinator may have them whole.
    damaged: Mutex<BTreeSet<Period>>,
}

impl UsageFiles {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self {
            dir: RwLock::new(data_dir.join(DIR)),
            damaged: Mutex::default(),
        }
    }

    /// Stores `hours` in place of their earlier states, and removes the files beyond the limits.
    pub(super) fn store(&self, hours: &[HourlyUsage], now_ms: u64) -> io::Result<()> {
        let dir = self.dir.write();
        millpond_disk::make_private_dir(&dir)?;
        let written = hours.iter().try_for_each(|hour| {
            self.damaged.lock().remove(&hour.period);
            let path = dir.join(hour.period.to_string());
            millpond_disk::replace_private(&path, |mut file| file.write_all(&hour.encode()))
        });
        // Also after a failure, which leaves a file that is half written.
        remove_needless(&dir, now_ms)?;
        written
    }

    /// Returns the names of the files that are not known to be damaged.
    pub(super) fn names(&self) -> io::Result<Vec<String>> {
        let mut periods = latest_periods(&self.dir.read())?;
        periods.retain(|it| !self.damaged.lock().contains(it));
        Ok(periods.iter().map(ToString::to_string).collect())
    }

    /// Returns the latest few of the whole files that a coordinator with the files `names` lacks.
    pub(crate) fn lacked_by(&self, names: &[String]) -> io::Result<BTreeMap<String, Vec<u8>>> {
        let theirs = names.iter().filter_map(|name| Period::parse(name));
        let theirs = BTreeMap::from_iter(theirs.map(|it| (it.start(), it.to_ms)));
        let dir = self.dir.read();
        let mut files = BTreeMap::new();
        let mut len = 0;
        for period in latest_periods(&dir)?.into_iter().rev() {
            if len < COPIED_BYTES
                && theirs.get(&period.start()) < Some(&period.to_ms)
                && let Some(hour) = read(&dir, period)
            {
                let bytes = hour.encode();
                len += bytes.len();
                files.insert(period.to_string(), bytes);
            }
        }
        Ok(files)
    }

    /// Calls `visit` with each period that `is_wanted`, and its usage unless its file is damaged.
    pub(super) fn read_each(
        &self,
        is_wanted: impl Fn(&Period) -> bool,
        mut visit: impl FnMut(Period, Option<&HourlyUsage>),
    ) -> io::Result<()> {
        let dir = self.dir.read();
        for period in latest_periods(&dir)?.into_iter().filter(is_wanted) {
            let hour = read(&dir, period);
            self.damaged.lock().extend(hour.is_none().then_some(period));
            visit(period, hour.as_ref());
        }
        Ok(())
    }
}

/// Returns the usage of `period`; `None` if its file is damaged.
fn read(dir: &Path, period: Period) -> Option<HourlyUsage> {
    let bytes = fs::read(dir.join(period.to_string())).ok()?;
    HourlyUsage::decode(&bytes).filter(|hour| hour.period == period)
}

/// Returns the periods of the files in `dir`, oldest first, and each only in its latest state.
fn latest_periods(dir: &Path) -> io::Result<Vec<Period>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut periods = Vec::new();
    for entry in entries {
        periods.extend(entry?.file_name().to_str().and_then(Period::parse));
    }
    periods.sort_unstable();
    let latest = periods.chunk_by(|a, b| a.start() == b.start());
    Ok(latest.filter_map(<[Period]>::last).copied().collect())
}

/// Removes the files that are replaced, half written, too old, or too many.
fn remove_needless(dir: &Path, now_ms: u64) -> io::Result<()> {
    let mut kept = Vec::new();
    let mut len = 0;
    for period in latest_periods(dir)?.into_iter().rev() {
        len += fs::metadata(dir.join(period.to_string()))?.len();
        if len > MAX_BYTES || period.to_ms < now_ms.saturating_sub(KEPT_MS) {
            break;
        }
        kept.push(period);
    }
    kept.reverse();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().into_string().unwrap_or_default();
        let is_needless = match name.strip_suffix(".new") {
            Some(name) => Period::parse(name).is_some(),
            None => Period::parse(&name).is_some_and(|it| kept.binary_search(&it).is_err()),
        };
        if is_needless {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(from_ms: u64, to_ms: u64) -> HourlyUsage {
        let period = Period {
            from_ms,
            ledger: 1,
            to_ms,
        };
        HourlyUsage::new(period, 0)
    }

    fn names(hours: &[HourlyUsage]) -> Vec<String> {
        Vec::from_iter(hours.iter().map(|it| it.period.to_string()))
    }

    #[test]
    fn only_the_latest_state_of_an_hour_stays_and_only_for_90_days() {
        let dir = tempfile::tempdir().unwrap();
        let files = UsageFiles::new(dir.path());
        let count = || fs::read_dir(dir.path().join(DIR)).unwrap().count();
        for states in [[hour(0, 5), hour(10, 11)], [hour(0, 3), hour(10, 12)]] {
            files.store(&states, 20).unwrap();
        }
        assert_eq!(files.names().unwrap(), names(&[hour(0, 5), hour(10, 12)]));
        assert_eq!(count(), 2);
        files.store(&[], KEPT_MS + 6).unwrap();
        assert_eq!(files.names().unwrap(), names(&[hour(10, 12)]));
    }

    #[test]
    fn another_coordinator_gets_what_it_lacks_unless_that_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let files = UsageFiles::new(dir.path());
        let own = [hour(1, 2), hour(3, 5), hour(6, 7), hour(8, 9)];
        files.store(&own, 20).unwrap();
        fs::write(dir.path().join(DIR).join(&names(&own)[3]), "damaged").unwrap();
        let lacked = files.lacked_by(&names(&[hour(1, 2), hour(3, 4)])).unwrap();
        assert_eq!(Vec::from_iter(lacked.into_keys()), names(&own[1..3]));

        files.read_each(|_| true, |_, _| {}).unwrap();
        assert_eq!(files.names().unwrap(), names(&own[..3]), "it is asked for");
        files.store(&own[3..], 20).unwrap();
        assert_eq!(files.names().unwrap(), names(&own));
    }
}
