//! The Hugging Face Hub as a read-only file tree.
//!
//! | path below `hf://` | is |
//! |---|---|
//! | `OWNER/NAME`, or the same below `datasets`, `spaces` or `kernels` | the branch `main` of a repository |
//! | `OWNER/NAME@REVISION` | a branch, tag or commit; a slash in it is written `%2F` |
//! | `OWNER/NAME@REVISION:info` | the hub's description of that revision, in JSON |
//! | `-/NAME` | a repository under its old name without an owner |
//!
//! The directories above the repositories cannot be listed. A file's version names its hash and the
//! commit in which it was found, so every process reads the same bytes while a branch moves. Its
//! id leaves the commit out, so revisions share blocks.
//!
//! | module | holds |
//! |---|---|
//! | `place`, `mount` | the meaning of paths: for this driver, and for pins and jobs |
//! | `client`, `remembered` | requests to the hub; answers that are used again |
//! | `description`, `tree`, `content` | the commit of a revision; its files; their hashes |
//! | `record`, `shared` | trees and descriptions as files, which a cluster fetches once |
//! | `access` | the requests that a gateway makes for its users |

mod access;
mod client;
mod content;
mod description;
mod mount;
mod place;
mod record;
mod remembered;
mod shared;
mod tree;

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use millpond_proto::path::join;
use millpond_proto::{ErrorKind, FileVersion};

pub use self::access::{HubAccess, PassedAnswer, PassedRequest, admits_by_hub};
pub use self::client::{HubRefusal, next_page, outwait_pauses, pause_named_in};
pub use self::content::{ContentHasher, HubVersion};
pub(crate) use self::mount::file_id;
pub use self::mount::{HubMount, RevisionPath};
pub(crate) use self::place::HubPlace;
pub use self::place::{HubRevision, is_repository_kind};
pub use self::shared::CachedFiles;
pub(crate) use self::shared::SharedRecords;

use self::client::HubClient;
use self::description::{Description, Descriptions};
use self::record::{HeadVersion, Record, RecordFile, Subject};
use self::tree::CommitTrees;
use crate::environment::Environment;
use crate::error::{UfsError, UfsOp, if_found};
use crate::layer::RequestLimiter;
use crate::metadata::Metadata;
use crate::name::check_form;
use crate::options::OptionSet;
use crate::ufs::{ByteStream, EntryStream, PathErrors, Ufs};
use crate::uri::UfsUri;

/// The URI of the whole hub, with which those of its parts begin.
pub const HUB_URI: &str = "hf://";

/// A path of each mount that exists if the hub accepts the mount's token. Looking it up asks the hub.
const LOGIN: &str = ".git/login";

/// The hub, or a part of it, as a store. Clones share what they know.
#[derive(Debug, Clone)]
pub(crate) struct HubUfs {
    uri: String,
    root: String,
    client: Arc<HubClient>,
    descriptions: Descriptions,
    trees: CommitTrees,
}

/// Tries the hub and the token of `ufs`, if that is a mount above the repositories, where a listing
/// asks the hub nothing. Returns whether the mount has a token; `None` for other stores.
///
/// # Errors
/// The hub does not answer, or refuses the token.
pub async fn try_login(ufs: &dyn Ufs) -> Result<Option<bool>, UfsError> {
    match HubMount::of(ufs.uri()).is_some_and(|hub| hub.is_above_repositories("")) {
        true => Ok(Some(if_found(ufs.stat(LOGIN).await)?.is_some())),
        false => Ok(None),
    }
}

impl HubUfs {
    /// Creates the driver for the part of the hub that `uri` names.
    pub(crate) fn open(
        uri: &UfsUri,
        options: &OptionSet<'_>,
        environment: &Environment,
        limiter: &Arc<RequestLimiter>,
    ) -> Result<Self, UfsError> {
        let client = HubClient::new(options, environment, Arc::clone(limiter))?;
        let is_above = HubPlace::parse(uri.root()) == Some(HubPlace::Above);
        if is_above && client.token().is_some() && options.flag("anonymous_read", false)? {
            return Err(options.invalid(
                "anonymous_read",
                "it would give everybody all that the token can read; use hub_rights=true",
            ));
        }
        options.flag(access::HUB_RIGHTS, false)?;
        Ok(Self {
            uri: uri.to_string(),
            root: uri.root().to_owned(),
            client: Arc::new(client),
            descriptions: Descriptions::new(options)?,
            trees: CommitTrees::new(),
        })
    }

    fn missing(&self, op: UfsOp, path: &str) -> UfsError {
        self.error(ErrorKind::NotFound, op, path, "there is no such file")
    }

    fn place(&self, op: UfsOp, path: &str) -> Result<HubPlace, UfsError> {
        check_form(op, path, || self.object_uri(path))?;
        HubPlace::parse(&join(&self.root, path)).ok_or_else(|| self.missing(op, path))
    }

    async fn describe(
        &self,
        op: UfsOp,
        revision: &HubRevision,
    ) -> Result<Arc<Description>, UfsError> {
        self.descriptions.get(&self.client, op, revision).await
    }

    /// Returns the commit that `revision` stands for.
    async fn commit(&self, op: UfsOp, revision: HubRevision) -> Result<HubRevision, UfsError> {
        match revision.is_commit() {
            true => Ok(revision),
            false => Ok(revision.at(self.describe(op, &revision).await?.commit())),
        }
    }

    /// Returns the description of `revision`, or else of its commit, which a reader knows as `wanted`.
    async fn description_in(
        &self,
        revision: &HubRevision,
        wanted: &HubVersion,
    ) -> Result<Arc<Description>, UfsError> {
        let present = self.describe(UfsOp::Read, revision).await?;
        match present.commit() == wanted.commit {
            true => Ok(present),
            false => {
                self.describe(UfsOp::Read, &revision.at(&wanted.commit))
                    .await
            }
        }
    }

    /// Returns the record about `subject` of `commit`.
    async fn record(
        &self,
        op: UfsOp,
        commit: &HubRevision,
        subject: Subject,
    ) -> Result<Record, UfsError> {
        let client = &self.client;
        Ok(match (subject, op) {
            (Subject::Tree, _) => self.trees.get(client, op, commit).await?.record.clone(),
            // This process may hold the lock of its own copy, while it waits for this very read.
            (_, UfsOp::Read) => Description::fetch(client, op, commit).await?.json.clone(),
            _ => self.describe(op, commit).await?.json.clone(),
        })
    }

    /// Returns the attributes and the content of `file` of `commit`; `None` if it needs no such file.
    async fn record_file(
        &self,
        op: UfsOp,
        commit: &HubRevision,
        file: RecordFile,
    ) -> Result<Option<(Metadata, Bytes)>, UfsError> {
        let version = self.client.head_version(commit, file.subject);
        let record = self.record(op, commit, file.subject).await?;
        Ok(match file.is_rest {
            true => record.rest(&version),
            false => Some((version.metadata(), record.head())),
        })
    }
}

#[async_trait]
impl Ufs for HubUfs {
    fn uri(&self) -> &str {
        &self.uri
    }

    fn object_uri(&self, path: &str) -> String {
        self.client.uri_of(&join(&self.root, path))
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        let op = UfsOp::Stat;
        if path == LOGIN {
            let login = self.client.log_in().await?.then(Metadata::directory);
            return login.ok_or_else(|| self.missing(op, path));
        }
        match self.place(op, path)? {
            HubPlace::Above => Ok(Metadata::directory()),
            HubPlace::Info(revision) => Ok(self.describe(op, &revision).await?.metadata()),
            HubPlace::Record(revision, file) => {
                let commit = self.commit(op, revision).await?;
                if !file.is_rest {
                    return Ok(self.client.head_version(&commit, file.subject).metadata());
                }
                let rest = self.record_file(op, &commit, file).await?;
                Ok(rest.ok_or_else(|| self.missing(op, path))?.0)
            }
            HubPlace::Tree(revision, below) => {
                let commit = self.commit(op, revision).await?;
                let tree = self.trees.get(&self.client, op, &commit).await?;
                tree.stat(&below).ok_or_else(|| self.missing(op, path))
            }
        }
    }

    fn list(&self, dir: &str) -> EntryStream {
        let (hub, dir, op) = (self.clone(), dir.to_owned(), UfsOp::List);
        let entries = async move {
            match hub.place(op, &dir)? {
                HubPlace::Above => {
                    let cause = "repositories cannot be listed; open one as OWNER/NAME";
                    Err(hub.error(ErrorKind::Unsupported, op, &dir, cause))
                }
                HubPlace::Info(_) | HubPlace::Record(..) => Err(hub.missing(op, &dir)),
                HubPlace::Tree(revision, below) => {
                    let commit = hub.commit(op, revision).await?;
                    let tree = hub.trees.get(&hub.client, op, &commit).await?;
                    tree.list(&below).ok_or_else(|| hub.missing(op, &dir))
                }
            }
        };
        let pages = entries.map(|entries| match entries {
            Ok(entries) => entries.chunks(1000).map(|page| Ok(page.to_vec())).collect(),
            Err(error) => vec![Err(error)],
        });
        pages.map(futures::stream::iter).flatten_stream().boxed()
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        if range.is_empty() {
            return Ok(futures::stream::empty().boxed());
        }
        let op = UfsOp::Read;
        let stale = || self.error(ErrorKind::Stale, op, path, "it has no such version");
        let wanted = || HubVersion::parse(version).ok_or_else(stale);
        // The hash decides under which id the bytes are cached, so the commit has to have it.
        let size_of = |found: Metadata| {
            if found.version.as_ref() != Some(version) {
                return Err(stale());
            }
            let cause = "the range is beyond its end";
            match range.end <= found.size {
                true => Ok(found.size),
                false => Err(self.error(ErrorKind::Invalid, op, path, cause)),
            }
        };
        let send = |found: Metadata, content: &Bytes| {
            size_of(found)?;
            let bytes = content.slice(range.start as usize..range.end as usize);
            Ok(futures::stream::iter([Ok(bytes)]).boxed())
        };
        match self.place(op, path)? {
            HubPlace::Above => Err(self.missing(op, path)),
            HubPlace::Info(revision) => {
                let description = self.description_in(&revision, &wanted()?).await?;
                send(description.metadata(), &description.json.bytes)
            }
            HubPlace::Record(revision, file) => {
                let commit = revision.at(HeadVersion::commit_in(version).ok_or_else(stale)?);
                let found = self.record_file(op, &commit, file).await?;
                let (found, content) = found.ok_or_else(stale)?;
                send(found, &content)
            }
            HubPlace::Tree(revision, below) => {
                let wanted = wanted()?;
                let commit = revision.at(&wanted.commit);
                let tree = self.trees.get(&self.client, op, &commit).await?;
                let size = size_of(tree.stat(&below).ok_or_else(|| self.missing(op, path))?)?;
                let body = self
                    .client
                    .download(&commit, &below, range.clone(), size)
                    .await?;
                if range != (0..size) {
                    return Ok(body);
                }
                let (mut hasher, uri) = (wanted.hasher(size), self.object_uri(path));
                let checked = body.map(move |piece| {
                    let piece = piece?;
                    let cause = "the bytes do not match the hash that the hub has for them";
                    hasher.update(&piece);
                    match hasher.is_intact() {
                        Some(false) => Err(UfsError::new(ErrorKind::Corrupt, op, &uri, cause)),
                        _ => Ok(piece),
                    }
                });
                Ok(checked.boxed())
            }
        }
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        let cause = "the hub has no symbolic links";
        Err(self.error(ErrorKind::Unsupported, UfsOp::ReadLink, path, cause))
    }
}
