//! The Hugging Face Hub as a read-only file tree.
//!
//! | path below `hf://` | is |
//! |---|---|
//! | `OWNER/NAME`, `datasets/OWNER/NAME`, `spaces/OWNER/NAME` | the branch `main` of a repository |
//! | `OWNER/NAME@REVISION` | a branch, tag or commit; a slash in it is written `%2F` |
//! | `OWNER/NAME@REVISION:info` | the hub's description of that revision, in JSON |
//! | `-/NAME` | a repository under its old name without an owner |
//!
//! The directories above the repositories cannot be listed. A file's version names its hash and the
//! commit in which it was found, so every process reads the same bytes while a branch moves. Its
//! id leaves the commit out, so revisions share blocks.

mod access;
mod client;
mod content;
mod place;
mod remembered;
mod tree;

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use millpond_proto::path::join;
use millpond_proto::{ErrorKind, FileId, FileVersion};
use serde_json::{Map, Value};

pub use self::access::{HubAccess, admits_by_hub};
pub use self::client::HubRefusal;
pub use self::content::{ContentHasher, HubVersion};
pub(crate) use self::place::HubPlace;
pub use self::place::{HubRevision, REPOSITORY_KINDS};

use self::client::HubClient;
use self::remembered::Remembered;
use self::tree::CommitTrees;
use crate::environment::Environment;
use crate::error::{UfsError, UfsOp};
use crate::layer::RequestLimiter;
use crate::metadata::Metadata;
use crate::name::check_form;
use crate::options::OptionSet;
use crate::ufs::{ByteStream, EntryStream, PathErrors, Ufs};
use crate::uri::UfsUri;

/// The URI of the whole hub, with which those of its parts begin.
pub const HUB_URI: &str = "hf://";

/// The fields of a description that are passed on. Others, such as the number of downloads, change
/// all the time, and each change would make a new file.
const INFO_FIELDS: &str = "id modelId author sha lastModified createdAt private gated disabled \
    tags pipeline_tag library_name cardData config transformersInfo safetensors siblings";

/// The hub, or a part of it, as a store.
#[derive(Debug, Clone)]
pub(crate) struct HubUfs {
    uri: String,
    root: String,
    client: Arc<HubClient>,
    revisions: Remembered<HubRevision, Arc<RevisionInfo>>,
    trees: CommitTrees,
}

/// The description of a revision.
#[derive(Debug)]
struct RevisionInfo {
    /// The commit of the revision, and the hash of `json`.
    version: HubVersion,
    json: Bytes,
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
            revisions: Remembered::new(options, |error| error.kind().is_transient())?,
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

    /// Returns the description of `revision`, and keeps it as that of its commit too.
    async fn info(&self, op: UfsOp, revision: &HubRevision) -> Result<Arc<RevisionInfo>, UfsError> {
        let ask = async {
            let url = self.client.api_url(revision, "revision");
            let (all, _) = self.client.json::<Value>(op, revision, &url).await?;
            let field = |name: &str| Some((name.to_owned(), all.get(name)?.clone()));
            let kept: Map<_, _> = INFO_FIELDS.split(' ').filter_map(field).collect();
            let json = Bytes::from(Value::Object(kept).to_string());
            let version = all["sha"]
                .as_str()
                .and_then(|commit| HubVersion::of(&json, commit));
            let version = version.ok_or_else(|| self.client.broken(op, revision, "no commit"))?;
            let info = Arc::new(RevisionInfo { version, json });
            if !revision.is_commit() {
                let commit = revision.at(&info.version.commit);
                self.revisions.insert(commit, Arc::clone(&info));
            }
            Ok(info)
        };
        self.revisions.get(revision, ask.boxed()).await
    }

    /// Returns the commit that `revision` stands for.
    async fn commit(&self, op: UfsOp, revision: HubRevision) -> Result<HubRevision, UfsError> {
        match revision.is_commit() {
            true => Ok(revision),
            false => Ok(revision.at(&self.info(op, &revision).await?.version.commit)),
        }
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
        match self.place(op, path)? {
            HubPlace::Above => Ok(Metadata::directory()),
            HubPlace::Info(revision) => {
                let info = self.info(op, &revision).await?;
                Ok(info.version.metadata(info.json.len() as u64))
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
                HubPlace::Info(_) => Err(hub.missing(op, &dir)),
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
        let wanted = HubVersion::parse(version).ok_or_else(stale)?;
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
        match self.place(op, path)? {
            HubPlace::Above => Err(self.missing(op, path)),
            HubPlace::Info(revision) => {
                let info = self.info(op, &revision.at(&wanted.commit)).await?;
                size_of(info.version.metadata(info.json.len() as u64))?;
                let bytes = info.json.slice(range.start as usize..range.end as usize);
                Ok(futures::stream::iter([Ok(bytes)]).boxed())
            }
            HubPlace::Tree(revision, below) => {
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

/// Returns the id of a file of the hub, which is the same in all revisions with that content.
pub(crate) fn file_id(object_uri: &str, version: &FileVersion, size: u64) -> Option<FileId> {
    let hash = FileVersion::ETag(HubVersion::parse(version)?.hash.into());
    // Files with an `@` in their names may get the same text. Their hashes keep them apart.
    let names = object_uri.split('/');
    let names: Vec<_> = names.filter_map(|name| name.split('@').next()).collect();
    Some(FileId::derive(&names.join("/"), &hash, size))
}
