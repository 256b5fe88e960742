//! Listings of the keys in a bucket, page by page, in the order of S3: that of their UTF-8 bytes.
//!
//! | module | holds |
//! |---|---|
//! | this one | one page, and the walks that wait for the request for their next page |
//! | `key_filter` | which keys a request selects, and which it combines to common prefixes; pure |
//! | `key_walk` | the walk through the directories of a bucket |

mod key_filter;
mod key_walk;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use millpond_client::{ClientError, DirEntry, FileSystem};
use millpond_ufs::shared_upload::UPLOADS_DIR;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use crate::objects::facts::ObjectFacts;
use key_walk::KeyWalk;
pub(crate) use key_walk::ListedItem;

/// Time after which a page ends early, with the keys that were found until then. Clients then ask for the next page.
// In a tree with few files in each directory, many directories have to be listed for one page, and clients wait for a
// response for a minute at most.
const LONGEST_PAGE: Duration = Duration::from_secs(10);

/// Time for which a walk waits for the request for its next page.
const PATIENCE: Duration = Duration::from_secs(60);

/// Most walks that wait at a time. The one that has waited longest makes room for another.
const MOST_WAITING: usize = 64;

/// The keys that a request asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListQuery {
    /// The directory that the bucket shows.
    pub(crate) directory: String,
    /// The text with which keys begin; may be empty.
    pub(crate) prefix: String,
    /// The text that ends common prefixes. `None` lists all keys.
    pub(crate) delimiter: Option<String>,
    /// The key or common prefix after which the page begins; empty for the first page.
    pub(crate) after: String,
}

/// A page of a listing.
#[derive(Debug)]
pub(crate) struct KeyPage {
    /// Keys and common prefixes, in order.
    pub(crate) items: Vec<ListedItem>,
    /// True if a further page may have more.
    pub(crate) is_truncated: bool,
}

/// Lists keys. Clones share the walks that wait.
// Clients get a page per request. For a directory that is too large for the client library's cache, each page would
// otherwise cost a listing of the whole directory.
#[derive(Clone)]
pub(crate) struct KeyListings {
    fs: FileSystem,
    waiting: Arc<Mutex<VecDeque<WaitingWalk>>>,
    expiries: TaskTracker,
}

/// A walk that stopped at the end of a page.
struct WaitingWalk {
    /// The request that continues it.
    next: ListQuery,
    walk: KeyWalk,
    until: Instant,
}

impl KeyListings {
    /// Returns listings of directories in `fs`.
    pub(crate) fn new(fs: FileSystem) -> Self {
        Self {
            fs,
            waiting: Arc::default(),
            expiries: TaskTracker::new(),
        }
    }

    /// Returns the first `most` keys and common prefixes that `query` selects, or fewer if that takes long.
    ///
    /// # Errors
    /// If a directory cannot be listed.
    pub(crate) async fn page(
        &self,
        mut query: ListQuery,
        most: usize,
    ) -> Result<KeyPage, ClientError> {
        if most == 0 {
            return Ok(KeyPage {
                items: Vec::new(),
                is_truncated: false,
            });
        }
        let mut walk = match self.resume(&query) {
            Some(walk) => walk,
            None => KeyWalk::start(self.fs.clone(), &query).await?,
        };
        let end = Instant::now() + LONGEST_PAGE;
        let mut items = Vec::new();
        while items.len() < most && (items.is_empty() || Instant::now() < end) {
            match walk.next().await? {
                Some(item) => items.push(item),
                None => {
                    return Ok(KeyPage {
                        items,
                        is_truncated: false,
                    });
                }
            }
        }
        let is_full = items.len() == most;
        let is_truncated = !is_full || walk.has_more().await?;
        if let (true, Some(last)) = (is_truncated, items.last()) {
            last.text().clone_into(&mut query.after);
            self.keep(query, walk);
        }
        Ok(KeyPage {
            items,
            is_truncated,
        })
    }

    /// Returns the walk that waits for `query`, if there is one.
    fn resume(&self, query: &ListQuery) -> Option<KeyWalk> {
        if query.after.is_empty() {
            return None;
        }
        let mut waiting = self.waiting.lock();
        let at = waiting.iter().position(|walk| walk.next == *query)?;
        waiting.remove(at).map(|waiting| waiting.walk)
    }

    /// Keeps `walk` for the request `next`, until [`PATIENCE`] is over.
    fn keep(&self, next: ListQuery, walk: KeyWalk) {
        let until = Instant::now() + PATIENCE;
        let oldest = {
            let mut waiting = self.waiting.lock();
            waiting.push_back(WaitingWalk { next, walk, until });
            match waiting.len() > MOST_WAITING {
                true => waiting.pop_front(),
                false => None,
            }
        };
        // Outside of the lock, because a walk may hold a million names.
        drop(oldest);
        self.expiries
            .spawn(remove_expired(Arc::downgrade(&self.waiting)));
    }
}

/// Removes the walks that have waited for too long, when the latest one at present has.
async fn remove_expired(waiting: Weak<Mutex<VecDeque<WaitingWalk>>>) {
    sleep(PATIENCE).await;
    let Some(waiting) = waiting.upgrade() else {
        return;
    };
    let now = Instant::now();
    let expired: Vec<_> = {
        let mut waiting = waiting.lock();
        let count = waiting.iter().take_while(|walk| walk.until <= now).count();
        waiting.drain(..count).collect()
    };
    drop(expired);
}

/// Reports whether listings show `entry`: files, and directories because of the
/// keys in them. Links, pipes and devices are no objects.
pub(crate) fn is_listed(entry: &DirEntry) -> bool {
    entry.attr.is_file() || (entry.attr.is_dir() && &*entry.name != UPLOADS_DIR)
}

impl fmt::Debug for KeyListings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyListings")
            .field("waiting", &self.waiting.lock().len())
            .finish_non_exhaustive()
    }
}

impl ListQuery {
    /// Returns the query for the entries of `directory`, or with `recursive` for all keys below it.
    pub(crate) fn of_directory(directory: String, recursive: bool) -> Self {
        Self {
            directory,
            prefix: String::new(),
            delimiter: (!recursive).then(|| "/".to_owned()),
            after: String::new(),
        }
    }
}

impl ListedItem {
    /// Returns the path below the listed directory, and the facts about the file; `None` for a directory.
    pub(crate) fn as_entry(&self) -> (&str, Option<&ObjectFacts>) {
        match self {
            Self::Object { key, facts } if !key.ends_with('/') => (key, Some(facts)),
            _ => (self.text().trim_end_matches('/'), None),
        }
    }
}
