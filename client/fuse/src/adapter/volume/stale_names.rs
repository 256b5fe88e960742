//! Names that the kernel trusts although another host has changed them.
//!
//! Without a cluster nobody tells of such a change, and the kernel keeps a name for the metadata
//! TTL. So the query of an `open` also verifies the names that have led to the file. If one is
//! stale, the answer is ESTALE, and the kernel repeats the call with new look-ups. It does that only
//! once, and a call through a descriptor rightly comes to the same file again, so the repeated call
//! is never refused.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, INodeNo};
use millpond_client::{Attr, ClientError, FileRef, LookupAnswer};
use millpond_proto::ErrorKind;

use crate::adapter::MountState;
use crate::adapter::resolve::{self, Resolved};
use crate::errno::log_failure;
use crate::kernel_cache::invalidation::Name;

/// Time within which the kernel repeats a call that has found a file.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// The same for a look-up. It is short, because no request marks the end of a repeated `stat`.
const LOOKUP_RETRY_TIME: Duration = Duration::from_millis(50);

/// Returns the attributes of `ino`, which is `file`, with all that other hosts have completed.
///
/// # Errors
/// ESTALE if the thread `tid` may have come to the file by a stale name.
pub(super) async fn verified_attributes(
    mount: &MountState,
    ino: u64,
    file: &FileRef,
    tid: u32,
) -> Result<Arc<Attr>, Errno> {
    let failed = |error: ClientError| match error.kind() {
        // The kernel looks the name up again, and makes the file if the program has asked for that.
        ErrorKind::NotFound => Errno::ESTALE,
        _ => log_failure("open", &error),
    };
    if !file.misses_changes() {
        return file.stat_current().await.map_err(failed);
    }
    let is_retry = mount.volumes.take_retry(tid);
    let shared = mount.volumes.names.read().await;
    let (found, stale) = match verify(mount, ino, None).await.map_err(failed)? {
        Some(Ok(found)) => (found.attr, None),
        other => (None, other.and_then(Result::err)),
    };
    drop(shared);
    let lost = mount.inodes.lock().take_lost_names(ino);
    if stale.is_some() || !lost.is_empty() {
        forget(mount, stale, lost).await;
        if !is_retry {
            mount.volumes.expect_retry(tid, RETRY_TIME);
            return Err(Errno::ESTALE);
        }
    }
    match found {
        Some(attr) => Ok(attr),
        None => file.stat_fresh().await.map_err(failed),
    }
}

/// Fails with ESTALE if the thread `tid` has missed a name below the `stale` directory, and may find
/// it in the directory that has taken its place.
pub(super) async fn check_absence(
    mount: &MountState,
    stale: Option<u64>,
    tid: u32,
) -> Result<(), Errno> {
    let is_retry = mount.volumes.take_retry(tid);
    if stale.is_some() {
        forget(mount, stale, Vec::new()).await;
        if !is_retry {
            mount.volumes.expect_retry(tid, LOOKUP_RETRY_TIME);
            return Err(Errno::ESTALE);
        }
    }
    Ok(())
}

/// Looks up the names that lead to `ino`, and then `name`, in one query. Returns the answer for the
/// last of them, or the first inode that has lost its name; `None` if there is no name to verify.
pub(super) async fn verify(
    mount: &MountState,
    ino: u64,
    name: Option<&str>,
) -> Result<Option<Result<LookupAnswer, u64>>, ClientError> {
    let (top, expected, path) = {
        let inodes = mount.inodes.lock();
        let (top, steps) = inodes.trusted_names(ino);
        let (expected, mut names): (Vec<u64>, Vec<&str>) = steps.into_iter().unzip();
        names.extend(name);
        (top, expected, names.join("/"))
    };
    let top = match resolve::directory(mount, INodeNo(top)) {
        Resolved::Volume(top) if !expected.is_empty() => top,
        Resolved::Control | Resolved::Object(_) | Resolved::Volume(_) => return Ok(None),
    };
    let (found, answer) = top.walk(&path).await?;
    let number = |ino| mount.volumes.numbers.id(ino).map(|(_, number)| number);
    let mut steps = expected.into_iter().enumerate();
    let stale = steps.find(|(at, ino)| found.get(*at).copied() != number(*ino));
    Ok(Some(stale.map_or(Ok(answer), |(_, ino)| Err(ino))))
}

/// Has the kernel forget the name of the `stale` inode and the `lost` names. The table does so
/// after it, so that other threads are refused until then too.
async fn forget(mount: &MountState, stale: Option<u64>, mut lost: Vec<Name>) {
    let name = stale.and_then(|ino| mount.inodes.lock().owned_name(ino));
    lost.extend(name.clone());
    mount.kernel.forget_names(lost).await;
    let mut inodes = mount.inodes.lock();
    if let Some((parent, name)) = name.filter(|(parent, name)| inodes.child(*parent, name) == stale)
    {
        inodes.unlink(parent, &name);
    }
}
