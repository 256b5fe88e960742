//! One path at the client that serves it, with the rules that Python's functions for files have: symbolic links are
//! followed, and missing parents are created.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use futures::future::BoxFuture;
use millpond_client::{Attr, Attributes, ClientError, EntryKind, FileSystem};
use millpond_proto::change::parent;
use millpond_proto::{ErrorKind, Refusal};
use pyo3::prelude::*;

use crate::error::{AtUrl as _, Failure};
use crate::process::Process;
use crate::settings::Settings;
use crate::url::{self, Url};

/// Most symbolic links that are followed for one path, as in Linux.
const MAX_LINKS: usize = 40;

/// A URL, with the client that serves it.
#[derive(Debug, Clone)]
pub(crate) struct Location {
    pub(crate) client: FileSystem,
    /// The path in the client's namespace.
    pub(crate) path: String,
    /// The URL as the caller wrote it, for errors.
    pub(crate) url: String,
    /// True if `path` is the target of a symbolic link, and not the path that the URL names.
    is_followed: bool,
}

/// The attributes of a file or directory.
#[pyclass(frozen, get_all, module = "millpond._native")]
#[derive(Debug)]
pub(crate) struct Entry {
    /// Relative to the listed directory; empty for the path itself.
    pub(crate) name: String,
    is_dir: bool,
    is_file: bool,
    size: u64,
    /// The permission bits, if the store has any.
    mode: Option<u32>,
    /// Time of the last change in nanoseconds since the Unix epoch, if the store has one.
    mtime_ns: Option<u128>,
    /// Changes whenever the content of a file does.
    version: Option<String>,
}

impl Entry {
    pub(crate) fn new(name: String, attr: &Attr) -> Self {
        let mtime = attr
            .mtime
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Self {
            name,
            is_dir: attr.is_dir(),
            is_file: attr.is_file(),
            size: attr.size,
            mode: attr.mode,
            mtime_ns: mtime.map(|since| since.as_nanos()),
            version: attr.file_id.map(|id| id.to_string()),
        }
    }
}

impl Location {
    /// Finds the client for `url`, and connects it if this is its first use.
    pub(crate) async fn of(
        process: &Process,
        settings: &Arc<Settings>,
        url: String,
    ) -> Result<Self, Failure> {
        let resolved = process.connections.resolve(settings, Url::parse(&url)?);
        let resolved = resolved.await;
        let (client, path) = resolved.map_err(|error| Failure::of_connection(&error, &url))?;
        if url::names_directory(&url) && client.stat(&path).await.is_ok_and(|attr| attr.is_file()) {
            return Err(Failure::of_errno(libc::ENOTDIR, &url));
        }
        Ok(Self {
            client,
            path,
            url,
            is_followed: false,
        })
    }

    /// Returns the location of `name` in this directory.
    pub(crate) fn child(&self, name: &str) -> Self {
        Self {
            client: self.client.clone(),
            path: url::join(&self.path, name),
            url: format!("{}/{name}", self.url.strip_suffix('/').unwrap_or(&self.url)),
            is_followed: self.is_followed,
        }
    }

    /// Returns the path if a symbolic link has led to it.
    pub(crate) fn link_target(&self) -> Option<&str> {
        self.is_followed.then_some(&self.path)
    }

    /// Returns the attributes of the path, and moves it to the target if it leads through symbolic links.
    pub(crate) async fn follow(&mut self) -> Result<Attr, Failure> {
        for _ in 0..MAX_LINKS {
            let link_end = match self.client.stat(&self.path).await {
                Ok(attr) if attr.kind != EntryKind::Symlink => return Ok(attr),
                Ok(_) => self.path.len(),
                Err(error) => match self.linked_ancestor(&error).await {
                    Some(end) => end,
                    None => return Err(error).at(&self.url),
                },
            };
            let (link, rest) = self.path.split_at(link_end);
            let target = self.client.read_link(link).await.at(&self.url)?;
            if target.starts_with('/') {
                let why = format!(
                    "{link} is a link to the absolute path {target}, which only a mount can follow"
                );
                return Err(Failure::new(libc::ENOENT, why, &self.url));
            }
            self.path = url::join(&url::join(parent(link).unwrap_or("/"), &target), rest);
            self.is_followed = true;
        }
        Err(Failure::of_errno(libc::ELOOP, &self.url))
    }

    /// Follows symbolic links to the place of a new file, and refuses that of a directory. An object store would
    /// take a key beside the directory, which would hide the file.
    pub(crate) async fn follow_to_write(&mut self) -> Result<(), Failure> {
        let is_dir = match self.follow().await {
            Ok(attr) => attr.is_dir(),
            Err(failure) if failure.errno == libc::ENOENT => url::names_directory(&self.url),
            Err(failure) => return Err(failure),
        };
        match is_dir {
            true => Err(Failure::of_errno(libc::EISDIR, &self.url)),
            false => Ok(()),
        }
    }

    /// Returns the length of the first part of the path that is a symbolic link, if that may be the cause of `error`.
    async fn linked_ancestor(&self, error: &ClientError) -> Option<usize> {
        // Only in local directories and volumes, where a look-up costs no request to a store.
        let abilities = self.client.abilities(&self.path).await.ok()?;
        if !(abilities.local_files || abilities.hard_links) || error.kind().is_transient() {
            return None;
        }
        for (end, _) in self.path.match_indices('/').skip(1) {
            if self.client.stat(&self.path[..end]).await.ok()?.kind == EntryKind::Symlink {
                return Some(end);
            }
        }
        None
    }

    /// Runs `create`, which makes a file at this path, whether or not its directory exists.
    pub(crate) async fn with_parents<'a, T>(
        &self,
        create: impl Fn() -> BoxFuture<'a, Result<T, ClientError>>,
    ) -> Result<T, Failure> {
        let dir = parent(&self.path).unwrap_or("/");
        let missing = self.missing_directories(dir).await?;
        match (create().await, missing.last()) {
            // In an object store the directories have appeared with the file, but caches still know them as absent.
            (Ok(created), Some(highest)) => {
                self.client.refresh(highest, true).await.at(&self.url)?;
                Ok(created)
            }
            (Err(error), _) if error.kind() == ErrorKind::NotFound => {
                self.make_directories(dir).await?;
                create().await.at(&self.url)
            }
            (created, _) => created.at(&self.url),
        }
    }

    /// Creates the directory `path` and those above it, as far as they are missing.
    pub(crate) async fn make_directories(&self, path: &str) -> Result<(), Failure> {
        for dir in self.missing_directories(path).await?.into_iter().rev() {
            match self.client.mkdir(dir, &Attributes::default()).await {
                // Another caller was faster.
                Err(error) if error.refusal() == Some(Refusal::Exists) => {}
                made => drop(made.at(&self.url)?),
            }
        }
        Ok(())
    }

    /// Returns `path` and the directories above it, upwards, as far as they do not exist.
    async fn missing_directories<'p>(&self, path: &'p str) -> Result<Vec<&'p str>, Failure> {
        let mut missing = Vec::new();
        for dir in std::iter::successors(Some(path), |dir| parent(dir)) {
            match self.client.look_up(dir).await.at(&self.url)?.attr {
                // An object store would take a key below the file, and the new directory would hide that file.
                Some(attr) if attr.is_file() => {
                    return Err(Failure::of_errno(libc::ENOTDIR, &self.url));
                }
                Some(_) => break,
                None => missing.push(dir),
            }
        }
        Ok(missing)
    }
}
