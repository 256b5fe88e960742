//! A limit on the sum of the sizes of a mount's files.
//!
//! A mount has a quota if its state directory has the file [`QUOTA_FILE`] when it starts. Object stores do not know the
//! size of a directory, so the mount lists its tree, and adds what it has written since. It does that only while it is
//! written to or asked for its size.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use millpond_client::{ClientError, Draft, FileSystem, Space, WalkStep};
use millpond_proto::{ErrorKind, Refusal};
use parking_lot::Mutex;

use crate::tasks::Tasks;

/// Name of the file in a mount's state directory that holds its quota in bytes, or 0 for none. It may be replaced while
/// the mount runs.
pub const QUOTA_FILE: &str = "quota";

/// The quota of a mount.
#[derive(Debug)]
pub(crate) struct Quota {
    fs: FileSystem,
    tasks: Tasks,
    /// The file with the limit; `None` if the mount has no quota.
    file: Option<PathBuf>,
    /// The directory of the namespace that is limited.
    root: String,
    account: Mutex<QuotaAccount>,
    /// Held while the tree is listed.
    listing: Arc<tokio::sync::Mutex<()>>,
}

/// The limit and the usage, in bytes.
#[derive(Debug, Default)]
struct QuotaAccount {
    /// 0 for none.
    limit: u64,
    /// The last measurement; `None` before the first.
    measured: Option<Measurement>,
    /// Growth that was admitted since the mount started.
    admitted: u64,
    /// True if a write has waited for a measurement. Later ones do not wait for the first, which may take minutes.
    has_waited: bool,
}

/// The result of listing the tree.
#[derive(Debug, Clone, Copy)]
struct Measurement {
    bytes: u64,
    entries: u64,
    /// [`QuotaAccount::admitted`] when the listing began. Later growth may be missing in `bytes`.
    admitted_before: u64,
    /// True if a write has started the listing. Its bytes may then be counted twice, or not at all.
    is_rough: bool,
    began: Instant,
    /// Time from which the tree is listed again for the changes of other hosts.
    expires: Instant,
}

impl Quota {
    /// Returns the quota of the directory `root` of `fs`. It admits everything unless the state
    /// directory has the file.
    pub(crate) fn new(fs: &FileSystem, tasks: &Tasks, root: &str) -> Self {
        let state_dir = &fs.config().state_dir;
        let file = state_dir.join(QUOTA_FILE);
        let quota = Self {
            fs: fs.clone(),
            tasks: tasks.clone(),
            file: (!state_dir.as_os_str().is_empty() && file.is_file()).then_some(file),
            root: root.to_owned(),
            account: Mutex::default(),
            listing: Arc::default(),
        };
        quota.read_limit();
        quota
    }

    /// Reports whether there is a limit at present.
    pub(crate) fn is_limited(&self) -> bool {
        self.read_limit() > 0
    }

    /// Admits that `draft` grows to `end` bytes, if that can be decided at once. If not, the caller
    /// asks [`Self::admit`].
    pub(crate) fn try_admit(self: &Arc<Self>, draft: &Draft, end: u64) -> bool {
        if self.file.is_none() {
            return true;
        }
        let growth = end.saturating_sub(draft.size());
        if growth == 0 {
            return true;
        }
        let mut account = self.account.lock();
        let is_known = account.limit == 0 || account.measured.is_some() || account.has_waited;
        let is_admitted = is_known && account.admit(growth);
        let is_due = account.needs_measurement(Instant::now());
        drop(account);
        if is_due && let Ok(turn) = Arc::clone(&self.listing).try_lock_owned() {
            self.start_listing(turn, true);
        }
        is_admitted
    }

    /// Admits that `draft` grows to `end` bytes. Before it refuses, it looks for a raised limit and
    /// for removed files.
    ///
    /// # Errors
    /// Refused as `Quota`.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        draft: &Draft,
        end: u64,
    ) -> Result<(), ClientError> {
        if self.try_admit(draft, end) {
            return Ok(());
        }
        let (growth, now) = (end.saturating_sub(draft.size()), Instant::now());
        let limit = self.read_limit();
        if self.try_admit(draft, end) {
            return Ok(());
        }
        if growth <= limit {
            self.measure(now, now + MEASURE_TIMEOUT).await;
            self.account.lock().has_waited = true;
        }
        match self.account.lock().admit(growth) {
            true => Ok(()),
            false => Err(ClientError::Refused {
                action: "extend",
                path: draft.path().unwrap_or_default(),
                refusal: Refusal::Quota,
            }),
        }
    }

    /// Returns the limit as the size of the mount, and its unused part.
    pub(crate) async fn space(self: &Arc<Self>) -> Space {
        let now = Instant::now();
        let is_rough = self.account.lock().measured.is_some_and(|it| it.is_rough);
        if is_rough || self.account.lock().needs_measurement(now) {
            self.measure(now, now + STATFS_TIMEOUT).await;
        }
        let account = self.account.lock();
        let entries = account.measured.map_or(0, |it| it.entries);
        Space {
            bytes: account.limit,
            free: account.limit.saturating_sub(account.used()),
            files: MOST_FILES,
            files_free: MOST_FILES.saturating_sub(entries),
        }
    }

    /// Reads the limit again, and returns it. Keeps the old one if the file is not readable.
    fn read_limit(&self) -> u64 {
        let Some(file) = &self.file else {
            return 0;
        };
        let text = fs::read_to_string(file).unwrap_or_default();
        let mut account = self.account.lock();
        account.limit = text.trim().parse().unwrap_or(account.limit);
        account.limit
    }

    /// Waits for a measurement that began after `since`, but not beyond `deadline`.
    async fn measure(self: &Arc<Self>, since: Instant, deadline: Instant) {
        let waiting = async {
            loop {
                let turn = Arc::clone(&self.listing).lock_owned().await;
                let measured = self.account.lock().measured;
                if measured.is_some_and(|it| it.began >= since)
                    || self.tasks.ending().is_cancelled()
                {
                    return;
                }
                self.start_listing(turn, false);
            }
        };
        let _ = tokio::time::timeout_at(deadline.into(), waiting).await;
    }

    /// Lists the tree in a task, which goes on when no request waits for it any more.
    fn start_listing(self: &Arc<Self>, turn: tokio::sync::OwnedMutexGuard<()>, is_rough: bool) {
        let quota = Arc::clone(self);
        self.tasks.spawn_service(async move {
            let ending = quota.tasks.ending();
            ending.run_until_cancelled(quota.list(is_rough)).await;
            drop(turn);
        });
    }

    /// Lists the tree, which includes the files that are being written here, and records the result.
    async fn list(&self, is_rough: bool) {
        self.read_limit();
        let (began, admitted_before, earlier) = {
            let account = self.account.lock();
            (Instant::now(), account.admitted, account.used())
        };
        let (mut bytes, mut entries, mut pause) = (0u64, 0, LEAST_PAUSE);
        let mut is_complete = true;
        let mut steps = self.fs.walk(Box::new([self.root.clone()].into_iter()));
        while let Some(step) = steps.next().await {
            match step {
                WalkStep::Files(found) => {
                    for entry in found.entries() {
                        entries += 1;
                        if entry.attr.is_dir() {
                            pause += PAUSE_PER_DIRECTORY;
                        } else {
                            pause += PAUSE_PER_FILE;
                            bytes = bytes.saturating_add(entry.attr.size);
                        }
                    }
                }
                // A directory may be removed while the tree is listed.
                WalkStep::Failed(_, error) => is_complete &= error.kind() == ErrorKind::NotFound,
            }
        }
        self.account.lock().measured = Some(Measurement {
            // A store that fails must not make the volume look emptier.
            bytes: if is_complete {
                bytes
            } else {
                bytes.max(earlier)
            },
            entries,
            admitted_before,
            is_rough,
            began,
            expires: Instant::now() + pause,
        });
    }
}

impl QuotaAccount {
    /// Returns the bytes in use. Files that were removed or cut since the measurement still count.
    fn used(&self) -> u64 {
        let (bytes, before) = (self.measured).map_or((0, 0), |it| (it.bytes, it.admitted_before));
        bytes.saturating_add(self.admitted.wrapping_sub(before))
    }

    /// Counts `growth` if it fits, and reports whether it does.
    fn admit(&mut self, growth: u64) -> bool {
        let fits = self.limit == 0 || self.used().saturating_add(growth) <= self.limit;
        if fits {
            self.admitted = self.admitted.wrapping_add(growth);
        }
        fits
    }

    /// Reports whether there is a limit, and no measurement that is still valid at `now`.
    fn needs_measurement(&self, now: Instant) -> bool {
        self.limit > 0 && self.measured.is_none_or(|it| it.expires <= now)
    }
}

/// Least time for which a measurement is valid.
const LEAST_PAUSE: Duration = Duration::from_secs(1);

/// Further time for each file and directory. It keeps the listings, which stores charge for, at one a second or fewer.
const PAUSE_PER_FILE: Duration = Duration::from_millis(10);
const PAUSE_PER_DIRECTORY: Duration = Duration::from_secs(1);

/// Longest wait of a write for a measurement.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest wait of `df` for a measurement. After that it shows the last one.
const STATFS_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of files that `df -i` shows as possible. The quota does not limit them.
const MOST_FILES: u64 = 1 << 40;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_during_a_measurement_counts_on_top_of_it() {
        let mut account = QuotaAccount {
            limit: 100,
            ..QuotaAccount::default()
        };
        assert!(account.admit(60) && account.admit(30) && !account.admit(11));
        // It began after the first growth, of which 10 bytes were left.
        let now = Instant::now();
        account.measured = Some(Measurement {
            bytes: 10,
            entries: 1,
            admitted_before: 60,
            is_rough: false,
            began: now,
            expires: now + LEAST_PAUSE,
        });
        assert_eq!(account.used(), 40);
        assert!(!account.admit(u64::MAX) && !account.admit(61) && account.admit(60));
        assert!(!account.needs_measurement(now) && account.needs_measurement(now + LEAST_PAUSE));
    }
}
