//! Decides which of several directories gets a name in an object store.
//!
//! A rename first creates a small file beside the new name, on the condition that there is none. It
//! rewrites that regularly, and removes it at its end. A claim that stays unchanged is a dead client's.

use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use millpond_proto::{ErrorKind, FileId, FileVersion, Refusal};
use millpond_ufs::error::if_found;
use millpond_ufs::move_file::remove_surely;
use millpond_ufs::{Attributes, Condition, RemoveMode, UfsError, read_to_bytes};
use tokio::time::{Instant, sleep};

use super::move_tree::check_replaceable;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::retry::StoreRetries;

/// Renewals of a claim within its lifetime.
const RENEWALS: u32 = 4;

/// Returns the path of the claim on the directory `path`.
pub(super) fn claim_path(path: &str) -> String {
    let (dir, name) = path.split_at(path.rfind('/').map_or(0, |at| at + 1));
    // The name itself may leave no room for a prefix.
    let hash = FileId::derive(name, &FileVersion::ETag("".into()), 0);
    format!("{dir}.millpond-rename-{hash}")
}

/// The directories whose claim is taken from a dead client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Takeover {
    /// Takes only a claim whose rename has copied nothing. The next mount of its client needs any
    /// other claim to finish the rename.
    IfEmpty,
    Always,
}

/// One rename's claim on its new name.
pub(super) struct NameClaim<'a> {
    target: &'a Target,
    /// The path of its file below the mount.
    below: String,
    /// The text with which that file begins.
    token: String,
}

impl<'a> NameClaim<'a> {
    /// Returns the claim on `target` of the rename with this random `id`. Sends no request.
    pub(super) fn new(target: &'a Target, id: u64) -> Self {
        Self {
            target,
            below: claim_path(&target.below),
            token: format!("{id:016x}"),
        }
    }

    /// Takes the claim. Waits for another rename to end, so that the loser finds a complete directory.
    /// Returns `false` if the store allows no such file.
    ///
    /// # Errors
    /// Refused as `NotEmpty` if the other one takes until `deadline`, or `takeover` forbids it.
    pub(super) async fn take(
        &self,
        lifetime: Duration,
        deadline: Instant,
        takeover: Takeover,
    ) -> Result<bool, ClientError> {
        let mut retries = StoreRetries::until(deadline);
        let mut seen = None;
        let mut seen_since = Instant::now();
        loop {
            let condition = match seen.clone() {
                None => Some(Condition::Absent),
                Some(version) if seen_since.elapsed() >= lifetime => {
                    if takeover == Takeover::IfEmpty {
                        check_replaceable(self.target).await?;
                    }
                    Some(Condition::Version(version))
                }
                Some(_) => None,
            };
            if let Some(condition) = condition {
                let Err(error) = self.write(&condition).await else {
                    return Ok(true);
                };
                match (error.refusal(), error.kind()) {
                    (Some(Refusal::Exists), _) | (_, ErrorKind::Stale) => {}
                    (Some(Refusal::NameTooLong), _) | (_, ErrorKind::Denied) => return Ok(false),
                    _ => return Err(error.into()),
                }
            }
            let taken = || self.target.refusal("rename", Refusal::NotEmpty);
            sleep(retries.next_pause().ok_or_else(taken)?).await;
            let version = self.version().await?;
            if version != seen {
                seen = version;
                seen_since = Instant::now();
            }
        }
    }

    /// Runs `work`, and keeps the claim from outliving its `lifetime` meanwhile.
    pub(super) async fn keep_during<T>(
        &self,
        lifetime: Duration,
        work: impl Future<Output = T> + Unpin,
    ) -> T {
        tokio::select! {
            biased;
            done = work => done,
            never = self.renew(lifetime / RENEWALS) => match never {},
        }
    }

    async fn renew(&self, interval: Duration) -> Infallible {
        loop {
            sleep(interval).await;
            if let Ok(Some(version)) = self.own_version().await
                && let Err(error) = self.write(&Condition::Version(version)).await
            {
                tracing::debug!(%error, "the claim of a rename was not renewed");
            }
        }
    }

    /// Asks the store whether this rename has the claim.
    pub(super) async fn is_held(&self) -> Result<bool, UfsError> {
        let version = match self.own_version().await {
            // A renewal has come in between.
            Err(error) if error.kind() == ErrorKind::Stale => self.own_version().await,
            version => version,
        };
        Ok(version?.is_some())
    }

    /// Returns the time at which the claim, which this rename must hold, was last written.
    pub(super) async fn renewed(&self) -> Result<Option<SystemTime>, UfsError> {
        Ok(self.target.ufs.stat(&self.below).await?.mtime)
    }

    /// Removes the claim, which this rename must hold.
    pub(super) async fn remove(&self) -> Result<(), UfsError> {
        remove_surely(|| self.target.ufs.remove(&self.below, RemoveMode::Member)).await
    }

    /// Removes the claim if this rename holds it.
    pub(super) async fn release(&self) -> Result<(), UfsError> {
        match self.is_held().await? {
            true => self.remove().await,
            false => Ok(()),
        }
    }

    async fn write(&self, condition: &Condition) -> Result<(), UfsError> {
        // Equal bytes would have the same version.
        let text = format!("{} {:016x}\n", self.token, rand::random::<u64>());
        let attributes = Attributes::default();
        let ufs = &self.target.ufs;
        ufs.put(&self.below, text.into(), &attributes, condition)
            .await
            .map(drop)
    }

    /// Returns the version of anybody's claim.
    async fn version(&self) -> Result<Option<FileVersion>, UfsError> {
        let found = if_found(self.target.ufs.stat(&self.below).await)?;
        Ok(found.and_then(|found| found.version))
    }

    /// Returns the version of the claim, if it is that of this rename.
    async fn own_version(&self) -> Result<Option<FileVersion>, UfsError> {
        let Some(version) = self.version().await? else {
            return Ok(None);
        };
        let range = 0..self.token.len() as u64;
        let token = if_found(read_to_bytes(&*self.target.ufs, &self.below, &version, range).await)?;
        Ok(token.is_some_and(|it| it == self.token).then_some(version))
    }
}
