//! Stores that treat the conditions of writes in their own way. Some ignore them without an error,
//! and some do not match an ETag in quotes.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use reqwest::Method;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::missing_features::MissingFeature;
use super::writer::S3Writer;
use crate::error::{UfsError, UfsOp};
use crate::name::UNFINISHED;
use crate::object::backend::{ExtraHeaders, ObjectWriter};
use crate::object::client::{FailedRequest, StoreAnswer, StoreRequest};
use crate::object::nonce::{self, Authorship};
use crate::parts::abort_on_error;
use crate::write::{Condition, Upload};

/// Number of copies with a condition after which a trial of the store pays.
const COPIES_BEFORE_TRIAL: u32 = 4;

/// Longest time for which other copies wait for that trial.
const TRIAL_PATIENCE: Duration = Duration::from_secs(2);

/// The knowledge of whether a store checks the condition of a copy. Few besides AWS and Google do.
#[derive(Debug, Default)]
pub(super) struct CopyChecks {
    copies: AtomicU32,
    outcome: OnceCell<bool>,
}

impl S3Writer {
    /// Reports whether the store is known to check the condition of a copy to `key`. If there are
    /// several such copies, tests that once, with an empty object beside `key`.
    pub(super) async fn checks_copies(&self, key: &str) -> bool {
        let CopyChecks { copies, outcome } = &*self.copy_checks;
        if self.is_known_to_check_conditions() {
            return true;
        }
        if let Some(is_checked) = outcome.get() {
            return *is_checked;
        }
        let trial = outcome.get_or_init(|| Box::pin(self.try_copy(key)));
        match copies.fetch_add(1, Relaxed) {
            ..COPIES_BEFORE_TRIAL => false,
            COPIES_BEFORE_TRIAL => *trial.await,
            _ => timeout(TRIAL_PATIENCE, trial).await.is_ok_and(|it| *it),
        }
    }

    /// Reports whether the store refuses to copy a new object beside `key` onto itself, if the
    /// target must be absent.
    async fn try_copy(&self, key: &str) -> bool {
        let op = UfsOp::Copy;
        let key = &trial_key_beside(key);
        let tried = async {
            let none = ExtraHeaders::default();
            self.put_object(op, key, Bytes::new(), &none, &Condition::Any)
                .await?;
            let request = self
                .with_source(StoreRequest::new(Method::PUT, op, key), key, None)
                .header(&self.dialect.header("metadata-directive"), "REPLACE");
            let request = self.with_extra(request, &none);
            let prefix = self.missing.copy_condition_prefix();
            let request = self
                .add_condition(request, prefix, &Condition::Absent)
                .await?;
            let sent = self.client.send(&request).await;
            Ok::<_, UfsError>(sent.is_err_and(|refused| refused.status == 412))
        };
        let is_checked = tried.await.unwrap_or(false);
        self.delete_trial(op, key).await;
        is_checked
    }

    /// Reports whether the headers `found` at `key` show that the object is not that of the write
    /// which has `sent` these.
    pub(super) async fn is_foreign(
        &self,
        key: &str,
        sent: &ExtraHeaders,
        found: &ExtraHeaders,
    ) -> bool {
        match Authorship::of(sent, found) {
            Authorship::Own => false,
            Authorship::Foreign => true,
            Authorship::NonceMissing => !Box::pin(self.drops_nonce(key)).await,
        }
    }

    /// Tests whether the store drops the nonce of objects like `key`, with an empty one beside it.
    /// In doubt it does not: a refused owner is better than two.
    async fn drops_nonce(&self, key: &str) -> bool {
        if self.is_known_to_check_conditions() {
            return false;
        }
        let op = UfsOp::Put;
        // SeaweedFS drops the metadata only of directory markers.
        let key = &match key.strip_suffix('/') {
            Some(dir) => trial_key_beside(dir) + "/",
            None => trial_key_beside(key),
        };
        let sent = nonce::with_new(&ExtraHeaders::default());
        let found = match self
            .put_object(op, key, Bytes::new(), &sent, &Condition::Any)
            .await
        {
            Ok(_) => self.describe(key).await.ok().flatten(),
            // A Millpond gateway refuses hidden names, and hides nonces.
            Err(error) if error.kind() == ErrorKind::Invalid => return true,
            Err(_) => None,
        };
        self.delete_trial(op, key).await;
        found.is_some_and(|(_, found)| Authorship::of(&sent, &found) == Authorship::NonceMissing)
    }

    async fn delete_trial(&self, op: UfsOp, key: &str) {
        if let Err(error) = self.delete(op, key).await {
            tracing::debug!(%error, "a trial of the store may have left an empty, hidden object");
        }
    }

    /// Sends a change that may have `If-Match`. If that is refused although the object has this ETag,
    /// tries it once without quotes.
    pub(super) async fn send_conditional(
        &self,
        request: StoreRequest<'_>,
    ) -> Result<StoreAnswer, FailedRequest> {
        let e_tag = request
            .headers
            .get("if-match")
            .and_then(|it| it.to_str().ok());
        let Some(e_tag) = e_tag.map(str::to_owned) else {
            return self.client.send(&request).await;
        };
        let bare = request.clone().header("if-match", e_tag.trim_matches('"'));
        if self.missing.lacks(MissingFeature::QuotedEtags) {
            return self.client.send(&bare).await;
        }
        let sent = self.client.send(&request).await;
        let condition = Condition::Version(FileVersion::ETag(e_tag.into()));
        if sent
            .as_ref()
            .is_err_and(|it| it.status == 412 && !it.maybe_done)
            && self
                .check_condition(request.op, request.key, &condition)
                .await
                .is_ok()
        {
            let second = self.client.send(&bare).await;
            return second.inspect(|_| self.learn(MissingFeature::QuotedEtags));
        }
        sent
    }

    /// Tests the store: asks it to replace the missing object `key` in a version that never
    /// existed. A store that checks conditions refuses. An object that another store creates is
    /// used for further tests, and removed.
    pub(super) async fn try_conditions(&self, key: &str) -> Result<(), UfsError> {
        let never = Condition::Version(FileVersion::ETag("\"never\"".into()));
        if !self.is_written(key, &never).await? {
            return self.try_upload(key, &never).await;
        }
        let tried = async {
            if self.is_written(key, &never).await?
                || self.is_written(key, &Condition::Absent).await?
            {
                self.learn(MissingFeature::Conditions);
                return Ok(());
            }
            self.learn(MissingFeature::VersionOfMissing);
            self.try_upload(key, &Condition::Absent).await
        };
        let tried = tried.await;
        self.delete(UfsOp::Put, key).await.and(tried)
    }

    /// Reports whether the store writes `key` although the condition `unmet` does not hold.
    async fn is_written(&self, key: &str, unmet: &Condition) -> Result<bool, UfsError> {
        let none = ExtraHeaders::default();
        let put = self.put_object(UfsOp::Put, key, Bytes::new(), &none, unmet);
        Ok(!self.missing.lacks(MissingFeature::Conditions) && is_made(put.await)?)
    }

    /// Tests whether the store completes an upload in parts although `unmet` does not hold.
    async fn try_upload(&self, key: &str, unmet: &Condition) -> Result<(), UfsError> {
        if self.missing.lacks(MissingFeature::Conditions)
            || self.missing.lacks(MissingFeature::UploadConditions)
        {
            return Ok(());
        }
        let upload = match self.begin(UfsOp::Put, key, &ExtraHeaders::default()).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(()),
            upload => upload?,
        };
        let sent = async {
            upload.part(0, 0, Bytes::from_static(b"x")).await?;
            is_made(upload.complete(1, unmet).await)
        };
        if !abort_on_error(&upload, key, sent.await).await? {
            return upload.abort().await;
        }
        self.learn(MissingFeature::UploadConditions);
        self.delete(UfsOp::Put, key).await
    }
}

/// Returns a new key in the directory of `key`, which listings hide.
fn trial_key_beside(key: &str) -> String {
    let dir = &key[..key.rfind('/').map_or(0, |at| at + 1)];
    format!("{dir}{UNFINISHED}trial-{:016x}", rand::random::<u64>())
}

/// Reports whether a write took place although its condition does not hold.
fn is_made<T>(written: Result<T, UfsError>) -> Result<bool, UfsError> {
    match written {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::Stale => Ok(false),
        Err(error) if error.refusal() == Some(Refusal::Exists) => Ok(false),
        Err(error) => Err(error),
    }
}
