//! A store that is a directory which all hosts share.
//!
//! A host that lacks the share has an empty directory at the same path. So a node marks the root
//! of a new mount, or else the first writer does. The log names the mark, and writers and nodes
//! work only where they find it.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::join_all;
use millpond_proto::wire::query::decode;
use millpond_proto::{ErrorKind, Finding, MountId};
use millpond_ufs::{
    AttributeChange, Attributes, Condition, RemoveMode, Scheme, Ufs, UfsError, UfsUri,
};
use millpond_write_log::{Change, Layout, LogOp, Record, WriteLog};
use rustix::process::{geteuid, getgroups};
use tokio::time::timeout;

use crate::cluster::NodeCall;
use crate::details::Details;
use crate::failure::{Failure, Result};
use crate::overlay::split;
use crate::{Cluster, LogCopy};

/// The beginning of the mark's name: as an extended attribute of the root, or else as a file in it.
pub(crate) const MARK_XATTR: &str = "user.millpond-store-";
pub(crate) const MARK_FILE: &str = ".millpond-store-";

/// Most nodes that are asked whether they find a new mark, and the time for their answers.
const MAX_ASKED: usize = 9;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The numbers of nodes that were asked for a mark, that find it, and that miss it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MarkVotes {
    pub(crate) asked: usize,
    pub(crate) found: usize,
    pub(crate) missed: usize,
}

/// Asks the first nodes whether their store of `mount` has the mark `id`.
pub(crate) async fn ask_nodes_for_mark(cluster: &Cluster, mount: MountId, id: u64) -> MarkVotes {
    let mut calls = Vec::new();
    for node in cluster.running_nodes().into_iter().take(MAX_ASKED) {
        let call = cluster.call(node, mount, NodeCall::HasMark(id), None);
        calls.push(timeout(ANSWER_TIMEOUT, call));
    }
    let asked = calls.len();
    let answers = join_all(calls).await.into_iter().flatten().flatten();
    let answers: Vec<bool> = answers.flat_map(|answer| decode(&answer)).collect();
    let found = answers.iter().filter(|has_it| **has_it).count();
    MarkVotes {
        asked,
        found,
        missed: answers.len() - found,
    }
}

/// Has `log` name the mark `id`, and takes that back from `store` if it names another.
pub(crate) async fn name_mark(store: &dyn Ufs, log: &LogCopy, id: u64) {
    if let Err(error) = log.change(LogOp::MarkStore(id)).await {
        tracing::debug!(%error, "the log names no mark by which nodes recognise the store");
    }
    let named = log.read(|log| log.header().store_mark);
    if named.is_some_and(|named| named != id) {
        remove_mark(store, id).await;
    }
}

/// Returns the change that gives the attribute of the mark `id` this `value`, or removes it.
fn mark_change(id: u64, value: Option<Bytes>) -> AttributeChange {
    AttributeChange {
        xattrs: [(format!("{MARK_XATTR}{id}"), value)].into(),
        ..AttributeChange::default()
    }
}

/// Leaves the mark `id` on `store`.
pub(crate) async fn set_mark(store: &dyn Ufs, id: u64) -> Result<(), UfsError> {
    let change = mark_change(id, Some(Bytes::from_static(b"1")));
    if store.set_attributes("", None, &change).await.is_err() {
        let (path, none) = (format!("{MARK_FILE}{id}"), Attributes::default());
        store
            .put(&path, Bytes::new(), &none, &Condition::Any)
            .await?;
    }
    store.sync("").await
}

/// Takes back a mark that no log names. One that stays does no harm.
pub(crate) async fn remove_mark(store: &dyn Ufs, id: u64) {
    let _ = store.set_attributes("", None, &mark_change(id, None)).await;
    let _ = store
        .remove(&format!("{MARK_FILE}{id}"), RemoveMode::Any)
        .await;
}

/// Reports whether `store` has the mark `id`.
pub(crate) async fn has_mark(store: &dyn Ufs, id: u64) -> Result<bool, UfsError> {
    let name = format!("{MARK_XATTR}{id}");
    if store.attributes("", None).await?.xattrs.contains_key(&name) {
        return Ok(true);
    }
    match store.stat(&format!("{MARK_FILE}{id}")).await {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        found => return found.map(|_| true),
    }
    // This opens the directory, which makes an NFS client check its cached attributes.
    let _ = store.sync("").await;
    Ok(store.attributes("", None).await?.xattrs.contains_key(&name))
}

/// Checks that `store` has the mark that `log` names.
pub(crate) async fn check_mark(store: &dyn Ufs, log: &LogCopy) -> Result<()> {
    let Some(id) = log.read(|log| log.header().store_mark) else {
        return Ok(());
    };
    match has_mark(store, id).await? {
        true => Ok(()),
        false => Err(lacks_mark(store, id)),
    }
}

/// Returns the error of a host whose `store` lacks the mark `id`.
pub(crate) fn lacks_mark(store: &dyn Ufs, id: u64) -> Failure {
    let cause = format!(
        "on this host, {} is not the directory that the cluster has marked: mount the share. \
         If the directory was restored or replaced, create the empty file {MARK_FILE}{id} in it",
        store.uri()
    );
    Failure::new(ErrorKind::Invalid, cause)
}

/// Returns the time that `record` gives to its directory, unless that is the root. The file system
/// would give it the time of shipping, which is later than that of newer directories.
pub(crate) fn parent_time(log: &WriteLog, record: &Record) -> Option<SystemTime> {
    let dir = split(&record.path).0;
    if dir.is_empty() || record.change == Change::SetAttributes {
        return None;
    }
    let mut own = log.history(dir);
    match own.find(|it| it.commit == record.commit && it.change == Change::MakeDir) {
        // A renamed directory keeps its time.
        Some(renamed) => Details::of(renamed).ok()?.metadata.mtime,
        None => Some(SystemTime::UNIX_EPOCH + Duration::from_millis(record.written_ms?)),
    }
}

/// Removes an owner and a group that this process could not give to a file in `store`.
pub(crate) fn drop_foreign_owner(store: &dyn Ufs, uid: &mut Option<u32>, gid: &mut Option<u32>) {
    if store.abilities().local_files && !geteuid().is_root() {
        let groups = getgroups().unwrap_or_default();
        *uid = None;
        gid.take_if(|gid| groups.iter().all(|own| own.as_raw() != *gid));
    }
}

/// Returns the warning for a mount of `uri` with `options` whose files would lose their owners
/// when this process ships them.
pub fn owner_finding(uri: &str, options: &BTreeMap<String, String>) -> Option<Finding> {
    Layout::from_options(options).ok()??;
    let is_directory = UfsUri::parse(uri).ok()?.scheme() == Scheme::File;
    (is_directory && !geteuid().is_root()).then(|| Finding {
        what: "keep the owners of files in".to_owned(),
        problem: Some(format!(
            "the cache nodes are not root, so shipped files belong to their user {}, and jobs of \
             other users may lose access to their own files; run nodes and jobs as one user, or \
             the nodes as root",
            geteuid().as_raw()
        )),
        is_fatal: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_directory_with_write_back_on_an_ordinary_node_gets_a_warning() {
        let warns = |uri, layout: &str| {
            owner_finding(uri, &[("write_back".to_owned(), layout.to_owned())].into()).is_some()
        };
        assert_eq!(warns("file:///share", "2"), !geteuid().is_root());
        assert!(!warns("file:///share", "off") && !warns("s3://bucket", "2"));
    }
}
