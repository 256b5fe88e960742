//! Keeps a SQLite file to one host at a time. Its log needs memory that all its processes share, so
//! a second host damages it merely by opening it.
//!
//! A file beside the database names the host. Its processes have a shared lock on that file. Some
//! file servers do not pass locks on, so sessions also write there when their lease ends.

use std::fs::{self, File, Metadata, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::environment::host_name;

use super::beside;
use crate::database::{nanos, pack_time};
use crate::failure::{Failure, Result};

const SUFFIX: &str = "-host";

/// Bytes of the file. It is overwritten in place, which also works on a full disk.
const RECORD_LEN: usize = 256;

/// Longest wait for a process of another host that is just ending.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Claim {
    path: PathBuf,
    own: Holder,
    is_lost: AtomicBool,
    _locked: File,
}

/// The content of the file.
#[derive(Debug)]
struct Holder {
    /// The end of the lease of its last heartbeat.
    until: i64,
    /// Names the kernel and the device. Processes share pages if they have both in common, also
    /// in containers with different host names.
    view: String,
    host: String,
}

impl Holder {
    fn read(file: &File) -> io::Result<Option<Self>> {
        let mut bytes = [0; RECORD_LEN];
        let len = file.read_at(&mut bytes, 0)?;
        let text = String::from_utf8_lossy(&bytes[..len]);
        let mut words = text.trim().splitn(3, ' ');
        let first = words.next().zip(words.next());
        Ok(first.map(|(until, view)| Self {
            until: until.parse().unwrap_or_default(),
            view: view.to_owned(),
            host: words.next().unwrap_or_default().to_owned(),
        }))
    }

    fn write(&self, file: &File, until: i64) -> io::Result<()> {
        let text = format!("{until:020} {} {}", self.view, self.host);
        file.write_all_at(format!("{text:RECORD_LEN$}").as_bytes(), 0)
    }
}

impl Claim {
    /// Claims the `database` with these attributes for this host, beside its other processes.
    pub(super) fn take(database: &Path, attributes: &Metadata) -> Result<Self> {
        let (path, host, begun) = (beside(database, SUFFIX), host_name(), Instant::now());
        let kernel = fs::read_to_string("/proc/sys/kernel/random/boot_id");
        let kernel = kernel.as_deref().unwrap_or(&host).trim();
        let view = format!("{kernel}/{}", attributes.dev());
        let own = Holder {
            until: 0,
            view,
            host,
        };
        loop {
            let file = open(&path, attributes)?;
            let Some(other) = join(&file, &own)? else {
                return Ok(Self {
                    path,
                    own,
                    is_lost: AtomicBool::new(false),
                    _locked: file,
                });
            };
            drop(file);
            if begun.elapsed() > HANDOVER_TIMEOUT {
                let cause = format!(
                    "its SQLite file is in use on {}, and serves one host at a time; unmount it \
                     there, or move the volume to PostgreSQL with `millpond volume backup` and \
                     `restore`",
                    other.host
                );
                return Err(Failure::Refused(Refusal::InUse, cause));
            }
            #[expect(clippy::disallowed_methods, reason = "the other host tells nobody")]
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Reports whether a process has claimed `database`, which may have been deleted since.
    pub(super) fn is_held(database: &Path) -> bool {
        File::open(beside(database, SUFFIX)).is_ok_and(|file| is_locked(&file))
    }

    /// Keeps other hosts away for `lease` from now, unless one has taken over meanwhile.
    pub(super) fn extend(&self, lease: Duration) {
        // Opening fetches the file from a server, and closing sends it.
        let opened = File::options().read(true).write(true).open(&self.path);
        let extended = opened.and_then(|file| {
            if Holder::read(&file)?.is_some_and(|it| it.view != self.own.view) {
                self.is_lost.store(true, Relaxed);
            }
            match self.is_lost.load(Relaxed) {
                true => Ok(()),
                false => self.own.write(&file, now() + nanos(lease)),
            }
        });
        if let Err(error) = extended {
            tracing::debug!(path = %self.path.display(), %error, "only the lock keeps the claim");
        }
    }

    pub(super) fn check(&self) -> Result<()> {
        let cause = "another host has taken over its SQLite file; unmount the volume here";
        match self.is_lost.load(Relaxed) {
            true => Err(Failure::new(ErrorKind::Corrupt, cause)),
            false => Ok(()),
        }
    }
}

/// Opens the file. A new one gets the owner and the mode of the `database`.
fn open(path: &Path, database: &Metadata) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    let no_link = rustix::fs::OFlags::NOFOLLOW.bits().cast_signed();
    let file = match options
        .custom_flags(no_link)
        .clone()
        .create_new(true)
        .open(path)
    {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return options.open(path),
        made => made?,
    };
    // Only root may give it away, and only root would lock the owner out.
    let _ = fchown(&file, Some(database.uid()), Some(database.gid()));
    let _ = file.set_permissions(database.permissions());
    Ok(file)
}

/// Takes the exclusive lock, or reports that others have one. A file system without locks has none.
fn is_locked(file: &File) -> bool {
    matches!(file.try_lock(), Err(TryLockError::WouldBlock))
}

/// Takes a shared lock, and enters `own` if the file is free. Returns any other holder.
fn join(file: &File, own: &Holder) -> io::Result<Option<Holder>> {
    if !is_locked(file) {
        match Holder::read(file)? {
            Some(last) if last.view == own.view => {}
            // The locks of this host can be trusted, so it need not wait after a reboot.
            Some(last) if last.host != own.host && last.until > now() => return Ok(Some(last)),
            _ => own.write(file, 0).and_then(|()| file.sync_data())?,
        }
    }
    // The exclusive lock ends before this one begins, so another host may come in between.
    let _ = file.lock_shared();
    Ok(Holder::read(file)?.filter(|holder| holder.view != own.view))
}

fn now() -> i64 {
    pack_time(SystemTime::now())
}
