//! Mount options that say how the cache nodes treat a mount's blocks.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;

use crate::metadata::parse_duration;
use crate::mount::MountTableError;

/// Mount option that selects a [`Profile`]. The plain name `profile` is taken: it selects a profile of S3 credentials.
pub const PROFILE_OPTION: &str = "cache_profile";

/// Mount option: the longest time for which nodes keep a block after they received it.
pub const CACHE_TTL_OPTION: &str = "cache_ttl";

/// Reads [`CACHE_TTL_OPTION`]; `None` if blocks do not expire.
///
/// # Errors
/// [`MountTableError::BadOption`] for an invalid time.
pub fn cache_ttl(options: &BTreeMap<String, String>) -> Result<Option<Duration>, MountTableError> {
    period(options, CACHE_TTL_OPTION)
}

/// Mount option: the time after which nodes evict a file that nobody has read.
pub const CACHE_IDLE_OPTION: &str = "cache_idle";

/// Reads [`CACHE_IDLE_OPTION`]; `None` if unread files stay.
///
/// # Errors
/// [`MountTableError::BadOption`] for an invalid time.
pub fn cache_idle(options: &BTreeMap<String, String>) -> Result<Option<Duration>, MountTableError> {
    period(options, CACHE_IDLE_OPTION)
}

/// Returns the value of `option`, a time above 0; `None` if it is not set.
fn period(
    options: &BTreeMap<String, String>,
    option: &'static str,
) -> Result<Option<Duration>, MountTableError> {
    let Some(text) = options.get(option) else {
        return Ok(None);
    };
    let ttl = parse_duration(text).filter(|ttl| !ttl.is_zero());
    ttl.map(Some).ok_or_else(|| MountTableError::BadOption {
        option,
        why: format!("{text:?} is not a time such as 90s, 5m, 1h or 7d"),
    })
}

/// Mount option: if true, clients send the blocks of files that they write to the cache nodes.
pub const CACHE_WRITES_OPTION: &str = "cache_writes";

/// Returns the value of [`CACHE_WRITES_OPTION`]; false if it is not set.
///
/// # Errors
/// [`MountTableError::BadOption`] for a value that is neither true nor false.
pub fn caches_writes(options: &BTreeMap<String, String>) -> Result<bool, MountTableError> {
    flag(options, CACHE_WRITES_OPTION)
}

/// Mount option that lets a link to a file that was just written store a copy of it.
pub const COPY_ON_LINK_OPTION: &str = "copy_on_link";

/// Returns the value of [`COPY_ON_LINK_OPTION`]; false if it is not set.
///
/// # Errors
/// [`MountTableError::BadOption`] for a value that is neither true nor false.
pub fn copies_on_link(options: &BTreeMap<String, String>) -> Result<bool, MountTableError> {
    flag(options, COPY_ON_LINK_OPTION)
}

/// Mount option for a working directory of several hosts: symbolic links and modes.
pub const SHARED_OPTION: &str = "shared";

/// Returns the value of [`SHARED_OPTION`]; false if it is not set.
///
/// # Errors
/// [`MountTableError::BadOption`] for a value that is neither true nor false.
pub fn is_shared(options: &BTreeMap<String, String>) -> Result<bool, MountTableError> {
    flag(options, SHARED_OPTION)
}

/// Reports whether the options forbid all changes of the store.
pub fn is_read_only(options: &BTreeMap<String, String>) -> bool {
    flag(options, "read_only").unwrap_or_default()
}

/// Mount option that lets clients fetch a whole model once its tensors are read.
pub const PREFETCH_MODELS_OPTION: &str = "prefetch_models";

/// Returns the value of [`PREFETCH_MODELS_OPTION`]; true if it is not set.
///
/// # Errors
/// [`MountTableError::BadOption`] for a value that is neither true nor false.
pub fn prefetches_models(options: &BTreeMap<String, String>) -> Result<bool, MountTableError> {
    Ok(!options.contains_key(PREFETCH_MODELS_OPTION) || flag(options, PREFETCH_MODELS_OPTION)?)
}

/// Mount option that lets the cluster load again what it has lost of a `load --pin`.
pub const CACHE_RESTORE_OPTION: &str = "cache_restore";

/// Returns the value of [`CACHE_RESTORE_OPTION`]; true if it is not set.
///
/// # Errors
/// [`MountTableError::BadOption`] for a value that is neither true nor false.
pub fn restores_pins(options: &BTreeMap<String, String>) -> Result<bool, MountTableError> {
    Ok(!options.contains_key(CACHE_RESTORE_OPTION) || flag(options, CACHE_RESTORE_OPTION)?)
}

/// Returns the value of the boolean `option`; false if it is not set.
pub(crate) fn flag(
    options: &BTreeMap<String, String>,
    option: &'static str,
) -> Result<bool, MountTableError> {
    match options.get(option).map(String::as_str) {
        None | Some("false" | "no" | "off" | "0") => Ok(false),
        Some("true" | "yes" | "on" | "1") => Ok(true),
        Some(text) => Err(MountTableError::BadOption {
            option,
            why: format!("{text:?} is not true or false"),
        }),
    }
}

/// Mount option: the most bytes that the mount's blocks may take in all cache nodes together.
pub const CACHE_QUOTA_OPTION: &str = "cache_quota";

/// Reads [`CACHE_QUOTA_OPTION`]; `None` if the mount has no limit.
///
/// # Errors
/// [`MountTableError::BadOption`] for an invalid size.
pub fn cache_quota(options: &BTreeMap<String, String>) -> Result<Option<u64>, MountTableError> {
    let Some(text) = options.get(CACHE_QUOTA_OPTION) else {
        return Ok(None);
    };
    let bytes = text.parse::<ByteSize>();
    let bytes = bytes.map_err(|_| MountTableError::BadOption {
        option: CACHE_QUOTA_OPTION,
        why: format!("{text:?} is not a number of bytes such as 500GiB or 2TB"),
    });
    Ok(Some(bytes?.0))
}

crate::named_enum! {
    /// The way in which a mount's data are used. It decides which blocks the cache nodes evict first.
    #[derive(Default)]
    pub enum Profile {
        /// Mixed use: blocks that are read again stay cached.
        #[default]
        Default = "default",
        /// A dataset that is read whole, many times, and does not change, as in training. If it does not fit, the nodes
        /// keep a fixed part of it. Its metadata is cached without a time limit unless the mount sets one.
        // Training reads each sample once per epoch. A cache that always admits the newest block evicts what is needed
        // next; one that holds any fixed part hits that part in every epoch.
        Dataset = "dataset",
        /// Data that must stay cached: blocks of other mounts never displace them. If they do not fit, the least recently
        /// used go.
        Pin = "pin",
    }
}

impl Profile {
    /// Reads [`PROFILE_OPTION`]; [`Profile::Default`] if it is not set.
    ///
    /// # Errors
    /// [`MountTableError::BadOption`] for an unknown name.
    pub fn from_options(options: &BTreeMap<String, String>) -> Result<Self, MountTableError> {
        let Some(text) = options.get(PROFILE_OPTION) else {
            return Ok(Self::Default);
        };
        text.parse().map_err(|why| MountTableError::BadOption {
            option: PROFILE_OPTION,
            why,
        })
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .find(|profile| profile.name() == text)
            .ok_or_else(|| format!("{text:?} is not default, dataset or pin"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the options of a mount that sets only `option`, or none if `value` is `None`.
    fn options(option: &str, value: Option<&str>) -> BTreeMap<String, String> {
        let pair = value.map(|value| (option.to_owned(), value.to_owned()));
        pair.into_iter().collect()
    }

    #[test]
    fn a_profile_is_selected_by_name() {
        let read = |value| Profile::from_options(&options(PROFILE_OPTION, value));
        assert_eq!(read(None).unwrap(), Profile::Default);
        assert_eq!(read(Some("default")).unwrap(), Profile::Default);
        assert_eq!(read(Some("dataset")).unwrap(), Profile::Dataset);
        assert_eq!(read(Some("pin")).unwrap(), Profile::Pin);
        let error = read(Some("training")).unwrap_err().to_string();
        assert!(error.contains("default, dataset or pin"), "{error}");
    }

    #[test]
    fn a_lifetime_is_a_positive_time_with_a_unit() {
        let read = |value| cache_ttl(&options(CACHE_TTL_OPTION, value));
        assert_eq!(read(None).unwrap(), None);
        assert_eq!(read(Some("2h")).unwrap(), Some(Duration::from_secs(7200)));
        for wrong in ["0", "1", "soon", "-1s"] {
            assert!(read(Some(wrong)).unwrap_err().to_string().contains("7d"));
        }
    }

    #[test]
    fn a_quota_is_a_number_of_bytes() {
        let read = |value| cache_quota(&options(CACHE_QUOTA_OPTION, value));
        assert_eq!(read(None).unwrap(), None);
        assert_eq!(read(Some("2GiB")).unwrap(), Some(2 << 30));
        assert_eq!(read(Some("0")).unwrap(), Some(0));
        let error = read(Some("half")).unwrap_err().to_string();
        assert!(error.contains("500GiB"), "{error}");
    }

    #[test]
    fn written_blocks_are_cached_only_if_the_mount_says_so() {
        let read = |value| caches_writes(&options(CACHE_WRITES_OPTION, value));
        assert!(!read(None).unwrap() && !read(Some("false")).unwrap());
        assert!(read(Some("true")).unwrap());
        let error = read(Some("always")).unwrap_err().to_string();
        assert!(error.contains("true or false"), "{error}");
    }
}
