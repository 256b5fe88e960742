//! The requirements of every mount on the kernel: when it is mounted, at its first request, and at
//! each open.

use fuser::{Config, FopenFlags, InitFlags, KernelConfig, MountOption, SessionACL};

use crate::options::MountOptions;

/// Returns the mount options and the thread settings of the session.
pub(crate) fn config(options: &MountOptions) -> Config {
    let mut config = Config::default();
    config.mount_options = vec![
        if options.read_only {
            MountOption::RO
        } else {
            MountOption::RW
        },
        MountOption::NoSuid,
        MountOption::NoDev,
        MountOption::NoAtime,
        // The kernel checks permissions, with the attributes that the mount reports.
        MountOption::DefaultPermissions,
        MountOption::FSName(options.source()),
        MountOption::Subtype("millpond".to_owned()),
    ];
    let flags = options.flags.iter().filter_map(|flag| flag.option());
    config.mount_options.extend(flags);
    config.acl = if options.allow_other {
        SessionACL::All
    } else {
        SessionACL::Owner
    };
    config.n_threads = Some(options.threads);
    // Each thread gets a descriptor of its own. Otherwise all would share one queue of requests in
    // progress, and its lock. But the kernel ends the requests of a descriptor when it is closed,
    // and fuser does not lend the copies, so a supervisor could not keep them.
    config.clone_fd = !options.survives_process;
    config
}

/// Requests the FUSE capabilities that this adapter uses. Those that an older kernel lacks are left
/// out.
pub(crate) fn negotiate(config: &mut KernelConfig) {
    let wanted = [
        InitFlags::FUSE_ASYNC_READ,
        // Otherwise `io_submit` and io_uring wait for each direct read before they send the next.
        InitFlags::FUSE_ASYNC_DIO,
        InitFlags::FUSE_PARALLEL_DIROPS,
        InitFlags::FUSE_DO_READDIRPLUS,
        InitFlags::FUSE_READDIRPLUS_AUTO,
        InitFlags::FUSE_MAX_PAGES,
        // Saves a request for `security.capability` before each write: see `adapter::setid_bits`.
        InitFlags::FUSE_HANDLE_KILLPRIV_V2,
        // Pages are dropped when an open finds another version, and only then. By default the
        // kernel would also drop them when a listing shows another modification time.
        InitFlags::FUSE_EXPLICIT_INVAL_DATA,
        InitFlags::FUSE_BIG_WRITES,
        // Files that bypass the page cache can still be mapped shared.
        InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
        // Look-ups by inode number, for NFS: see `adapter::lookup_by_inode`.
        InitFlags::FUSE_EXPORT_SUPPORT,
        // For containers with user namespaces. fuser accepts it only with `allow_other`.
        InitFlags::FUSE_ALLOW_IDMAP,
    ];
    // Not FUSE_CACHE_SYMLINKS: see `link_targets`. Not FUSE_ATOMIC_O_TRUNC: the kernel refuses to
    // truncate a running program (ETXTBSY), but with this flag only after the open has emptied it.
    for flag in wanted {
        if config.add_capabilities(flag).is_err() {
            tracing::debug!(?flag, "the kernel lacks a FUSE capability");
        }
    }
    // It changes the layout of `setxattr`. A connection keeps the layout that its first process
    // chose, and processes of other releases take it over.
    config.remove_capabilities(InitFlags::FUSE_SETXATTR_EXT);
    // The kernel may lower these values; any result works.
    let _ = config.set_max_write(MAX_REQUEST);
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let in_flight = (cpus * BACKGROUND_PER_CPU).clamp(64, 1024) as u16;
    let _ = config.set_max_background(in_flight);
    let _ = config.set_congestion_threshold(in_flight / 4 * 3);
}

/// Has the kernel send lock requests, which it otherwise handles itself.
///
/// # Errors
/// If the kernel cannot: locks would then hold for this host only, without anybody noticing.
pub(crate) fn negotiate_locks(config: &mut KernelConfig) -> std::io::Result<()> {
    let wanted = InitFlags::FUSE_POSIX_LOCKS | InitFlags::FUSE_FLOCK_LOCKS;
    config.add_capabilities(wanted).map_err(|lacks| {
        std::io::Error::other(format!(
            "this kernel cannot send lock requests to a mount, because it lacks {lacks:?}: use locks for this host only"
        ))
    })
}

/// Returns the flags of the reply to an open. `keep_pages` keeps the pages that the kernel has
/// cached. `writes` has the kernel send a request for each `close`.
pub(crate) const fn open_flags(keep_pages: bool, writes: bool) -> FopenFlags {
    let flags = match writes {
        true => FopenFlags::empty(),
        false => FopenFlags::FOPEN_NOFLUSH,
    };
    match keep_pages {
        true => flags.union(FopenFlags::FOPEN_KEEP_CACHE),
        false => flags,
    }
}

/// Returns the flag of the reply to an open that has reads and writes bypass the page cache, if they
/// are to be `direct`.
pub(crate) const fn direct_flag(direct: bool) -> FopenFlags {
    match direct {
        true => FopenFlags::FOPEN_DIRECT_IO,
        false => FopenFlags::empty(),
    }
}

/// Raises the kernel's readahead of the mount on `device` to `kb` KiB, if this process may. FUSE
/// can negotiate 128 KiB at most; more must be set in `/sys`.
pub(crate) fn raise_read_ahead((major, minor): (u32, u32), kb: u32) {
    if kb == 0 {
        return;
    }
    let file = format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb");
    let raised = std::fs::read_to_string(&file).and_then(|before| {
        let before = before.trim().parse().unwrap_or(0);
        if before < kb {
            std::fs::write(&file, kb.to_string())?;
        }
        Ok(before)
    });
    match raised {
        Ok(before) => tracing::debug!(before, kb, "set the kernel's readahead"),
        Err(error) => tracing::debug!(
            %error,
            "the kernel's readahead stays at its default; root can raise it in /sys/class/bdi"
        ),
    }
}

/// Size of the largest request in bytes. It divides the block size, so an aligned request never
/// crosses a block boundary.
pub(crate) const MAX_REQUEST: u32 = 1 << 20;

/// The most background requests for each CPU that the kernel has in flight. Nearly every read into
/// the page cache is one.
const BACKGROUND_PER_CPU: usize = 4;
