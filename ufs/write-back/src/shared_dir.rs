//! A store that is a directory which all hosts share.
//!
//! A host that lacks the share has an empty directory at the same path. So the first writer marks
//! the root, the log names the mark, and a node ships only where it finds it.

use std::collections::BTreeMap;

use bytes::Bytes;
use millpond_proto::{ErrorKind, Finding};
use millpond_ufs::{AttributeChange, Attributes, Condition, Scheme, Ufs, UfsUri};
use millpond_write_log::{Layout, LogOp};
use rustix::process::{geteuid, getgroups};

use crate::LogCopy;
use crate::failure::{Failure, Result, if_found};

/// The beginning of the mark's name: as an extended attribute of the root, or else as a file in it.
pub(crate) const MARK_XATTR: &str = "user.millpond-store-";
pub(crate) const MARK_FILE: &str = ".millpond-store-";

/// Marks `store` as the one of `log`, unless it is marked or no directory.
pub(crate) async fn mark(store: &dyn Ufs, log: &LogCopy) -> Result<()> {
    let (mark, id) = log.read(|log| (log.header().store_mark, log.header().position.log));
    if mark.is_some() || !store.abilities().local_files {
        return Ok(());
    }
    let change = AttributeChange {
        xattrs: [(format!("{MARK_XATTR}{id}"), Some(Bytes::from_static(b"1")))].into(),
        ..AttributeChange::default()
    };
    if store.set_attributes("", &change).await.is_err() {
        let (path, none) = (format!("{MARK_FILE}{id}"), Attributes::default());
        store
            .put(&path, Bytes::new(), &none, &Condition::Any)
            .await?;
    }
    store.sync("").await?;
    log.change(LogOp::MarkStore(id)).await
}

/// Checks that `store` has the mark that `log` names.
pub(crate) async fn check_mark(store: &dyn Ufs, log: &LogCopy) -> Result<()> {
    let Some(id) = log.read(|log| log.header().store_mark) else {
        return Ok(());
    };
    let (xattrs, file) = (
        store.attributes("").await?.xattrs,
        format!("{MARK_FILE}{id}"),
    );
    if xattrs.contains_key(&format!("{MARK_XATTR}{id}"))
        || if_found(store.stat(&file).await)?.is_some()
    {
        return Ok(());
    }
    let cause = format!(
        "on this host, {} is not the directory that the writers use: mount the share. If the \
         directory was restored or replaced, create the empty file {file} in it",
        store.uri()
    );
    Err(Failure::new(ErrorKind::Invalid, cause))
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
