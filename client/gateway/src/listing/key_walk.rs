//! The walk through the directories of a bucket, in the order of their keys.

use std::cmp::Ordering;
use std::sync::Arc;
use std::vec;

use futures::TryStreamExt as _;
use millpond_client::{ClientError, DirEntry, FileSystem};
use millpond_proto::ErrorKind;

use super::key_filter::{DirectoryStep, KeyFilter};
use super::{ListQuery, is_listed};
use crate::objects::facts::ObjectFacts;
use crate::objects::key_path::{is_name, join};

/// An item of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ListedItem {
    /// An object.
    Object {
        /// Its key.
        key: String,
        /// Its size, ETag and time.
        facts: ObjectFacts,
    },
    /// The text with which several keys begin, up to the delimiter.
    CommonPrefix(String),
}

impl ListedItem {
    /// Returns the key or common prefix.
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Object { key, .. } => key,
            Self::CommonPrefix(prefix) => prefix,
        }
    }
}

/// A walk through a bucket. Directories are listed when it reaches them, and shown as they are then.
pub(super) struct KeyWalk {
    fs: FileSystem,
    /// The directory that the bucket shows.
    root: String,
    filter: KeyFilter,
    /// The directories from the first one down to the present one.
    levels: Vec<WalkLevel>,
    /// An item that was found in advance.
    next: Option<ListedItem>,
}

/// The entries of a directory that the walk has not reached yet.
struct WalkLevel {
    /// The text with which the keys in the directory begin: empty, or with `/` at its end.
    keys: String,
    entries: vec::IntoIter<WalkEntry>,
}

/// A name in a directory. Without the other attributes, since a directory may have millions of names.
struct WalkEntry {
    name: Arc<str>,
    /// `None` for a directory.
    object: Option<ObjectFacts>,
}

impl KeyWalk {
    /// Starts the walk for `query`, at the directory that contains all keys with its prefix.
    pub(super) async fn start(fs: FileSystem, query: &ListQuery) -> Result<Self, ClientError> {
        let mut walk = Self {
            fs,
            root: query.directory.clone(),
            filter: KeyFilter::new(&query.prefix, query.delimiter.as_deref(), &query.after),
            levels: Vec::new(),
            next: None,
        };
        let first = match query.prefix.rfind('/') {
            Some(slash) => &query.prefix[..=slash],
            None => "",
        };
        let names = first.strip_suffix('/');
        // Otherwise no path has such a key.
        if names.is_none_or(|names| names.split('/').all(is_name)) {
            walk.next = walk.enter(first.to_owned()).await?;
        }
        Ok(walk)
    }

    /// Returns the next item; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<ListedItem>, ClientError> {
        if let Some(found) = self.next.take() {
            return Ok(Some(found));
        }
        while let Some(level) = self.levels.last_mut() {
            let Some(entry) = level.entries.next() else {
                self.levels.pop();
                continue;
            };
            let mut key = format!("{}{}", level.keys, entry.name);
            if let Some(facts) = entry.object {
                if self.filter.selects(&key) {
                    return Ok(Some(self.item(key, facts)));
                }
                continue;
            }
            key.push('/');
            match self.filter.enter(&key) {
                DirectoryStep::Skip => {}
                DirectoryStep::Group(end) => {
                    key.truncate(end);
                    self.filter.pass_group(&key);
                    return Ok(Some(ListedItem::CommonPrefix(key)));
                }
                DirectoryStep::Enter => {
                    if let Some(marker) = self.enter(key).await? {
                        return Ok(Some(marker));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Reports whether there is another item.
    pub(super) async fn has_more(&mut self) -> Result<bool, ClientError> {
        self.next = self.next().await?;
        Ok(self.next.is_some())
    }

    /// Returns the object `key`, or the common prefix that it belongs to.
    fn item(&mut self, mut key: String, facts: ObjectFacts) -> ListedItem {
        match self.filter.group(&key) {
            Some(end) => {
                key.truncate(end);
                self.filter.pass_group(&key);
                ListedItem::CommonPrefix(key)
            }
            None => ListedItem::Object { key, facts },
        }
    }

    /// Lists the directory whose keys begin with `keys`, and continues there. An empty directory has one key, `keys`
    /// itself, which is returned if it is selected.
    async fn enter(&mut self, keys: String) -> Result<Option<ListedItem>, ClientError> {
        let path = join(&self.root, keys.trim_end_matches('/'));
        let mut pages = self.fs.pages(&path);
        let (mut entries, mut is_empty) = (Vec::new(), true);
        let mut key = keys.clone();
        loop {
            let page = match pages.try_next().await {
                Ok(Some(page)) => page,
                Ok(None) => break,
                // It does not exist, or was removed since its parent was listed.
                Err(error) if !keys.is_empty() && is_missing(&error) => return Ok(None),
                Err(error) => return Err(error),
            };
            for entry in page.entries().iter().filter(|entry| is_listed(entry)) {
                is_empty = false;
                key.truncate(keys.len());
                key.push_str(&entry.name);
                if entry.attr.is_dir() {
                    key.push('/');
                }
                if self.may_select(&key, entry) {
                    entries.push(WalkEntry::from(entry));
                }
            }
        }
        if is_empty {
            let is_selected = !keys.is_empty() && self.filter.selects(&keys);
            return Ok(is_selected.then(|| self.item(keys, ObjectFacts::of_marker())));
        }
        // Fast, because stores list their names nearly in this order, and the sort makes use of that.
        entries.sort_by(WalkEntry::order);
        self.levels.push(WalkLevel {
            keys,
            entries: entries.into_iter(),
        });
        Ok(None)
    }

    /// Reports whether the walk has to remember `entry`, whose key or keys begin with `key`.
    fn may_select(&self, key: &str, entry: &DirEntry) -> bool {
        match entry.attr.is_dir() {
            true => self.filter.enter(key) != DirectoryStep::Skip,
            false => self.filter.selects(key),
        }
    }
}

impl WalkEntry {
    /// Compares two entries of a directory by their keys, in which the name of a directory ends in `/`.
    fn order(&self, other: &Self) -> Ordering {
        let (a, b) = (self.name.as_bytes(), other.name.as_bytes());
        let common = a.len().min(b.len());
        let next = |name: &[u8], entry: &Self| match name.get(common) {
            Some(byte) => Some(*byte),
            None => entry.object.is_none().then_some(b'/'),
        };
        let prefixes = a[..common].cmp(&b[..common]);
        prefixes.then_with(|| next(a, self).cmp(&next(b, other)))
    }
}

impl From<&DirEntry> for WalkEntry {
    fn from(entry: &DirEntry) -> Self {
        Self {
            name: Arc::clone(&entry.name),
            object: (!entry.attr.is_dir()).then(|| ObjectFacts::of_file(&entry.attr)),
        }
    }
}

/// Reports whether a listing failed because there is no directory.
fn is_missing(error: &ClientError) -> bool {
    error.kind() == ErrorKind::NotFound || matches!(error, ClientError::NotADirectory { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_sorted_as_if_their_names_ended_in_a_slash() {
        let entry = |name: &str| WalkEntry {
            name: name.trim_end_matches('/').into(),
            object: (!name.ends_with('/')).then(ObjectFacts::of_marker),
        };
        let mut entries = ["b", "a0", "a/", "a-b", "a.txt", "A", "ab/"].map(entry);
        entries.sort_by(WalkEntry::order);
        let names = entries.map(|entry| entry.name.to_string());
        assert_eq!(names, ["A", "a-b", "a.txt", "a", "a0", "ab", "b"]);
    }
}
