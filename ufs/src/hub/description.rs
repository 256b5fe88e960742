//! The descriptions of revisions. That of a branch or tag says which commit it stands for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::{Map, Value};

use super::client::HubClient;
use super::content::HubVersion;
use super::place::HubRevision;
use super::record::Record;
use super::remembered::Remembered;
use crate::error::{UfsError, UfsOp};
use crate::metadata::Metadata;
use crate::options::OptionSet;

/// The fields of a description that are passed on. Others, such as the number of downloads, change
/// all the time, and each change would make a new file.
const FIELDS: &str = "id modelId author sha lastModified createdAt private gated disabled \
    tags pipeline_tag library_name cardData config transformersInfo safetensors siblings";

/// The description of a revision.
#[derive(Debug)]
pub(super) struct Description {
    /// The commit of the revision, and the hash of `json`.
    version: HubVersion,
    pub(super) json: Record,
}

/// The descriptions that one mount has got. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct Descriptions {
    branches: Remembered<HubRevision, Arc<Description>>,
    commits: Remembered<HubRevision, Arc<Description>>,
    /// True if a cluster keeps those of commits. The hub's answer about a branch may differ from
    /// its record, and must not replace it then: all processes have to name the same version.
    is_shared: Arc<AtomicBool>,
}

impl Description {
    /// Asks the hub.
    pub(super) async fn fetch(
        client: &HubClient,
        op: UfsOp,
        revision: &HubRevision,
    ) -> Result<Arc<Self>, UfsError> {
        let url = client.api_url(revision, "revision");
        let (all, _) = client.json::<Value>(op, revision, &url).await?;
        let commit = all["sha"].as_str().filter(|it| revision.at(it).is_commit());
        let commit = commit.ok_or_else(|| client.broken(op, revision, "no commit"))?;
        let field = |name: &str| Some((name.to_owned(), all.get(name)?.clone()));
        let kept: Map<_, _> = FIELDS.split(' ').filter_map(field).collect();
        let json = Record::new(Value::Object(kept).to_string().into());
        Ok(Self::of_record(json, commit))
    }

    pub(super) fn of_record(json: Record, commit: &str) -> Arc<Self> {
        let version = HubVersion::of(&json.bytes, commit);
        Arc::new(Self { version, json })
    }

    pub(super) fn commit(&self) -> &str {
        &self.version.commit
    }

    /// Returns the attributes of the file that shows it.
    pub(super) fn metadata(&self) -> Metadata {
        self.version.metadata(self.json.bytes.len() as u64)
    }
}

impl Descriptions {
    pub(super) fn new(options: &OptionSet<'_>) -> Result<Self, UfsError> {
        let is_outage = |error: &UfsError| error.kind().is_transient();
        Ok(Self {
            branches: Remembered::new(options, is_outage)?,
            commits: Remembered::new(options, is_outage)?.lasting(),
            is_shared: Arc::default(),
        })
    }

    /// Records that [`offer`](Self::offer) will bring the descriptions of commits.
    pub(super) fn leave_commits_to_cluster(&self) {
        self.is_shared.store(true, Relaxed);
    }

    /// Returns the description of `revision`.
    pub(super) async fn get(
        &self,
        client: &HubClient,
        op: UfsOp,
        revision: &HubRevision,
    ) -> Result<Arc<Description>, UfsError> {
        let fetch = Description::fetch(client, op, revision);
        if revision.is_commit() {
            return self.commits.get(revision, fetch.boxed()).await;
        }
        let ask = async {
            let found = fetch.await?;
            if !self.is_shared.load(Relaxed) {
                let commit = revision.at(found.commit());
                self.commits.insert(commit, Arc::clone(&found));
            }
            Ok(found)
        };
        self.branches.get(revision, ask.boxed()).await
    }

    /// Takes the description of `commit` from `read`, unless a recent one is known.
    pub(super) async fn offer(
        &self,
        commit: &HubRevision,
        read: BoxFuture<'_, Result<Arc<Description>, UfsError>>,
    ) -> Result<(), UfsError> {
        self.commits.get(commit, read).await.map(drop)
    }

    /// Returns the commit that `revision` stands for, if that takes no request.
    pub(super) fn known_commit(&self, revision: &HubRevision) -> Option<HubRevision> {
        match revision.is_commit() {
            true => Some(revision.clone()),
            false => Some(revision.at(self.branches.recent(revision)?.commit())),
        }
    }
}
