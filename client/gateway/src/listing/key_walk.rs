//! The walk through the directories of a bucket, in the order of their keys.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{ClientError, FileSystem};
use millpond_proto::compiled_once;
use millpond_proto::path::join;

use super::key_filter::{DirectoryStep, KeyFilter};
use super::level::{Level, LevelEntry};
use super::{Bookmarks, ListQuery};
use crate::error::is_missing;
use crate::objects::facts::ObjectFacts;
use crate::objects::key_path::is_name;
use crate::objects::lookup;

/// Objects that are described at a time, where the store's listing does not do that.
const PARALLEL_DESCRIPTIONS: usize = 32;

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

/// A key that a walk has reached. A directory stands for a common prefix here.
pub(super) type WalkedKey = (String, LevelEntry);

/// A walk through a bucket. It enters only those directories whose keys the store has not listed with their parent.
pub(super) struct KeyWalk {
    fs: FileSystem,
    /// The directory that the bucket shows.
    root: String,
    filter: KeyFilter,
    /// The directories from the first one down to the present one.
    levels: Vec<Level>,
    /// The store's tokens from the walk that made the page before.
    resumed: Bookmarks,
    /// The last change of the namespace that the walk has taken into account.
    change: u64,
    /// A key that was found in advance.
    next: Option<WalkedKey>,
}

impl KeyWalk {
    /// Starts the walk for `query`, at the directory that contains all keys with its prefix.
    pub(super) fn start(fs: FileSystem, query: &ListQuery, resumed: Bookmarks) -> Self {
        let filter = KeyFilter::new(&query.prefix, query.delimiter.as_deref(), &query.after);
        let first = query.prefix.trim_end_matches(|c| c != '/');
        let has_keys = first.split_terminator('/').all(is_name)
            && !query.prefix.contains(|c: char| c.is_ascii_control())
            && filter.enter(first) != DirectoryStep::Skip;
        let level = has_keys
            .then(|| Level::new(&fs, &query.directory, first.to_owned(), &filter, &resumed));
        Self {
            change: fs.last_change(),
            fs,
            root: query.directory.clone(),
            filter,
            levels: level.into_iter().collect(),
            resumed,
            next: None,
        }
    }

    /// Reports whether a key that `query` selects is known to have changed since the last call, or the start.
    pub(super) fn is_outdated(&mut self, query: &ListQuery) -> bool {
        let since = std::mem::replace(&mut self.change, self.fs.last_change());
        self.fs.knows_change_since(since, |change| {
            let key = change
                .path
                .strip_prefix(self.root.trim_end_matches('/'))
                .and_then(|rest| rest.strip_prefix('/'));
            key.is_some_and(|key| key.starts_with(&query.prefix) && *key > *query.after)
        })
    }

    /// Returns the places at which another walk can go on.
    pub(super) fn bookmarks(&self) -> Bookmarks {
        self.levels.iter().filter_map(Level::bookmark).collect()
    }

    /// Returns the number of keys in memory.
    pub(super) fn len(&self) -> usize {
        self.levels.iter().map(Level::len).sum()
    }

    /// Returns the next key or common prefix; `None` at the end. The caller can use `wanted` keys.
    #[compiled_once]
    pub(super) async fn next(&mut self, wanted: usize) -> Result<Option<WalkedKey>, ClientError> {
        if let Some(found) = self.next.take() {
            return Ok(Some(found));
        }
        while let Some(level) = self.levels.last_mut() {
            let Some((mut key, entry)) = level.next(&self.fs, &self.filter, wanted).await? else {
                self.levels.pop();
                continue;
            };
            let group = match entry {
                LevelEntry::Object(_) if !self.filter.selects(&key) => continue,
                LevelEntry::Object(_) => self.filter.group(&key),
                LevelEntry::Directory => match self.filter.enter(&key) {
                    DirectoryStep::Skip => continue,
                    DirectoryStep::Group(end) => Some(end),
                    DirectoryStep::Enter => {
                        self.levels.push(Level::new(
                            &self.fs,
                            &self.root,
                            key,
                            &self.filter,
                            &self.resumed,
                        ));
                        continue;
                    }
                },
            };
            let Some(end) = group else {
                self.filter.pass_key(&key);
                return Ok(Some((key, entry)));
            };
            key.truncate(end);
            self.filter.pass_group(&key);
            return Ok(Some((key, LevelEntry::Directory)));
        }
        Ok(None)
    }

    /// Reports whether there is another key.
    pub(super) async fn has_more(&mut self, wanted: usize) -> Result<bool, ClientError> {
        self.next = self.next(wanted).await?;
        Ok(self.next.is_some())
    }

    /// Returns the items for `keys`, without the objects that are gone meanwhile.
    pub(super) async fn describe(
        &self,
        keys: Vec<WalkedKey>,
    ) -> Result<Vec<ListedItem>, ClientError> {
        let items = stream::iter(keys)
            .map(|key| self.item(key))
            .buffered(PARALLEL_DESCRIPTIONS);
        let items: Vec<_> = items.try_collect().await?;
        Ok(items.into_iter().flatten().collect())
    }

    async fn item(&self, (key, entry): WalkedKey) -> Result<Option<ListedItem>, ClientError> {
        let facts = match entry {
            LevelEntry::Directory => return Ok(Some(ListedItem::CommonPrefix(key))),
            LevelEntry::Object(Some(facts)) => *facts,
            LevelEntry::Object(None) => match Box::pin(self.facts_of(&key)).await {
                Err(error) if is_missing(&error) => return Ok(None),
                facts => facts?,
            },
        };
        Ok(Some(ListedItem::Object { key, facts }))
    }

    async fn facts_of(&self, key: &str) -> Result<ObjectFacts, ClientError> {
        let path = join(&self.root, key.trim_end_matches('/'));
        if key.ends_with('/') {
            return Ok(ObjectFacts::of_stored_marker(
                &lookup::describe_marker(&self.fs, &path).await?,
            ));
        }
        let (attr, info) = lookup::describe_file(&self.fs, &path).await?;
        Ok(ObjectFacts::of_file(&attr).with_info(&info))
    }
}
