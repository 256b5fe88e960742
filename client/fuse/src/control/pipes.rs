//! The pipes of the control directory, through which even a read-only mount accepts input.
//!
//! The kernel refuses to open files of a read-only mount for writing. A named pipe stores no data,
//! so it may be written by anyone whom its mode permits. This process holds the reading end.
//!
//! An open file would keep the mount busy, and nobody could unmount it. So this process opens the
//! pipes through a private copy of the mount (`open_tree(2)`), which is attached to no directory.
//! The copy keeps the file system alive, so it is closed as soon as the kernel's list of mounts
//! shows that the mount is gone from its directory.
//!
//! A text is complete when the last writer closes the pipe.

#![allow(
    unsafe_code,
    reason = "open_tree is a system call without a wrapper here"
)]

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::{Arc, Weak};

use millpond_client::HintList;
use millpond_proto::text::decode_lossy;
use rustix::fs::OFlags;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncReadExt as _, Interest};
use tokio::net::unix::pipe;
use tokio::sync::oneshot;

use super::Control;
use super::entry::{ControlEntry, DIRECTORY};
use super::isolated_open::open_isolated;
use crate::linux::mountinfo;

/// The longest command for `record`, in bytes.
const MAX_COMMAND: u64 = 4096;

/// The most bytes of paths that `refresh` accepts at once.
const MAX_CHANGES: u64 = 1 << 20;

impl Control {
    /// Closes the pipes, so that the file system can end. Does not wait.
    pub(crate) fn close_pipes(&self) {
        self.closing.cancel();
    }

    /// Returns the copy of the mount through which this process opens its own files. There is one
    /// while the pipes are served.
    pub(crate) fn private_copy(&self) -> Option<Arc<OwnedFd>> {
        self.private_copy.lock().upgrade()
    }

    /// Serves the pipes of the mount on `device` until the mount is gone or [`Self::close_pipes`]
    /// is called. The FUSE session must be running: this process opens the pipes through its own
    /// mount.
    pub(crate) async fn serve_pipes(self: Arc<Self>, device: (u32, u32)) {
        let served = async {
            let dir = self.dir.clone();
            let tree = tokio::task::spawn_blocking(move || clone_mount(&dir)).await;
            let tree = Arc::new(tree.map_err(io::Error::other)??);
            *self.private_copy.lock() = Arc::downgrade(&tree);
            tokio::try_join!(
                self.serve_prefetch(&tree),
                self.serve_record(&tree),
                self.serve_refresh(&tree),
                wait_until_unmounted(&self.dir, device),
            )?;
            io::Result::Ok(())
        };
        let ended = tokio::select! {
            ended = served => ended,
            () = self.closing.cancelled() => Ok(()),
        };
        *self.private_copy.lock() = Weak::new();
        match ended {
            Ok(()) => {}
            Err(error) if error.kind() == UNMOUNTED => {}
            Err(error) => tracing::info!(
                %error,
                "the pipes in {DIRECTORY} are not served, so no hints are accepted: this needs CAP_SYS_ADMIN"
            ),
        }
    }

    /// Reads hint lists from `prefetch` and passes them to the client.
    async fn serve_prefetch(self: &Arc<Self>, tree: &Arc<OwnedFd>) -> io::Result<()> {
        let mut pipe = open_pipe(tree, ControlEntry::Prefetch).await?;
        loop {
            let limit = self.fs.hint_list_limit();
            let (text, is_cut) = read_text(&mut pipe, limit).await?;
            // The new end is opened before the old one is closed, so that a writer always finds a
            // reader.
            pipe = open_pipe(tree, ControlEntry::Prefetch).await?;
            if is_cut {
                tracing::warn!(limit, "a hint list is too long: its end was ignored");
            }
            let task = Arc::clone(self);
            // Not on an async thread: a list may have millions of lines.
            let work = tokio::task::spawn_blocking(move || task.prefetch_list(&text));
            work.await.map_err(io::Error::other)?;
        }
    }

    /// Replaces the client's hint list by `text`.
    fn prefetch_list(&self, text: &[u8]) {
        // Drops the previous list first, so that only one is in memory.
        self.fs.reading().start_list(HintList::default());
        let text = decode_lossy(text);
        let inside = self.dir.to_string_lossy();
        let root = self.root();
        self.fs
            .reading()
            .start_list(HintList::parse_mounted(&text, root, &inside));
    }

    /// Reads commands from `record`, which start and stop the recording of traces.
    async fn serve_record(self: &Arc<Self>, tree: &Arc<OwnedFd>) -> io::Result<()> {
        let mut pipe = open_pipe(tree, ControlEntry::Record).await?;
        loop {
            let (text, _) = read_text(&mut pipe, MAX_COMMAND).await?;
            pipe = open_pipe(tree, ControlEntry::Record).await?;
            for line in decode_lossy(&text).lines() {
                let mut words = line.split_whitespace();
                match (words.next(), words.next(), words.next()) {
                    (Some("start"), Some(name), None) => {
                        if let Err(error) = self.fs.record(name) {
                            tracing::warn!(%error, "cannot record a trace");
                        }
                    }
                    (Some("stop"), None, None) => self.fs.stop_record(),
                    (None, ..) => {}
                    _ => tracing::warn!(line, "record takes `start NAME` or `stop`"),
                }
            }
        }
    }

    /// Reads paths from `refresh`, about which the client then forgets what it knows.
    async fn serve_refresh(self: &Arc<Self>, tree: &Arc<OwnedFd>) -> io::Result<()> {
        let mut pipe = open_pipe(tree, ControlEntry::Refresh).await?;
        loop {
            let (text, is_cut) = read_text(&mut pipe, MAX_CHANGES).await?;
            pipe = open_pipe(tree, ControlEntry::Refresh).await?;
            if is_cut {
                tracing::warn!(
                    limit = MAX_CHANGES,
                    "too many paths were written to refresh, and the last ones were ignored: name their directory instead"
                );
            }
            self.refresh_paths(&text).await;
        }
    }
}

/// The error with which [`wait_until_unmounted`] returns. It has to be an error, because only that
/// ends the other tasks of `try_join!`.
const UNMOUNTED: io::ErrorKind = io::ErrorKind::NotConnected;

/// Waits until the mount of `device` is no longer at `dir`, and then returns the error
/// [`UNMOUNTED`].
async fn wait_until_unmounted(dir: &Path, device: (u32, u32)) -> io::Result<()> {
    // The kernel reports the changes since this call. So it comes before the first look at the
    // list, and no unmount is missed.
    let table = File::open("/proc/self/mountinfo")?;
    // SAFETY: a `File` has one descriptor for life, and the `AsyncFd` owns it.
    let table = unsafe { AsyncFd::register_with_interest(table, Interest::PRIORITY) }?;
    loop {
        let entry = mountinfo::mount_at(dir).ok().flatten();
        if entry.map(|entry| entry.device) != Some(device) {
            return Err(UNMOUNTED.into());
        }
        // The kernel reports each change of the list once to every process that has it open.
        let mut changed = table.ready(Interest::PRIORITY).await?;
        changed.clear_ready();
    }
}

/// Reads until no writer has the pipe open. Returns the whole lines that fit into `limit` bytes,
/// and whether there was more. A text within the limit need not end with a line feed.
async fn read_text(pipe: &mut (impl AsyncRead + Unpin), limit: u64) -> io::Result<(Vec<u8>, bool)> {
    let mut text = Vec::new();
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut is_cut = false;
    let mut part = vec![0; 64 << 10];
    loop {
        let len = pipe.read(&mut part).await?;
        if len == 0 {
            break;
        }
        // The rest is read too. Otherwise it would be taken for the beginning of the next text.
        let kept = len.min(limit - text.len());
        text.extend_from_slice(&part[..kept]);
        is_cut |= kept < len;
    }
    if is_cut {
        // The beginning of a path is a path too, but not one that was meant.
        let last = text.iter().rposition(|byte| *byte == b'\n');
        text.truncate(last.map_or(0, |last| last + 1));
    }
    Ok((text, is_cut))
}

/// Opens the reading end of a pipe through the copy of the mount.
async fn open_pipe(tree: &Arc<OwnedFd>, entry: ControlEntry) -> io::Result<pipe::Receiver> {
    let tree = Arc::clone(tree);
    let open = move || {
        let path = format!("{DIRECTORY}/{}", entry.name());
        // Without O_NONBLOCK the call would wait for a writer (fifo(7)).
        open_isolated(&tree, &path, OFlags::RDONLY | OFlags::NONBLOCK)
    };
    // Not on the runtime's threads for blocking work. A runtime that ends waits for those, and this
    // one waits for a request that the same runtime has to answer.
    let (done, opened) = oneshot::channel();
    let thread = std::thread::Builder::new().name("pipe-open".to_owned());
    thread.spawn(move || drop(done.send(open())))?;
    let pipe = opened.await.map_err(io::Error::other)??;
    pipe::Receiver::from_file(File::from(pipe))
}

/// Returns a copy of the mount at `dir` that is attached to no directory.
fn clone_mount(dir: &Path) -> io::Result<OwnedFd> {
    let path = CString::new(dir.as_os_str().as_bytes())?;
    let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC;
    // SAFETY: the path is a C string that lives through the call; nothing else is handed over.
    let fd = unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), flags) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel just gave this descriptor to us alone.
    let tree = unsafe { OwnedFd::from_raw_fd(fd as i32) };
    tracing::debug!(fd = tree.as_raw_fd(), "serving the pipes for hints");
    Ok(tree)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_text_that_is_too_long_loses_only_its_last_lines() {
        // Each is read by itself. The third may fit into what is left although the second does not.
        let [first, second, third]: [&[u8]; 3] = [b"a\n", b"long/path\n", b"b\n"];
        for (limit, kept, cut) in [
            (14, "a\nlong/path\nb\n", false),
            (13, "a\nlong/path\n", true),
            (11, "a\n", true),
            (5, "a\n", true),
            (1, "", true),
        ] {
            let mut pipe = first.chain(second).chain(third);
            let (text, is_cut) = read_text(&mut pipe, limit).await.unwrap();
            assert_eq!((text.as_slice(), is_cut), (kept.as_bytes(), cut), "{limit}");
        }
    }
}
