//! Uploads whose parts come from several processes, such as gateways behind one address.
//!
//! All their state is in the store, as ordinary files below the root of the mount:
//!
//! ```text
//! .millpond-uploads/ID/plan                 path and headers of the future file, as JSON
//! .millpond-uploads/ID/NUMBER.TIME.LABEL    a part
//! .millpond-uploads/ID/NUMBER               empty; on own disks, says that this part was sent
//! .millpond-uploads/ID/joining.HASH         the parts that are [joined by moving](joining), as JSON
//! ```
//!
//! The store's own uploads in parts cannot serve: local directories need the offset of each part,
//! Azure has no upload ids, and encryption needs the parts in order.

pub(crate) mod joining;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{ErrorKind, FileVersion, Refusal, compiled_once};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{UfsError, UfsOp};
use crate::metadata::UfsEntry;
use crate::object_call::{KeyBatch, KeyQuery, STORE_ENCRYPTION};
use crate::object_call::{ObjectCall, ObjectHeaders, VersionPage, VersionQuery, Versioning};
use crate::ufs::{PathErrors, Ufs, entries_if_any, read_to_bytes};
use crate::uri::is_on_own_disks;
use crate::write::{Attributes, Condition, RemoveMode};

/// Name of the directory with the uploads of a mount. It exists only while there are any.
pub const UPLOADS_DIR: &str = ".millpond-uploads";

/// Name of the file with the [`UploadPlan`].
const PLAN: &str = "plan";

/// Most bytes that are read of a plan or a list of parts.
const MAX_JSON_LEN: u64 = 16 << 20;

/// Hexadecimal digits of an id. The first 12 are the upload's start in Unix milliseconds.
const ID_LEN: usize = 44;

/// Requests at a time, where one is needed for each part or upload.
const PARALLEL_REQUESTS: usize = 16;

/// Attempts to create the directories of an upload, while others that end remove the outer one.
const ATTEMPTS: usize = 8;

/// Longest time between the making of an upload's directory and that of its plan.
const LONGEST_BEGIN: Duration = Duration::from_secs(300);

/// One upload in a store.
#[derive(Debug, Clone)]
pub struct SharedUpload {
    ufs: Arc<dyn Ufs>,
    id: String,
}

/// The file that an upload is to become.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadPlan {
    /// Path below the mount.
    pub path: String,
    /// Headers, user metadata and tags.
    pub headers: ObjectHeaders,
    /// Any text that the beginner of the upload has for the other processes.
    pub note: String,
}

impl UploadPlan {
    /// Returns the attributes of the upload's own files. They are encrypted if the future file is.
    pub fn part_attributes(&self) -> Attributes {
        let headers = self
            .headers
            .standard
            .get(STORE_ENCRYPTION)
            .map(|kind| ObjectHeaders {
                standard: [(STORE_ENCRYPTION.to_owned(), kind.clone())].into(),
                ..ObjectHeaders::default()
            });
        Attributes {
            headers: headers.map(Box::new),
            ..Attributes::default()
        }
    }
}

/// A part in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPart {
    /// The number that its sender gave it.
    pub number: u32,
    /// The text that its sender gave it, such as checksums.
    pub label: String,
    /// The time at which it was sent, by the sender's clock.
    pub sent: SystemTime,
    /// Path below the mount.
    pub path: String,
    /// Length in bytes.
    pub size: u64,
    /// Version of its file.
    pub version: FileVersion,
}

impl SharedUpload {
    /// Begins an upload in `ufs`.
    ///
    /// # Errors
    /// The errors of [`Ufs::put`].
    #[compiled_once]
    pub async fn begin(ufs: Arc<dyn Ufs>, plan: &UploadPlan) -> Result<Self, UfsError> {
        let id = format!(
            "{:012x}{:032x}",
            since_1970().as_millis(),
            rand::random::<u128>()
        );
        let upload = Self { ufs, id };
        let json = Bytes::from(serde_json::to_vec(plan).expect("texts are valid JSON"));
        let (path, plain) = (upload.file(PLAN), Attributes::default());
        let mut attempt = 1;
        loop {
            match upload
                .ufs
                .put(
                    &path,
                    json.clone(),
                    &plan.part_attributes(),
                    &Condition::Any,
                )
                .await
            {
                // Only stores with real directories need them.
                Err(error) if error.kind() == ErrorKind::NotFound && attempt < ATTEMPTS => {
                    ignore_races(upload.ufs.create_dir(UPLOADS_DIR, &plain).await)?;
                    ignore_races(upload.ufs.create_dir(&upload.dir(), &plain).await)?;
                }
                put => return put.map(|_| upload),
            }
            attempt += 1;
        }
    }

    /// Returns the upload `id` in `ufs`, which may not exist. `None` if no upload can have this id.
    pub fn with_id(ufs: Arc<dyn Ufs>, id: &str) -> Option<Self> {
        let is_id = id.len() == ID_LEN && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_id.then(|| Self {
            ufs,
            id: id.to_owned(),
        })
    }

    /// Lists the uploads in `ufs`. The plan is `None` if it is gone or damaged.
    ///
    /// # Errors
    /// The errors of [`Ufs::list`] and [`Ufs::read`].
    pub async fn all(ufs: &Arc<dyn Ufs>) -> Result<Vec<(Self, Option<UploadPlan>)>, UfsError> {
        let entries = entries_if_any(&**ufs, UPLOADS_DIR).await?;
        let upload = |entry: UfsEntry| Self::with_id(Arc::clone(ufs), &entry.name);
        let uploads: Vec<Self> = entries.into_iter().filter_map(upload).collect();
        let with_plans = stream::iter(uploads).map(|upload| async move {
            match upload.plan().await {
                Err(error) if error.kind() == ErrorKind::Corrupt => Ok((upload, None)),
                plan => Ok((upload, plan?)),
            }
        });
        with_plans.buffered(PARALLEL_REQUESTS).try_collect().await
    }

    /// Returns the id. Ids sort by the time at which their uploads began.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the time at which the upload began.
    pub fn started(&self) -> SystemTime {
        let millis = u64::from_str_radix(&self.id[..12], 16).unwrap_or(0);
        SystemTime::UNIX_EPOCH + Duration::from_millis(millis)
    }

    /// Reads the plan. Returns `None` if the upload has ended, or never existed.
    ///
    /// # Errors
    /// `Corrupt` if another program changed the file; the errors of [`Ufs::read`].
    pub fn plan(&self) -> BoxFuture<'_, Result<Option<UploadPlan>, UfsError>> {
        Box::pin(self.read_json(PLAN))
    }

    /// Reads the upload's file `name`, if it exists.
    async fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, UfsError> {
        let path = self.file(name);
        let read = async {
            let metadata = self.ufs.stat(&path).await?;
            let version = metadata.version.ok_or_else(|| self.damaged(&path))?;
            let range = 0..metadata.size.min(MAX_JSON_LEN);
            read_to_bytes(&*self.ufs, &path, &version, range).await
        };
        match read.await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            json => serde_json::from_slice(&json?).map_err(|_| self.damaged(&path)),
        }
    }

    /// Returns the path to which the caller writes the part `number`. `label` must fit into a file
    /// name, and have at most 128 bytes.
    pub fn part_path(&self, number: u32, label: &str) -> String {
        self.file(&part_name(number, since_1970(), label))
    }

    /// Returns a path for the part `number` with which it replaces all that the store has under this
    /// number, whatever the clocks of their senders said, and the paths of those parts.
    ///
    /// # Errors
    /// The errors of [`Ufs::list`].
    pub async fn next_part(
        &self,
        number: u32,
        label: &str,
    ) -> Result<(String, Vec<String>), UfsError> {
        if self.is_first_with(number).await? {
            return Ok((self.part_path(number, label), Vec::new()));
        }
        let mut names = self.names_with(format!("{number:05}.")).await?;
        names.retain(|name| parse_part_name(name).is_some_and(|part| part.0 == number));
        let earlier = names.iter().filter_map(|name| parse_part_name(name));
        let times =
            earlier.filter_map(|(_, sent, _)| sent.duration_since(SystemTime::UNIX_EPOCH).ok());
        let time = times.fold(since_1970(), |time, sent| {
            time.max(sent + Duration::from_micros(1))
        });
        let replaced = names.iter().map(|name| self.file(name)).collect();
        Ok((self.file(&part_name(number, time, label)), replaced))
    }

    /// Reports whether the part `number` is certain to be sent for the first time. Only stores on own
    /// disks keep track of that, since a search reads the names of all parts there.
    async fn is_first_with(&self, number: u32) -> Result<bool, UfsError> {
        if !is_on_own_disks(self.ufs.uri()) {
            return Ok(false);
        }
        let (path, plain) = (self.file(&format!("{number:05}")), Attributes::default());
        match (self
            .ufs
            .put(&path, Bytes::new(), &plain, &Condition::Absent))
        .await
        {
            Err(error) if error.refusal() == Some(Refusal::Exists) => Ok(false),
            noted => noted.map(|_| true),
        }
    }

    /// Removes the files of an upload whose end was interrupted. Leaves one that has a plan, or may be
    /// about to get it.
    ///
    /// # Errors
    /// The errors of [`Ufs::remove`].
    pub async fn remove_if_ended(&self) -> Result<(), UfsError> {
        let is_old = self
            .started()
            .elapsed()
            .is_ok_and(|age| age > LONGEST_BEGIN);
        match is_old && matches!(self.plan().await, Ok(None)) {
            true => self.remove().await,
            false => Ok(()),
        }
    }

    /// Returns at least those names of the upload's files that begin with `prefix`.
    async fn names_with(&self, prefix: String) -> Result<Vec<String>, UfsError> {
        let mut query = KeyQuery {
            prefix,
            limit: 1000,
            ..KeyQuery::default()
        };
        let mut names = Vec::new();
        while let Ok(answer) = self
            .ufs
            .object_call(&self.dir(), &ObjectCall::ListKeys(query.clone()))
            .await
        {
            let batch = KeyBatch::try_from(answer)?;
            names.extend(batch.keys.into_iter().map(|(name, _)| name));
            query.token = batch.next;
            if query.token.is_none() {
                return Ok(names);
            }
        }
        // Not every store lists keys.
        let all = entries_if_any(&*self.ufs, &self.dir()).await?;
        Ok(all.into_iter().map(|entry| entry.name).collect())
    }

    /// Returns the parts by number. Of parts with the same number, the latest counts.
    ///
    /// # Errors
    /// The errors of [`Ufs::list`].
    #[compiled_once]
    pub async fn parts(&self) -> Result<BTreeMap<u32, StoredPart>, UfsError> {
        let mut parts = BTreeMap::<u32, StoredPart>::new();
        for UfsEntry { name, metadata } in entries_if_any(&*self.ufs, &self.dir()).await? {
            // Parts that were moved have no files any more.
            if joining::id_of(&name).is_some() {
                let listed: Option<Vec<StoredPart>> = self.read_json(&name).await?;
                for part in listed.unwrap_or_default() {
                    if parts.get(&part.number).is_none_or(|it| it.sent < part.sent) {
                        parts.insert(part.number, part);
                    }
                }
            }
            let Some((number, sent, label)) = parse_part_name(&name) else {
                continue;
            };
            if parts.get(&number).is_some_and(|other| other.sent > sent) {
                continue;
            }
            let path = self.file(&name);
            let version = match metadata.version {
                None => self.ufs.stat(&path).await?.version,
                listed => listed,
            };
            let version = version.ok_or_else(|| self.damaged(&path))?;
            let size = metadata.size;
            parts.insert(
                number,
                StoredPart {
                    number,
                    label,
                    sent,
                    path,
                    size,
                    version,
                },
            );
        }
        Ok(parts)
    }

    /// Ends the upload and removes its files. It is no error if there are none.
    ///
    /// # Errors
    /// The errors of [`Ufs::remove`].
    #[compiled_once]
    pub async fn remove(&self) -> Result<(), UfsError> {
        // The plan goes first. A process that writes a part later finds it gone, and removes that part.
        ignore_races(self.ufs.remove(&self.file(PLAN), RemoveMode::Member).await)?;
        let parts = stream::iter(entries_if_any(&*self.ufs, &self.dir()).await?).map(Ok);
        let remove = |part: UfsEntry| async move {
            let path = self.file(&part.name);
            if let Some(id) = joining::id_of(&part.name) {
                ignore_races(self.ufs.abort_upload(&path, id).await)?;
            }
            ignore_races(self.ufs.remove(&path, RemoveMode::Member).await)
        };
        parts
            .try_for_each_concurrent(PARALLEL_REQUESTS, remove)
            .await?;
        if let Err(error) = self.remove_old_versions().await {
            tracing::debug!(%error, "the store may keep old versions of an upload's parts");
        }
        ignore_races(self.ufs.remove_dir(&self.dir()).await)?;
        ignore_races(self.ufs.remove_dir(UPLOADS_DIR).await)
    }

    /// Removes the parts from a bucket with versions, which would keep them and charge for them.
    async fn remove_old_versions(&self) -> Result<(), UfsError> {
        let versioning = self.ufs.object_call("", &ObjectCall::Versioning).await?;
        if Versioning::try_from(versioning)? == Versioning::Off {
            return Ok(());
        }
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let query = VersionQuery {
                after,
                most: 1000,
                ..VersionQuery::default()
            };
            let listed = self
                .ufs
                .object_call(&self.dir(), &ObjectCall::ListVersions(query))
                .await;
            let page = VersionPage::try_from(listed?)?;
            all.extend(
                page.versions
                    .into_iter()
                    .filter(|version| !version.path.is_empty()),
            );
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        let removals = stream::iter(all).map(|version| async move {
            let call = ObjectCall::RemoveVersion(version.id);
            self.ufs
                .object_call(&self.file(&version.path), &call)
                .await
                .map(drop)
        });
        removals
            .buffer_unordered(PARALLEL_REQUESTS)
            .try_collect()
            .await
    }

    fn dir(&self) -> String {
        format!("{UPLOADS_DIR}/{}", self.id)
    }

    fn file(&self, name: &str) -> String {
        format!("{}/{name}", self.dir())
    }

    /// Returns the error for a file of the upload that is not as Millpond writes it.
    fn damaged(&self, path: &str) -> UfsError {
        let cause = "another program changed this file of an upload";
        self.ufs
            .error(ErrorKind::Corrupt, UfsOp::Read, path, cause)
            .with_hint("remove its directory")
    }
}

fn part_name(number: u32, since_1970: Duration, label: &str) -> String {
    format!("{number:05}.{}.{label}", since_1970.as_micros())
}

/// Returns the number, time and label in the name of a part; `None` for other names.
fn parse_part_name(name: &str) -> Option<(u32, SystemTime, String)> {
    let (number, rest) = name.split_once('.')?;
    let (micros, label) = rest.split_once('.')?;
    let sent = SystemTime::UNIX_EPOCH + Duration::from_micros(micros.parse().ok()?);
    Some((number.parse().ok()?, sent, label.to_owned()))
}

/// Accepts that another process has made the same change, or still uses a directory.
fn ignore_races(changed: Result<(), UfsError>) -> Result<(), UfsError> {
    changed.or_else(|error| match (error.kind(), error.refusal()) {
        (ErrorKind::NotFound, _) | (_, Some(Refusal::Exists | Refusal::NotEmpty)) => Ok(()),
        _ => Err(error),
    })
}

fn since_1970() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
