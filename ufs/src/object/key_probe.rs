//! Evaluation of a short listing that shows what is at a key. The module is pure.

use super::{ObjectMeta, RawPage};
use crate::name::flag_of;

/// Names that a look-up lists.
// A listing of a few names costs a store as much as a listing of one.
pub(super) const NAMES: usize = 16;

/// The result of listing the first [`NAMES`] names that begin with a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyProbe {
    /// The object with exactly this key. `None` means that there is none.
    pub(super) object: Option<ObjectMeta>,
    /// True if there are keys below this one; `None` if the listing ended before them.
    pub(super) is_directory: Option<bool>,
    /// True if the listing has the flag of a directory at this key.
    pub(super) is_flagged: bool,
}

impl KeyProbe {
    /// Evaluates `page` for `key`. `below` is the key with a slash at its end.
    // Listings are in byte order. The key itself comes first, and a name after `below` shows that
    // all names before it were listed.
    pub(super) fn from_page(key: &str, below: &str, page: RawPage) -> Self {
        let is_directory = if page.prefixes.iter().any(|prefix| prefix == below) {
            Some(true)
        } else {
            let keys = page.objects.iter().map(|object| object.key.as_str());
            let mut names = keys.chain(page.prefixes.iter().map(String::as_str));
            let reaches = page.next.is_none() || names.any(|name| name > below);
            reaches.then_some(false)
        };
        let flag = flag_of(key);
        let is_flagged = page.objects.iter().any(|object| object.key == flag);
        let mut objects = page.objects.into_iter();
        Self {
            is_flagged,
            object: objects.find(|object| object.key == key),
            is_directory,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Returns the first `max` names that begin with `prefix`, of a store with these keys.
    fn page(keys: &BTreeSet<String>, prefix: &str, max: usize) -> RawPage {
        let mut names = BTreeSet::new();
        for rest in keys.iter().filter_map(|key| key.strip_prefix(prefix)) {
            names.insert(match rest.split_once('/') {
                Some((name, _)) => format!("{prefix}{name}/"),
                None => format!("{prefix}{rest}"),
            });
        }
        let mut raw = RawPage {
            next: (names.len() > max).then(String::new),
            ..RawPage::default()
        };
        for name in names.into_iter().take(max) {
            if name.ends_with('/') {
                raw.prefixes.push(name);
            } else {
                raw.objects.push(ObjectMeta {
                    key: name,
                    size: 1,
                    version: None,
                    mtime: None,
                });
            }
        }
        raw
    }

    proptest! {
        /// The result is always right. It leaves open whether there is a directory only if enough
        /// names sort between the key and its slash.
        #[test]
        fn a_probe_reports_only_facts(
            keys in proptest::collection::btree_set("[ab](-|b|/a|/b){0,3}", 0..12),
            key in "[ab](-|b|/a){0,2}",
            max in 1_usize..5,
        ) {
            let below = format!("{key}/");
            let probe = KeyProbe::from_page(&key, &below, page(&keys, &key, max));
            prop_assert_eq!(probe.object.is_some(), keys.contains(&key));
            if let Some(object) = probe.object {
                prop_assert_eq!(&object.key, &key);
            }
            let is_directory = keys.iter().any(|other| other.starts_with(&below));
            match probe.is_directory {
                Some(told) => prop_assert_eq!(told, is_directory),
                None => {
                    let between = keys.iter().filter(|other| {
                        **other == key || other.starts_with(&format!("{key}-"))
                    });
                    prop_assert!(between.count() >= max);
                }
            }
        }
    }
}
