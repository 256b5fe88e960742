//! Tests a store before it is mounted: whether it can be listed, read and written.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, FileVersion, Finding, Refusal, compiled_once};

use crate::error::UfsError;
use crate::hub::try_login;
use crate::metadata::{EntryKind, UfsEntry};
use crate::object_call::ObjectCall;
use crate::ufs::{Ufs, first_entries, read_to_bytes};
use crate::uri::{Scheme, UfsUri};
use crate::write::{Attributes, Condition, RemoveMode};

/// The beginning of the names of the objects that a trial makes.
const NAME_PREFIX: &str = ".millpond-trial-";

/// Bytes of a file that are read to see whether reading works.
const TASTE: u64 = 4096;

/// Most directories that are searched for a file to read. Each costs a request.
const MAX_SEARCHED_DIRECTORIES: usize = 16;

/// Longest time for finding and reading a file below the root. A slow store must still pass the
/// trial while its caller waits.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The warning about credentials of S3 that may write objects, but not read their tags.
pub(crate) const UNREADABLE_TAGS: &str = "the credentials may not read tags, so an object loses its \
    tags when it is changed: allow s3:GetObjectTagging and s3:PutObjectTagging";

/// The warning about a store that ignores or refuses the condition of a copy.
pub(crate) const UNCHECKED_COPIES: &str = "the store does not check conditions of copies: a \
    rename that must not replace a file may replace one that is saved at the same moment";

/// Waits for `opening` of the store at `uri`, and tests what its mounts will need. It aborts or
/// removes what it writes. A bucket with versioning may keep an empty object as an old version.
#[compiled_once]
pub async fn try_out(
    uri: &str,
    opening: BoxFuture<'_, Result<Arc<dyn Ufs>, UfsError>>,
) -> Vec<Finding> {
    let ufs = match opening.await {
        Ok(ufs) => ufs,
        Err(error) => return vec![fatal_finding("open", &error)],
    };
    match try_login(&*ufs).await {
        Ok(None) => {}
        Ok(Some(false)) => return vec![Finding::success("reach")],
        Ok(Some(true)) => return ["reach", "log in to"].map(Finding::success).into(),
        Err(error) if error.kind() == ErrorKind::Denied => {
            return vec![fatal_finding("log in to", &error)];
        }
        Err(error) => return vec![fatal_finding("reach", &error)],
    }
    let mut findings = Vec::new();
    let mut is_down = false;
    match first_entries(&*ufs, "").await {
        Ok(entries) => {
            findings.push(Finding::success("list"));
            if entries.as_ref().is_some_and(Vec::is_empty) {
                findings.extend(misspelt_prefix(uri));
            }
            findings.extend(try_read(&*ufs, &entries.unwrap_or_default()).await);
        }
        Err(error) => {
            is_down = error.kind().is_transient();
            findings.push(fatal_finding("list", &error));
        }
    }
    // A write would fail as slowly, and the caller might give up before it learns the cause.
    if !is_down && let Some(written) = try_write(&*ufs).await {
        let is_written = written.problem.is_none();
        findings.push(written);
        if is_written && UfsUri::parse(uri).is_ok_and(|uri| uri.scheme() == Scheme::S3) {
            findings.extend(try_tags(&*ufs).await);
            // First, because the driver checks conditions itself once it knows a store's faults.
            findings.extend(try_conditional_removal(&*ufs).await);
        }
        if is_written {
            findings.extend(try_conditions(&*ufs).await);
            // AWS is known to check copies. The URIs of its imitators name their endpoints.
            if ufs.object_uri(NAME_PREFIX).contains("s3+http") && ufs.abilities().if_absent {
                findings.extend(try_conditional_copy(&*ufs).await);
            }
        }
    }
    if let Some(volume) = ufs.inodes() {
        volume.close().await;
    }
    findings
}

/// Returns the finding that the prefix of `uri` may be misspelt, for a prefix without objects. An
/// empty bucket is only new.
fn misspelt_prefix(uri: &str) -> Option<Finding> {
    Some(warning(
        "find a file in",
        UfsUri::parse(uri).ok()?.empty_prefix()?,
    ))
}

/// Reads a file among the root's `entries`, or else one further down. Returns `None` if no file is
/// found.
async fn try_read(ufs: &dyn Ufs, entries: &[UfsEntry]) -> Option<Finding> {
    if let Some(file) = first_file(entries) {
        return read_beginning(ufs, &file.name).await;
    }
    let below = async { read_beginning(ufs, &search_file(ufs, entries).await?).await };
    let finding = tokio::time::timeout(SEARCH_TIMEOUT, below).await.ok()??;
    // A policy may close one directory and leave the others open.
    Some(Finding {
        is_fatal: false,
        ..finding
    })
}

/// Returns the first of `entries` that has bytes to read.
fn first_file(entries: &[UfsEntry]) -> Option<&UfsEntry> {
    let has_bytes =
        |entry: &&UfsEntry| entry.metadata.kind == EntryKind::File && entry.metadata.size > 0;
    entries.iter().find(has_bytes)
}

/// Returns the path of a file below the root's `entries`. Searches depth first, and passes over
/// directories that cannot be listed.
async fn search_file(ufs: &dyn Ufs, entries: &[UfsEntry]) -> Option<String> {
    let mut unvisited: Vec<_> = directories_from_last("", entries).collect();
    for _ in 0..MAX_SEARCHED_DIRECTORIES {
        let dir = unvisited.pop()?;
        let Ok(Some(entries)) = first_entries(ufs, &dir).await else {
            continue;
        };
        let prefix = dir + "/";
        match first_file(&entries) {
            Some(file) => return Some(prefix + &file.name),
            None => unvisited.extend(directories_from_last(&prefix, &entries)),
        }
    }
    None
}

/// Returns the names of the directories among `entries`, each after `prefix`, the last one first.
fn directories_from_last(prefix: &str, entries: &[UfsEntry]) -> impl Iterator<Item = String> {
    let directories = entries.iter().filter(|entry| entry.metadata.is_directory());
    directories
        .rev()
        .map(move |entry| format!("{prefix}{}", entry.name))
}

/// Reads the beginning of the file at `path`. Returns `None` if the file is gone.
async fn read_beginning(ufs: &dyn Ufs, path: &str) -> Option<Finding> {
    let taste = async {
        let metadata = ufs.stat(path).await?;
        if let Some(version) = &metadata.version {
            read_to_bytes(ufs, path, version, 0..metadata.size.min(TASTE)).await?;
        }
        Ok(())
    };
    Some(match taste.await {
        // The file was removed or replaced during the test.
        Err(error) if is_gone(&error) => return None,
        Err(error) => fatal_finding("read", &error),
        Ok(()) => Finding::success("read"),
    })
}

/// Tests whether the store can be written. Returns `None` for a read-only store.
// A failure is not fatal: many mounts are only read, with credentials that allow no more.
async fn try_write(ufs: &dyn Ufs) -> Option<Finding> {
    if !ufs.abilities().write {
        return None;
    }
    let name = unused_name();
    let begun = async {
        let upload = ufs.upload(&name, &Attributes::default(), false).await?;
        upload.abort().await
    };
    Some(match begun.await {
        Ok(()) => Finding::success("write"),
        Err(error) => warning("write", error),
    })
}

/// Returns a name that no file has.
pub(crate) fn unused_name() -> String {
    format!("{NAME_PREFIX}{:016x}", rand::random::<u64>())
}

/// Reports whether the object at `key` is one that a trial has made.
pub(crate) fn is_of_trial(key: &str) -> bool {
    (key.rsplit('/').next()).is_some_and(|name| name.starts_with(NAME_PREFIX))
}

/// Returns a finding if the credentials may not read tags.
async fn try_tags(ufs: &dyn Ufs) -> Option<Finding> {
    let name = &unused_name();
    let is_denied = |call: ObjectCall| async move {
        let answer = ufs.object_call(name, &call).await;
        answer.is_err_and(|error| error.kind() == ErrorKind::Denied)
    };
    // Under some policies, every question about a missing key is refused.
    let is_lacking =
        is_denied(ObjectCall::Tags(None)).await && !is_denied(ObjectCall::Describe(None)).await;
    is_lacking.then(|| warning("keep tags in", UNREADABLE_TAGS))
}

/// Returns a finding if the store does not check the version of an object that it removes.
async fn try_conditional_removal(ufs: &dyn Ufs) -> Option<Finding> {
    let name = unused_name();
    let removal = ObjectCall::RemoveIf(FileVersion::ETag("\"never\"".into()));
    let mut removed = ufs.object_call(&name, &removal).await;
    if removed.is_ok() {
        // Removing is allowed, then. But a store may check only the objects that it has.
        let none = Attributes::default();
        ufs.put(&name, Bytes::new(), &none, &Condition::Any)
            .await
            .ok()?;
        removed = ufs.object_call(&name, &removal).await;
        if removed.is_err()
            && let Err(error) = ufs.remove(&name, RemoveMode::Member).await
        {
            tracing::warn!(%error, "the empty object of a trial could not be removed");
        }
    }
    let is_unchecked = removed
        .err()
        .is_none_or(|error| error.kind() == ErrorKind::Unsupported);
    let problem = "the store does not check If-Match in a DELETE: a file that is saved under the \
        old name in the last moment of a rename may be lost";
    is_unchecked.then(|| warning("delete conditionally in", problem))
}

/// Returns a finding if the store does not check the conditions of writes.
async fn try_conditions(ufs: &dyn Ufs) -> Option<Finding> {
    let problem = match ufs.find_conditions().await {
        Ok(()) => ufs.caveat()?,
        Err(error) => error.to_string(),
    };
    Some(warning("write exclusively to", problem))
}

/// Returns a finding if the store copies one empty object over another, although it is asked to
/// replace nothing. Removes both.
async fn try_conditional_copy(ufs: &dyn Ufs) -> Option<Finding> {
    let names = [unused_name(), unused_name()];
    let copy = async {
        for name in &names {
            let none = Attributes::default();
            ufs.put(name, Bytes::new(), &none, &Condition::Any).await?;
        }
        ufs.copy(&names[0], None, &names[1], &Condition::Absent)
            .await
    };
    let copied = copy.await;
    for name in &names {
        if let Err(error) = ufs.remove(name, RemoveMode::Member).await {
            tracing::warn!(%error, "the empty object of a trial could not be removed");
        }
    }
    let problem = match copied {
        Ok(_) => UNCHECKED_COPIES.to_owned(),
        Err(error) if error.refusal() == Some(Refusal::Exists) => return None,
        Err(error) => error.to_string(),
    };
    Some(warning("copy conditionally in", problem))
}

/// Reports whether a file was removed or replaced during the test.
fn is_gone(error: &UfsError) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Stale)
}

/// Creates the finding that `what` has a `problem` with which the store can be mounted.
fn warning(what: &str, problem: impl std::fmt::Display) -> Finding {
    Finding {
        what: what.to_owned(),
        problem: Some(problem.to_string()),
        is_fatal: false,
    }
}

/// Creates the finding that `what` fails with `error`, so that the store cannot be mounted.
fn fatal_finding(what: &str, error: &UfsError) -> Finding {
    Finding {
        is_fatal: true,
        ..warning(what, error)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::error::UfsOp;
    use crate::memory::{MemoryStore, RequestGate};
    use crate::options::tests::text_map;
    use crate::{UfsContext, open};

    async fn tried(uri: &str, options: &[(&str, &str)]) -> Vec<Finding> {
        let options = text_map(options);
        try_out(uri, open(uri, &options, UfsContext::detached())).await
    }

    #[tokio::test]
    async fn a_good_store_passes_and_is_left_unchanged() {
        let store = MemoryStore::named("tried");
        let good = |what: &[&str]| what.iter().map(|w| Finding::success(w)).collect::<Vec<_>>();
        let uri = "memory:///tried";
        assert_eq!(tried(uri, &[]).await, good(&["list", "write"]));
        store.put("a/b", Bytes::from_static(b"x"));
        assert_eq!(tried(uri, &[]).await, good(&["list", "read", "write"]));
        store.put("c", Bytes::from_static(b"x"));
        assert_eq!(tried(uri, &[]).await, good(&["list", "read", "write"]));
        let read_only = tried(uri, &[("read_only", "true")]).await;
        assert_eq!(read_only, good(&["list", "read"]));
        let ufs = open(uri, &BTreeMap::new(), UfsContext::detached()).await;
        let entries = first_entries(&*ufs.unwrap(), "").await.unwrap();
        assert_eq!(entries.unwrap().len(), 2);
    }

    /// A policy that allows everything but reading.
    #[derive(Debug)]
    struct NoReading;

    #[async_trait::async_trait]
    impl RequestGate for NoReading {
        async fn before(&self, op: UfsOp, _: u64) -> Result<(), ErrorKind> {
            match op {
                UfsOp::Read => Err(ErrorKind::Denied),
                _ => Ok(()),
            }
        }

        async fn after(&self, _: UfsOp) -> Result<(), ErrorKind> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn an_unreadable_file_is_reported_and_is_fatal_only_at_the_top() {
        let store = MemoryStore::named("unreadable");
        store.set_gate(Arc::new(NoReading));
        store.put("logs/empty", Bytes::new());
        for (key, is_fatal) in [("train/cat/1.jpg", false), ("labels.csv", true)] {
            store.put(key, Bytes::from_static(b"x"));
            let found = tried("memory:///unreadable", &[]).await;
            let read = found.iter().find(|finding| finding.what == "read").unwrap();
            assert!(read.to_string().contains(key), "{read}");
            assert_eq!(read.is_fatal, is_fatal, "{read}");
        }
    }

    /// A store that takes seconds for each request.
    #[derive(Debug)]
    struct Slow;

    #[async_trait::async_trait]
    impl RequestGate for Slow {
        async fn before(&self, _: UfsOp, _: u64) -> Result<(), ErrorKind> {
            tokio::time::sleep(Duration::from_secs(3)).await;
            Ok(())
        }

        async fn after(&self, _: UfsOp) -> Result<(), ErrorKind> {
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_search_for_a_file_does_not_hold_up_the_trial_of_a_slow_store() {
        let store = MemoryStore::named("slow-and-deep");
        store.set_gate(Arc::new(Slow));
        store.put("1/2/3/4/5/6/7/8/9/file", Bytes::from_static(b"x"));
        let trial = tried("memory:///slow-and-deep", &[]);
        let found = tokio::time::timeout(Duration::from_secs(30), trial).await;
        assert_eq!(found.unwrap(), ["list", "write"].map(Finding::success));
    }

    #[tokio::test]
    async fn a_prefix_without_objects_is_named() {
        MemoryStore::named("typo").put("data/a", Bytes::from_static(b"x"));
        let found = tried("memory:///typo/dtaa", &[]).await;
        let said = found.iter().find(|finding| finding.problem.is_some());
        let said = said.unwrap();
        assert!(
            !said.is_fatal && said.to_string().contains("dtaa"),
            "{said}"
        );
        assert!(
            tried("memory:///typo/data", &[])
                .await
                .iter()
                .all(|f| f.problem.is_none())
        );
    }

    #[tokio::test]
    async fn the_reason_why_a_store_cannot_be_opened_is_reported() {
        let [finding] = &tried("file:///is/not/there", &[]).await[..] else {
            panic!("one finding is enough");
        };
        assert!(finding.is_fatal && finding.to_string().contains("cannot open it"));
        let wrong = tried("memory:///x", &[("regoin", "x")]).await;
        assert!(wrong[0].to_string().contains("regoin"), "{wrong:?}");
    }
}
