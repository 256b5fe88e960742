//! Look-ups of paths: is there an object, a directory, or nothing?

use std::sync::atomic::Ordering;

use millpond_proto::ErrorKind;

use super::{HeadResult, ObjectMeta, ObjectTree, RawPage};
use crate::error::{UfsError, UfsOp};
use crate::metadata::NamePage;
use crate::name::is_rename_mark;
use crate::object::key_probe::{KeyProbe, NAMES};

/// The things that a look-up has found at a key.
#[derive(Debug)]
pub(super) struct FoundKey {
    pub(super) object: Option<ObjectMeta>,
    pub(super) is_directory: bool,
    /// True if the requests have shown that a rename to that directory may be unfinished.
    pub(super) is_flagged: bool,
}

impl ObjectTree {
    /// Returns the object at `key`, and `true` if there is a directory: a key begins with `below`,
    /// which is `key` with a slash.
    pub(super) async fn look_up(
        &self,
        key: &str,
        below: &str,
    ) -> Result<(Option<ObjectMeta>, bool), UfsError> {
        let found = self.find_key(key, below).await?;
        Ok((found.object, found.is_directory))
    }

    /// Asks the store what is at `key`. `below` is `key` with a slash.
    // Most look-ups take one request, since a listing of the names that begin with the key shows
    // all of that.
    pub(super) async fn find_key(&self, key: &str, below: &str) -> Result<FoundKey, UfsError> {
        if !self.needs_head.load(Ordering::Relaxed) {
            match self.first_names(key, NAMES).await {
                // Without an order, the first names do not show that the key is absent.
                Ok(page) if !page.objects.is_sorted_by_key(|object| &object.key) => {}
                Ok(page) => {
                    return self
                        .finish_probe(KeyProbe::from_page(key, below, page), key, below)
                        .await;
                }
                // Some stores accept only prefixes that end in a slash.
                Err(error) if error.kind() == ErrorKind::Invalid => {}
                Err(error)
                    if error.kind() == ErrorKind::Denied && !error.concerns_whole_store() =>
                {
                    let found = self.look_up_refused(key, below).await;
                    let (object, is_directory) = found.ok_or(error)?;
                    return Ok(FoundKey {
                        object,
                        is_directory,
                        is_flagged: false,
                    });
                }
                Err(error) => return Err(error),
            }
        }
        // These requests miss the flag. But in a sorted page, the mark of a rename follows the marker.
        let most = if self.backend.traits().prefers_head {
            1
        } else {
            2
        };
        let (head, page) = futures::join!(self.backend.head(key), self.any_names(below, most));
        // The error of the listing comes first: it has a document, while the response to a HEAD has
        // no body.
        let (page, head) = (page?, head?);
        self.needs_head.store(true, Ordering::Relaxed);
        Ok(FoundKey {
            is_directory: page.has_keys() || head == HeadResult::Directory,
            is_flagged: page.objects.iter().any(|it| is_rename_mark(&it.key)),
            object: match head {
                HeadResult::Object(object) => Some(object),
                HeadResult::Nothing | HeadResult::Directory => None,
            },
        })
    }

    /// Looks up `key`, whose name the credentials may not list. A policy may still allow `below`, or
    /// reading the object. Returns `None` unless that settles it: a refusal is no absence.
    async fn look_up_refused(&self, key: &str, below: &str) -> Option<(Option<ObjectMeta>, bool)> {
        let (head, page) = futures::join!(self.backend.head(key), self.any_names(below, 1));
        match (head, page) {
            (_, Ok(page)) if page.has_keys() => Some((None, true)),
            (Ok(HeadResult::Object(object)), _) => Some((Some(object), false)),
            (Ok(HeadResult::Nothing), Ok(_)) => Some((None, false)),
            // The policy gives this folder to its user, who has not yet put anything there.
            (Err(error), Ok(_)) if error.kind() == ErrorKind::Denied => Some((None, true)),
            _ => None,
        }
    }

    /// Requests what `probe` leaves open.
    async fn finish_probe(
        &self,
        probe: KeyProbe,
        key: &str,
        below: &str,
    ) -> Result<FoundKey, UfsError> {
        let is_directory = match probe.is_directory {
            Some(is_directory) => is_directory,
            None => self.first_names(below, 1).await?.has_keys(),
        };
        let object = match probe.object {
            Some(object) if object.version.is_none() && !is_directory => {
                match self.backend.head(key).await? {
                    HeadResult::Object(object) => Some(object),
                    HeadResult::Nothing | HeadResult::Directory => None,
                }
            }
            object => object,
        };
        Ok(FoundKey {
            object,
            is_directory,
            is_flagged: probe.is_flagged,
        })
    }

    /// Returns the names in the directory at `dir` that begin with `start`, or the first `most` of
    /// them.
    pub(super) async fn names(
        &self,
        dir: &str,
        start: &str,
        most: usize,
    ) -> Result<NamePage, UfsError> {
        let below = self.directory(dir)?;
        self.refuse_backslash(UfsOp::List, start)?;
        if !self.backend.traits().sorts_keys {
            let cause = "the store cannot search names";
            let uri = self.object_uri(dir);
            return Err(UfsError::new(
                ErrorKind::Unsupported,
                UfsOp::List,
                uri,
                cause,
            ));
        }
        let page = self.first_names(&format!("{below}{start}"), most).await?;
        let is_complete = page.next.is_none();
        let files = page.objects.into_iter().map(|object| object.key);
        let mut names: Vec<String> = files
            .chain(page.prefixes)
            .filter_map(|key| {
                let name = key.strip_prefix(&below)?;
                Some(name.strip_suffix('/').unwrap_or(name).to_owned())
            })
            // The marker of the directory itself has no name in it.
            .filter(|name| !name.is_empty())
            .collect();
        if !start.is_empty() && !self.backend.traits().pages_show_their_prefix {
            names.push(start.to_owned());
        }
        Ok(NamePage { names, is_complete })
    }

    /// Returns any `most` names in the directory `below`, or all if there are fewer.
    pub(super) async fn any_names(&self, below: &str, most: usize) -> Result<RawPage, UfsError> {
        match self.backend.any_names(below, most).await? {
            Some(page) => Ok(page),
            None => self.first_names(below, most).await,
        }
    }

    /// Returns the first `most` names that begin with `prefix`, or all if there are fewer.
    // A page may have fewer names than were asked for, even none, and still be followed by others.
    // Azure sends such pages where many blobs were removed
    // (https://github.com/Azure/azure-storage-net/issues/612).
    pub(super) async fn first_names(&self, prefix: &str, most: usize) -> Result<RawPage, UfsError> {
        let mut found = self.backend.page(prefix, None, most).await?;
        while found.names() < most as u64
            && let Some(token) = found.next.take()
        {
            found.append(self.backend.page(prefix, Some(token), most).await?);
        }
        Ok(found)
    }

    /// Reports whether the store itself keeps the directory with the key prefix `below`. Such a
    /// directory exists without any key.
    pub(super) async fn is_stored_directory(&self, below: &str) -> Result<bool, UfsError> {
        if !self.needs_head.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let key = below.strip_suffix('/').unwrap_or(below);
        Ok(self.backend.head(key).await? == HeadResult::Directory)
    }
}
