//! Files that the kernel reads from the cache directory itself (FUSE passthrough).
//!
//! This is decided when a file is opened, and for the whole file: the disk tier must hold all of
//! it, verified. All reads and mappings then go to the file in the tier, and send no requests.
//!
//! The kernel does not mix modes. While an inode is open in one mode, cached by FUSE or passed
//! through to a file, every further open must be answered in the same mode and with the same file,
//! or the application's `open` fails with `EIO`. So later handles get what the first one got. Opens
//! are counted until their release arrives. The kernel sends that after it has freed its own state,
//! so an inode is never considered closed too early.

use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};

use fuser::{InitFlags, KernelConfig};
use millpond_client::Backing;
use parking_lot::Mutex;

use crate::linux::backing_file::BackingFile;
use crate::linux::proc_status::has_sys_admin;
use crate::metrics::Passthrough;

/// The files of one mount that are passed through.
#[derive(Debug)]
pub(crate) struct PassthroughFiles {
    /// False if passthrough is switched off, or there is no cache directory.
    is_wanted: bool,
    /// The state since passthrough was given up, and the reason for that.
    refusal: OnceLock<(Passthrough, &'static str)>,
    /// The mount's connection to the kernel. Set right after the session is made, before its first
    /// request.
    connection: OnceLock<Arc<OwnedFd>>,
    open: Mutex<OpenModes<RegisteredFile>>,
}

/// A file of the disk tier that is registered with the kernel. Fields are dropped in order: the
/// kernel's registration ends before the tier may evict the file.
#[derive(Debug)]
pub(crate) struct RegisteredFile {
    pub(crate) kernel_file: BackingFile,
    /// `None` if an earlier process has registered the file, and the tier no longer has it.
    _file: Option<Backing>,
}

impl PassthroughFiles {
    pub(crate) fn new(is_wanted: bool) -> Self {
        Self {
            is_wanted,
            refusal: OnceLock::new(),
            connection: OnceLock::new(),
            open: Mutex::new(OpenModes::new()),
        }
    }

    /// Sets the connection at which files are registered.
    pub(crate) fn set_connection(&self, connection: &Arc<OwnedFd>) {
        // It is set once for each mount.
        let _ = self.connection.set(Arc::clone(connection));
    }

    /// Returns whether the kernel may read files itself.
    pub(crate) fn state(&self) -> Passthrough {
        match self.refusal.get() {
            Some((state, _)) => *state,
            None if self.is_wanted => Passthrough::Available,
            None => Passthrough::Off,
        }
    }

    /// Returns the reason why nothing is passed through, for users; `None` if files are. `has_tier`
    /// tells whether the mount has a cache directory.
    pub(crate) fn reason_off(&self, has_tier: bool) -> Option<&'static str> {
        match self.refusal.get() {
            Some((_, reason)) => Some(reason),
            None if self.is_wanted => None,
            None if has_tier => Some("it is switched off"),
            None => Some("there is no cache directory"),
        }
    }

    /// Requests passthrough from the kernel and logs the result.
    pub(crate) fn negotiate(&self, config: &mut KernelConfig) {
        if !self.is_wanted {
            return;
        }
        let can = config.add_capabilities(InitFlags::FUSE_PASSTHROUGH).is_ok()
            && config.set_max_stack_depth(STACK_DEPTH).is_ok();
        if !can {
            self.give_up(
                Passthrough::NoKernel,
                "the kernel does not support it (Linux 6.9 does)",
            );
        } else if has_sys_admin() == Some(false) {
            self.give_up(Passthrough::NoRight, "this process lacks CAP_SYS_ADMIN");
        } else {
            tracing::info!(
                "passthrough is on: the kernel reads files that the cache directory holds completely"
            );
        }
    }

    /// Counts an open of `ino`. Returns the registered file if the open is to be passed through,
    /// `None` if FUSE serves it. `file` provides the file in the disk tier, and is called only for
    /// the first open. Each call needs a call of [`count_release`](Self::count_release).
    pub(crate) fn count_open(
        &self,
        ino: u64,
        file: impl FnOnce() -> Option<Backing>,
    ) -> Option<Arc<RegisteredFile>> {
        if !self.is_wanted {
            return None;
        }
        // The file is registered with the lock held, so that a second open waits for the result and
        // gets the same one.
        self.open.lock().enter(ino, || {
            if self.refusal.get().is_some() {
                return None;
            }
            let (connection, file) = (self.connection.get()?, file()?);
            match BackingFile::new(connection, &file) {
                Ok(kernel_file) => Some(RegisteredFile {
                    kernel_file,
                    _file: Some(file),
                }),
                Err(error) => {
                    self.note_refusal(&error);
                    None
                }
            }
        })
    }

    /// Counts a handle of an earlier process on `ino`. `registration` is the kernel's number of the
    /// file that it is passed through to, and `file` provides that file in the disk tier.
    pub(crate) fn resume_open(
        &self,
        ino: u64,
        registration: Option<u32>,
        file: impl FnOnce() -> Option<Backing>,
    ) {
        if !self.is_wanted {
            return;
        }
        self.open.lock().enter(ino, || {
            let kernel_file = BackingFile::inherited(self.connection.get()?, registration?);
            Some(RegisteredFile {
                kernel_file,
                _file: file(),
            })
        });
    }

    /// Reports whether `ino` is open and passed through.
    pub(crate) fn is_passed_through(&self, ino: u64) -> bool {
        let passed = |inode: &OpenMode<RegisteredFile>| inode.passed.is_some();
        self.is_wanted && self.open.lock().inodes.get(&ino).is_some_and(passed)
    }

    /// Counts the release of an open that [`count_open`](Self::count_open) counted.
    pub(crate) fn count_release(&self, ino: u64) {
        if self.is_wanted {
            let gone = self.open.lock().leave(ino);
            // Dropped after the lock is released: closing the file may take a moment.
            drop(gone);
        }
    }

    /// Gives passthrough up if `error`, from registering a file, means that no file can be
    /// registered.
    fn note_refusal(&self, error: &io::Error) {
        match error.raw_os_error() {
            Some(libc::EPERM) => self.give_up(Passthrough::NoRight, "the kernel refuses (EPERM)"),
            // ELOOP stands for a stacked file system, such as an overlay.
            Some(libc::ELOOP | libc::EOPNOTSUPP | libc::ENOTTY | libc::EINVAL) => {
                self.give_up(
                    Passthrough::NoKernel,
                    "the kernel does not support it for the file system of the cache directory",
                );
            }
            _ => tracing::debug!(%error, "cannot register a file for passthrough"),
        }
    }

    /// Switches passthrough off for the rest of the mount and logs the reason.
    fn give_up(&self, state: Passthrough, reason: &'static str) {
        // Later refusals follow from the first one.
        let _ = self.refusal.set((state, reason));
        tracing::info!(
            reason,
            "passthrough is off: all files are read through the mount"
        );
    }
}

/// Number of stacked file systems that may lie below the mount. The file system of the cache
/// directory must not be stacked itself, as an overlay is.
const STACK_DEPTH: u32 = 1;

/// The mode in which each inode is open: passed through or not.
///
/// Invariant: all open handles of an inode have the same mode and file.
#[derive(Debug)]
struct OpenModes<T> {
    inodes: HashMap<u64, OpenMode<T>>,
}

/// The mode of one inode.
#[derive(Debug)]
struct OpenMode<T> {
    opens: u32,
    /// The file that the inode is passed through to; `None` if FUSE serves it.
    passed: Option<Arc<T>>,
}

impl<T> OpenModes<T> {
    fn new() -> Self {
        Self {
            inodes: HashMap::new(),
        }
    }

    /// Counts an open of `ino`. The first open calls `pass` to choose the mode.
    fn enter(&mut self, ino: u64, pass: impl FnOnce() -> Option<T>) -> Option<Arc<T>> {
        let inode = self.inodes.entry(ino).or_insert_with(|| OpenMode {
            opens: 0,
            passed: pass().map(Arc::new),
        });
        inode.opens += 1;
        inode.passed.clone()
    }

    /// Counts a release. After the last one, returns the file that is no longer needed.
    fn leave(&mut self, ino: u64) -> Option<Arc<T>> {
        let inode = self.inodes.get_mut(&ino)?;
        inode.opens -= 1;
        if inode.opens > 0 {
            return None;
        }
        self.inodes.remove(&ino)?.passed
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Opens and closes three inodes in random order. The mode is chosen again after the last
        /// close.
        #[test]
        fn all_handles_of_an_inode_have_the_same_mode(
            ops in proptest::collection::vec((0u64..3, any::<bool>(), any::<bool>()), 0..100),
        ) {
            let mut inodes = OpenModes::new();
            let mut held: HashMap<u64, Vec<Option<Arc<usize>>>> = HashMap::new();
            for (step, (ino, open, whole)) in ops.into_iter().enumerate() {
                let handles = held.entry(ino).or_default();
                if open {
                    let got = inodes.enter(ino, || whole.then_some(step));
                    match handles.first() {
                        Some(first) => prop_assert_eq!(&got, first),
                        None => prop_assert_eq!(got.as_deref(), whole.then_some(&step)),
                    }
                    handles.push(got);
                } else if let Some(handle) = handles.pop() {
                    let gone = inodes.leave(ino);
                    prop_assert_eq!(gone.is_some(), handles.is_empty() && handle.is_some());
                }
            }
            held.retain(|_, handles| !handles.is_empty());
            prop_assert_eq!(inodes.inodes.len(), held.len());
        }
    }
}
