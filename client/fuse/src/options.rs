//! The options of a mount, and the [`settings`] from which programs make them.

pub(crate) mod lock_scope;
pub(crate) mod log_names;
pub(crate) mod page_cache_mode;
pub mod settings;

use std::sync::Arc;

use millpond_process::limits::usable_cpus;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;

use crate::metrics::FuseMetrics;
use crate::mounting::mount_error::MountError;
use crate::mounting::mount_flags::MountFlag;
use crate::mounting::unmount::SOURCE_PREFIX;
use lock_scope::LockScope;
use log_names::LogNames;
use page_cache_mode::PageCacheMode;

/// Options for the appearance of a mount to its users (owners and modes where the store has none),
/// for access to it, and for the kernel's use of it.
///
/// The time for which the kernel caches names and attributes is not set here. It follows from the
/// client's metadata mode: as long as the client itself considers them valid.
#[derive(Debug, Clone)]
pub struct MountOptions {
    /// Owner of files whose store records none. Default: the user of this process.
    pub uid: u32,
    /// Group of files whose store records none. Default: the group of this process.
    pub gid: u32,
    /// Permission bits of files whose store records none, before `umask`. Default: 0644.
    pub file_mode: u32,
    /// Permission bits of directories whose store records none, before `umask`. Default: 0755.
    pub dir_mode: u32,
    /// Bits removed from `file_mode` and `dir_mode`. Default: 0.
    pub umask: u32,
    /// Lets other users access the mount, within the permissions of its files. Needs root, or
    /// `user_allow_other` in `/etc/fuse.conf`. Default: off.
    pub allow_other: bool,
    /// The name that `df` and `mount` show after `millpond:`, such as the URI of the store.
    pub fs_name: String,
    /// Threads that read requests from the kernel and answer those that need no waiting, 1 to 64.
    /// Default: 2 to 4, and on hosts with more than 12 CPUs a third of them, up to 32.
    pub threads: usize,
    /// The kernel's readahead for one sequential reader in KiB, set after mounting if this process
    /// may. 0 keeps the kernel's default of 128 KiB. Default: 128.
    // Each page fault of a mapping reads this much. Streams have the client's own readahead.
    pub read_ahead_kb: u32,
    /// The kernel opens and closes files without a request, so that opening costs what it costs on
    /// a local file system. A replaced file then has a new inode, also if it was not open, and an
    /// opened file is as fresh as the cached name. Needs a read-only mount, and excludes
    /// passthrough. Such files cannot bypass the page cache, so with [`PageCacheMode::Auto`] this
    /// begins after many small files were opened, and with [`PageCacheMode::Never`] not at all.
    /// Default: off.
    pub kernel_opens: bool,
    /// Refuses every change with EROFS before any store is asked. If off, the stores decide, and
    /// the kernel sends a request for each open. Default: on.
    pub read_only: bool,
    /// Flags that the kernel enforces. Default: none.
    pub flags: Vec<MountFlag>,
    /// The directory of the namespace that becomes the root of the mount. Default: `/`.
    pub subtree: String,
    /// The memory limit of the process that `.millpond/config` shows, in bytes.
    pub memory_limit: Option<u64>,
    /// Returns the bytes that the process's allocator has handed out, for `.millpond/stats`.
    /// Default: `None`.
    pub allocated: Option<fn() -> Option<u64>>,
    /// Lets the kernel read files itself that the cache directory holds completely, if kernel and
    /// rights allow it. Ignored with [`kernel_opens`](Self::kernel_opens). Default: on.
    pub passthrough: bool,
    /// Decides which files bypass the kernel's page cache. Default: [`PageCacheMode::Auto`].
    pub page_cache: PageCacheMode,
    /// Saves the state from which another process can [take the mount over](crate::takeover).
    /// Default: off.
    pub survives_process: bool,
    /// Has the kernel repeat, after a takeover, the requests that the dead process had received
    /// (Linux 6.9). Otherwise they fail with ECONNABORTED. Default: on.
    pub resend: bool,
    /// Offers extended attributes. Without them, the kernel sends one request less for each written
    /// file. Default: on.
    pub xattr: bool,
    /// The keeper of `flock` and `fcntl` locks. Any but this host needs
    /// [`kernel_opens`](Self::kernel_opens) off. Default: this host.
    pub locks: LockScope,
    /// Lets the file of a killed program replace the stored one, unless the mount is stopped with
    /// the program. Default: off, the store keeps its version of a file that was being written anew.
    pub send_killed: bool,
    /// The names of files that are logs, however they are opened. Default: [`LogNames::DEFAULT`].
    pub log_names: LogNames,
    /// The metrics that the mount updates. Default: `None`, metrics that are not exported.
    pub metrics: Option<Arc<FuseMetrics>>,
    /// The metrics that `.millpond/metrics` shows. Default: `None`, the file is empty.
    pub registry: Option<Arc<Mutex<Registry>>>,
    /// The address of the process's admin endpoint that `.millpond/config` shows. Default: `None`.
    pub admin: Option<std::net::SocketAddr>,
}

impl Default for MountOptions {
    fn default() -> Self {
        Self {
            uid: nix::unistd::geteuid().as_raw(),
            gid: nix::unistd::getegid().as_raw(),
            file_mode: 0o644,
            dir_mode: 0o755,
            umask: 0,
            allow_other: false,
            fs_name: String::new(),
            threads: Self::threads_for(usable_cpus(None)),
            read_ahead_kb: 128,
            kernel_opens: false,
            read_only: true,
            flags: Vec::new(),
            subtree: "/".to_owned(),
            memory_limit: None,
            allocated: None,
            passthrough: true,
            page_cache: PageCacheMode::Auto,
            survives_process: false,
            resend: true,
            xattr: true,
            locks: LockScope::Host,
            send_killed: false,
            log_names: LogNames::default(),
            metrics: None,
            registry: None,
            admin: None,
        }
    }
}

impl MountOptions {
    /// Returns the [`threads`](Self::threads) of a process that uses `cpus` CPUs.
    pub fn threads_for(cpus: usize) -> usize {
        // Each takes about 10,000 small files a second.
        cpus.clamp(2, 4).max(cpus / 3).min(32)
    }

    /// Rejects options with invalid values, and those that exclude each other.
    pub(crate) fn validate(&self) -> Result<(), MountError> {
        let invalid = |setting, why| Err(MountError::Setting { setting, why });
        if (!self.locks.is_host() && self.kernel_opens)
            || (self.locks.is_everywhere() && self.passthrough)
        {
            let why = "cluster locks exclude kernel opens and passthrough, because the kernel must \
                       send a request for each open";
            return invalid("locks", why);
        }
        if !(1..=64).contains(&self.threads) {
            return invalid("threads", "it must be 1 to 64");
        }
        if self.kernel_opens && !self.read_only {
            return invalid("kernel opens", "they need a read-only mount");
        }
        for (setting, mode) in [
            ("file mode", self.file_mode),
            ("directory mode", self.dir_mode),
            ("umask", self.umask),
        ] {
            if mode & !0o7777 != 0 {
                return invalid(setting, "it must be permission bits, 0 to 7777 octal");
            }
        }
        Ok(())
    }

    /// Returns the mount's source for the kernel's list of mounts: `millpond`, or `millpond:` and
    /// [`fs_name`](Self::fs_name). It identifies a Millpond mount.
    pub(crate) fn source(&self) -> String {
        // fusermount takes its options as one list, separated by commas.
        let name: String = self
            .fs_name
            .chars()
            .map(|c| if c == ',' || c.is_control() { '_' } else { c })
            .take(512)
            .collect();
        match name.as_str() {
            "" => SOURCE_PREFIX.to_owned(),
            name => format!("{SOURCE_PREFIX}:{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_begins_with_millpond_and_has_no_comma() {
        let named = |name: &str| MountOptions {
            fs_name: name.to_owned(),
            ..MountOptions::default()
        };
        assert_eq!(named("").source(), "millpond");
        assert_eq!(named("s3://b/p").source(), "millpond:s3://b/p");
        assert_eq!(named("a,rw\nb").source(), "millpond:a_rw_b");
    }
}
