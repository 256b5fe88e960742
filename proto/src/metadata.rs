//! Lifetimes of cached attributes and listings, after which clients ask the store again.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::StoreKind;
use crate::credentials::{ANONYMOUS_READ_OPTION, NODES_ONLY_OPTION};
use crate::hedge::HEDGE_BUDGET_OPTION;
use crate::mount::MountTableError;
use crate::price::PRICE_OPTIONS;
use crate::profile::{
    CACHE_IDLE_OPTION, CACHE_QUOTA_OPTION, CACHE_TTL_OPTION, CACHE_WRITES_OPTION,
    COPY_ON_LINK_OPTION, PREFETCH_MODELS_OPTION, PROFILE_OPTION, Profile, SHARED_OPTION,
};
use crate::schedule::{LOAD_PATH_OPTION, LOAD_SCHEDULE_OPTION};

/// Mount option that selects a [`MetadataMode`].
pub const MODE_OPTION: &str = "metadata";

/// Mount option that sets how long cached attributes stay valid in mode `ttl`.
pub const TTL_OPTION: &str = "metadata_ttl";

/// Mount option that sets how long expired attributes and listings serve while the store is down.
pub const STALE_OPTION: &str = "stale_if_error";

crate::named_enum! {
    /// The rule by which cached attributes, names and listings of a mount expire.
    #[derive(Default, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum MetadataMode {
        /// Caches nothing: each `stat` and each `open` asks the store.
        Strict = "strict",
        /// Caches for a fixed time.
        #[default]
        Ttl = "ttl",
        /// Caches until a change is announced. For data that does not change.
        Immutable = "immutable",
    }
}

impl fmt::Display for MetadataMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for MetadataMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .find(|mode| mode.name() == text)
            .ok_or_else(|| format!("{text:?} is not strict, ttl or immutable"))
    }
}

/// The metadata options that a mount sets. The client's own defaults apply where a field is `None`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct MetadataOptions {
    /// The mode, if the mount sets one.
    pub mode: Option<MetadataMode>,
    /// The lifetime of attributes, if the mount sets one.
    pub ttl: Option<Duration>,
    /// The value of [`STALE_OPTION`], if the mount sets one.
    pub stale_if_error: Option<Duration>,
}

impl MetadataOptions {
    /// Reads the options. A TTL alone selects mode `ttl`. Without a mode or a TTL, a mount with
    /// [`Profile::Dataset`] gets mode `immutable`.
    ///
    /// # Errors
    /// [`MountTableError::BadOption`] for an invalid value, or for a TTL together with another mode.
    pub fn from_options(options: &BTreeMap<String, String>) -> Result<Self, MountTableError> {
        let bad = |option, why| MountTableError::BadOption { option, why };
        let mode = match options.get(MODE_OPTION) {
            Some(text) => Some(text.parse().map_err(|why| bad(MODE_OPTION, why))?),
            None => None,
        };
        let time = |option: &'static str| {
            let parse = |text: &String| {
                parse_duration(text).ok_or_else(|| {
                    bad(
                        option,
                        format!("{text:?} is not a time such as 500ms, 1s, 5m or 1h"),
                    )
                })
            };
            options.get(option).map(parse).transpose()
        };
        let (ttl, stale_if_error) = (time(TTL_OPTION)?, time(STALE_OPTION)?);
        let mode = match (mode, ttl) {
            (Some(mode @ (MetadataMode::Strict | MetadataMode::Immutable)), Some(_)) => {
                let why =
                    format!("it has no effect with {MODE_OPTION}={mode}; remove one of the two");
                return Err(bad(TTL_OPTION, why));
            }
            (None, Some(_)) => Some(MetadataMode::Ttl),
            (None, None) => match Profile::from_options(options)? {
                Profile::Dataset => Some(MetadataMode::Immutable),
                Profile::Default | Profile::Pin => None,
            },
            (mode, _) => mode,
        };
        Ok(Self {
            mode,
            ttl,
            stale_if_error,
        })
    }

    /// Returns the options with which the store at `uri` is opened: the
    /// [`driver_options`](Self::driver_options), and those of Millpond that its driver follows too.
    pub fn store_options(
        uri: &str,
        options: &BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let mut passed = Self::driver_options(options);
        if StoreKind::of(uri) == StoreKind::Hub {
            // It caches the commits of branches, and refuses to publish what a token can read.
            let followed = [MODE_OPTION, TTL_OPTION, STALE_OPTION, ANONYMOUS_READ_OPTION];
            let found = followed
                .iter()
                .filter_map(|key| options.get_key_value(*key));
            passed.extend(found.map(|(key, value)| (key.clone(), value.clone())));
        }
        if StoreKind::of(uri) == StoreKind::Volume {
            // Its database keeps links and modes, so the store below it need not.
            passed.remove(SHARED_OPTION);
        }
        passed
    }

    /// Returns `options` without those that Millpond itself interprets. The rest belongs to the driver of the store.
    pub fn driver_options(options: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        // Drivers refuse options that they do not know.
        let ours = [
            MODE_OPTION,
            TTL_OPTION,
            STALE_OPTION,
            PROFILE_OPTION,
            CACHE_TTL_OPTION,
            CACHE_IDLE_OPTION,
            LOAD_SCHEDULE_OPTION,
            LOAD_PATH_OPTION,
            CACHE_WRITES_OPTION,
            COPY_ON_LINK_OPTION,
            PREFETCH_MODELS_OPTION,
            CACHE_QUOTA_OPTION,
            HEDGE_BUDGET_OPTION,
            NODES_ONLY_OPTION,
            ANONYMOUS_READ_OPTION,
            crate::snapshot_mount::SNAPSHOT_OF_OPTION,
        ];
        options
            .iter()
            .filter(|(key, _)| {
                !ours.contains(&key.as_str()) && !PRICE_OPTIONS.contains(&key.as_str())
            })
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    /// Returns the rule for a mount with these options, taking from `default` what they do not set.
    pub fn or_default(&self, default: MetadataTrust) -> MetadataTrust {
        MetadataTrust {
            mode: self.mode.unwrap_or(default.mode),
            ttl: self.ttl.unwrap_or(default.ttl),
        }
    }
}

/// The lifetimes of answers of the store. All of them count from the moment when the store was asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
// The kernel, the client and a cache node all keep such answers. If each counted from when it received one, the
// lifetimes would add up, and nobody could say how old an answer is.
pub struct MetadataTrust {
    /// The rule by which cached metadata expires.
    pub mode: MetadataMode,
    /// Lifetime in mode `ttl`. Mode `immutable` uses half of it for paths that do not exist.
    pub ttl: Duration,
}

impl MetadataTrust {
    /// Returns how long the attributes of an existing path stay valid.
    pub const fn presence(&self) -> Duration {
        match self.mode {
            MetadataMode::Strict => Duration::ZERO,
            MetadataMode::Ttl => self.ttl,
            MetadataMode::Immutable => FOREVER,
        }
    }

    /// Returns how long a path that was looked up and not found counts as absent.
    pub fn absence(&self) -> Duration {
        match self.mode {
            MetadataMode::Strict => Duration::ZERO,
            MetadataMode::Ttl | MetadataMode::Immutable => self.ttl / 2,
        }
    }

    /// Returns how long a name counts as absent that a complete listing of its directory lacks.
    pub fn absence_from_listing(&self) -> Duration {
        match self.mode {
            MetadataMode::Immutable => FOREVER,
            MetadataMode::Strict | MetadataMode::Ttl => self.absence(),
        }
    }
}

/// Ten years: longer than any process runs, and short enough that adding it to a clock never overflows.
pub(crate) const FOREVER: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Parses a whole number with a unit (ms, s, m, h or d); `0` needs no unit.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let number: u64 = number.parse().ok()?;
    let ms = match unit.trim() {
        "" if number == 0 => 0,
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    let duration = Duration::from_millis(number.checked_mul(ms)?);
    (duration <= FOREVER).then_some(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pairs: &[(&str, &str)]) -> Result<MetadataOptions, MountTableError> {
        let pairs = pairs.iter().map(|(k, v)| ((*k).into(), (*v).into()));
        MetadataOptions::from_options(&pairs.collect())
    }

    const DEFAULT: MetadataTrust = MetadataTrust {
        mode: MetadataMode::Ttl,
        ttl: Duration::from_secs(1),
    };

    #[test]
    fn options_of_a_mount_replace_only_the_defaults_that_they_name() {
        assert_eq!(read(&[]).unwrap().or_default(DEFAULT), DEFAULT);
        let long = read(&[("metadata_ttl", "5m")]).unwrap().or_default(DEFAULT);
        assert_eq!(long.presence(), Duration::from_secs(300));
        assert_eq!(long.absence(), Duration::from_secs(150));
        let fixed = read(&[("metadata", "immutable")])
            .unwrap()
            .or_default(DEFAULT);
        assert_eq!(fixed.presence(), FOREVER);
        assert_eq!(fixed.absence(), Duration::from_millis(500));
        assert_eq!(fixed.absence_from_listing(), FOREVER);
        let strict = read(&[("metadata", "strict")]).unwrap().or_default(DEFAULT);
        assert_eq!(strict.presence(), Duration::ZERO);
        assert_eq!(strict.absence_from_listing(), Duration::ZERO);
        let dataset = read(&[("cache_profile", "dataset")])
            .unwrap()
            .or_default(DEFAULT);
        assert_eq!(dataset.presence(), FOREVER);
        let changing = [("cache_profile", "dataset"), ("metadata_ttl", "1s")];
        let changing = read(&changing).unwrap().or_default(DEFAULT);
        assert_eq!(changing.presence(), Duration::from_secs(1));
        // A TTL selects mode `ttl`, whatever the client's own default is.
        let default = MetadataTrust {
            mode: MetadataMode::Strict,
            ..DEFAULT
        };
        let short = read(&[("metadata_ttl", "10ms")])
            .unwrap()
            .or_default(default);
        assert_eq!(short.presence(), Duration::from_millis(10));
    }

    #[test]
    fn an_invalid_value_is_refused_with_a_valid_example() {
        let why = |pairs: &[(&str, &str)]| read(pairs).unwrap_err().to_string();
        assert!(why(&[("metadata", "never")]).contains("strict, ttl or immutable"));
        for wrong in ["soon", "1", "-1s", "1.5s", "", "99999999999d"] {
            assert!(why(&[("metadata_ttl", wrong)]).contains("500ms"), "{wrong}");
        }
        let both = why(&[("metadata", "strict"), ("metadata_ttl", "1s")]);
        assert!(both.contains("metadata=strict"), "{both}");
        assert_eq!(
            read(&[("metadata_ttl", "0")]).unwrap().ttl,
            Some(Duration::ZERO)
        );
    }

    #[test]
    fn the_driver_gets_only_its_own_options() {
        let options = [
            ("region", "x"),
            ("metadata", "ttl"),
            ("metadata_ttl", "1s"),
            ("cache_profile", "dataset"),
            ("cache_writes", "true"),
        ];
        let options = options.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let left: Vec<_> = MetadataOptions::driver_options(&options)
            .into_keys()
            .collect();
        assert_eq!(left, ["region"]);
    }
}
