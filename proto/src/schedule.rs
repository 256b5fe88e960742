//! Mount options that make the cluster load a mount again and again.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::metadata::parse_duration;
use crate::mount::{MountPath, MountTableError};

/// Mount option: the pause between two loads, or their time of day.
pub const LOAD_SCHEDULE_OPTION: &str = "load_schedule";
/// Mount option: the directory below the mount that is loaded.
pub const LOAD_PATH_OPTION: &str = "load_path";

const DAY_MS: u64 = 86_400_000;

/// The scheduled loads of a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadSchedule {
    times: LoadTimes,
    /// The loaded path, as if the mount were at `/`.
    below: MountPath,
}

/// The times of scheduled loads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LoadTimes {
    Every(Duration),
    /// Each day, so many milliseconds after midnight UTC.
    Daily(u64),
}

impl LoadSchedule {
    /// Reads [`LOAD_SCHEDULE_OPTION`] and [`LOAD_PATH_OPTION`]; `None` if the mount has no schedule.
    ///
    /// # Errors
    /// [`MountTableError::BadOption`] for an invalid value, or a path without a schedule.
    pub fn from_options(
        options: &BTreeMap<String, String>,
    ) -> Result<Option<Self>, MountTableError> {
        let bad = |option, why| MountTableError::BadOption { option, why };
        let path = options.get(LOAD_PATH_OPTION);
        let Some(text) = options.get(LOAD_SCHEDULE_OPTION) else {
            return match path {
                Some(_) => Err(bad(
                    LOAD_PATH_OPTION,
                    format!("it has no effect without {LOAD_SCHEDULE_OPTION}"),
                )),
                None => Ok(None),
            };
        };
        let times = LoadTimes::parse(text).ok_or_else(|| {
            let why = format!("{text:?} is neither an interval such as 30m, 6h or 1d, nor a time of day in UTC such as 02:30");
            bad(LOAD_SCHEDULE_OPTION, why)
        })?;
        let below = format!("/{}", path.map_or("", |path| path.trim_start_matches('/')));
        let below =
            MountPath::parse(&below).map_err(|error| bad(LOAD_PATH_OPTION, error.to_string()))?;
        Ok(Some(Self { times, below }))
    }

    /// Returns the loaded path in the namespace, for a mount at `mount`.
    ///
    /// # Errors
    /// [`MountTableError::BadPath`] if it is too long.
    pub fn path(&self, mount: &MountPath) -> Result<MountPath, MountTableError> {
        MountPath::parse(&mount.join(&self.below.as_str()[1..]))
    }

    /// Reports whether a load is due at `now_ms`, after the last one began at `last_ms`. The first one is due at once.
    pub fn is_due(&self, last_ms: Option<u64>, now_ms: u64) -> bool {
        let Some(last_ms) = last_ms else {
            return true;
        };
        match self.times {
            LoadTimes::Every(pause) => {
                u128::from(now_ms.saturating_sub(last_ms)) >= pause.as_millis()
            }
            LoadTimes::Daily(at) => {
                let day = |ms: u64| (ms + DAY_MS - at) / DAY_MS;
                day(now_ms) > day(last_ms)
            }
        }
    }
}

impl LoadTimes {
    /// Parses `HH:MM`, or an interval of at least a second.
    fn parse(text: &str) -> Option<Self> {
        let Some((hours, minutes)) = text.split_once(':') else {
            return parse_duration(text)
                .filter(|pause| pause.as_secs() > 0)
                .map(Self::Every);
        };
        let (hours, minutes): (u64, u64) = (hours.parse().ok()?, minutes.parse().ok()?);
        (hours < 24 && minutes < 60).then(|| Self::Daily((hours * 60 + minutes) * 60_000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn schedule(text: &str) -> Result<Option<LoadSchedule>, MountTableError> {
        LoadSchedule::from_options(&[(LOAD_SCHEDULE_OPTION.to_owned(), text.to_owned())].into())
    }

    #[test]
    fn a_daily_load_is_due_once_after_its_time() {
        let daily = schedule("02:00").unwrap().unwrap();
        assert!(daily.is_due(None, 0));
        assert!(!daily.is_due(Some(HOUR), 2 * HOUR - 1));
        assert!(daily.is_due(Some(HOUR), 2 * HOUR));
        assert!(!daily.is_due(Some(2 * HOUR), 25 * HOUR));
        assert!(daily.is_due(Some(2 * HOUR), 26 * HOUR));
    }

    #[test]
    fn an_interval_counts_from_the_last_start() {
        let hourly = schedule("1h").unwrap().unwrap();
        assert!(!hourly.is_due(Some(5), HOUR));
        assert!(hourly.is_due(Some(5), HOUR + 5));
        assert!(
            !hourly.is_due(Some(HOUR), 0),
            "a new leader's clock is behind"
        );
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["24:00", "2:60", "0", "5ms", "0 2 * * *", ""] {
            assert!(schedule(text).is_err(), "{text}");
        }
    }
}
