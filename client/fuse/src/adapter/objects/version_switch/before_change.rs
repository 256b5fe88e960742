//! Gives an open file the appends of other hosts before its first change.
//!
//! The kernel asks for no attributes before a write or truncation. That would be made to the shorter
//! version, whose upload would drop the appends. An ordinary switch waits for all pages, of which
//! the change may have one locked.

use std::sync::Arc;
use std::time::Duration;

use millpond_client::{Draft, FileHandle};

use super::old_version::OldVersion;
use super::{open_continuation, read_continued};
use crate::adapter::MountState;

/// Interval at which a change looks whether a running switch has brought the appends.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// Reports whether the unchanged `draft` of `ino` lacks appends that other hosts have announced.
pub(in crate::adapter) fn lacks_appends(mount: &MountState, ino: u64, draft: &Draft) -> bool {
    let Some(version) = draft.version().filter(|_| !draft.is_changed()) else {
        return false;
    };
    let size = draft.size();
    // The inode has missed an append that was announced before its own upload had an answer.
    let is_recent = mount.kernel.recent_appends().continue_from(version);
    is_recent || mount.inodes.lock().has_appends_beyond(ino, size)
}

/// Gives `draft` the appends that it lacks, or leaves it as it is if they cannot be fetched. This
/// must run to its end.
pub(in crate::adapter) async fn take_appends(mount: &MountState, ino: u64, draft: &Arc<Draft>) {
    while lacks_appends(mount, ino, draft) {
        let group = mount.inodes.lock().handle_group(ino);
        if let Ok(_switching) = tokio::time::timeout(LOOK_INTERVAL, group.switch_lock.lock()).await
        {
            Box::pin(switch(mount, ino, draft)).await;
            return;
        }
    }
}

/// Moves `draft` to the version that continues its own. The caller holds the `switch_lock`.
async fn switch(mount: &MountState, ino: u64, draft: &Arc<Draft>) -> Option<()> {
    let old = OldVersion::of_inode(mount, ino)?;
    let later = fetch_continuation(mount, ino).await?;
    let size = Some(later.attr().size).filter(|size| *size > old.attr.size)?;
    (mount.inodes.lock()).begin_switch(ino, draft, old.version, old.attr);
    draft.move_base(Some(old.version), later).await;
    // The last page has zeros behind the old end.
    mount.kernel.drop_wrong_pages(ino, (old.attr.size, 1)).await;
    // Until it has the size, the kernel may fill that page again and cut it at the old end.
    mount.kernel.report_growth(ino, draft).await;
    let mut inodes = mount.inodes.lock();
    inodes.finish_switch(ino);
    inodes.carry_read_bytes(ino, size, true);
    Some(())
}

/// Returns a version that continues that of `ino`, with all bytes cached that a change copies. The
/// versions of a busy log are gone before the change could fetch them.
async fn fetch_continuation(mount: &MountState, ino: u64) -> Option<Arc<FileHandle>> {
    let path = mount.inodes.lock().current_path(ino)?;
    let later = open_continuation(mount, ino, &path).await?;
    if later.attr().size > Draft::COPIED_UP {
        return Some(later);
    }
    let read = read_continued(mount, ino, Ok(later), 0, Draft::COPIED_UP as u32).await;
    read.ok().map(|(later, _)| later)
}
