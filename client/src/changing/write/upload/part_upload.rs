//! Files whose parts are sent by several clients, and joined in the store.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt as _;
use millpond_proto::change::is_below;
use millpond_proto::{ErrorKind, compiled_once};
use millpond_ufs::Upload;
use millpond_ufs::digest::MAX_WHOLE;
use millpond_ufs::object_call::ObjectHeaders;
use millpond_ufs::parts::{abort_on_error, send_parts};
use millpond_ufs::shared_upload::{SharedUpload, StoredPart, UPLOADS_DIR, UploadPlan};
use millpond_ufs::uri::is_on_own_disks;
use millpond_ufs::{Attributes, Condition, Metadata, RemoveMode, Ufs, UfsError};

use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::change_of;

use super::{PARALLEL_PARTS, UploadSource};

/// An upload in parts that any client of the cluster can continue. Its state is in the store.
#[derive(Debug)]
pub struct PartUpload {
    service: Arc<ChangeService>,
    target: Target,
    shared: SharedUpload,
    plan: UploadPlan,
    max_new_dirs: Option<usize>,
}

impl ChangeService {
    /// Begins an upload in parts of the file `path`, which will have `headers`. `note` is kept with the upload.
    ///
    /// # Errors
    /// The errors of [`send`](crate::FileSystem::send).
    #[compiled_once]
    pub async fn begin_upload(
        self: &Arc<Self>,
        path: &str,
        headers: ObjectHeaders,
        note: String,
    ) -> Result<PartUpload, ClientError> {
        let target = self.target_to_send(path, &Condition::Any).await?;
        // A name or header that the store refuses must not cost the whole upload.
        target.ufs.check_name(&target.below).await?;
        let attributes = Attributes {
            headers: Some(Box::new(headers.clone())),
            ..Attributes::default()
        };
        target
            .ufs
            .check_attributes(UPLOADS_DIR, &attributes)
            .await?;
        let plan = UploadPlan {
            path: target.below.clone(),
            headers,
            note,
        };
        let shared = SharedUpload::begin(Arc::clone(&target.ufs), &plan).await?;
        Ok(PartUpload {
            service: Arc::clone(self),
            target,
            shared,
            plan,
            max_new_dirs: None,
        })
    }

    /// Returns the upload `id` of the file `path`, whichever client began it; `None` if there is none.
    ///
    /// # Errors
    /// Refused as `ReadOnly`; an error of the store.
    #[compiled_once]
    pub async fn find_upload(
        self: &Arc<Self>,
        path: &str,
        id: &str,
    ) -> Result<Option<PartUpload>, ClientError> {
        let target = self.target_to_send(path, &Condition::Any).await?;
        let Some(shared) = SharedUpload::with_id(Arc::clone(&target.ufs), id) else {
            return Ok(None);
        };
        let plan = shared
            .plan()
            .await?
            .filter(|plan| plan.path == target.below);
        Ok(plan.map(|plan| PartUpload {
            service: Arc::clone(self),
            target,
            shared,
            plan,
            max_new_dirs: None,
        }))
    }

    /// Lists the unfinished uploads in parts of files below the directory `dir`, in no particular order.
    ///
    /// # Errors
    /// An error of a store.
    #[compiled_once]
    pub async fn uploads(self: &Arc<Self>, dir: &str) -> Result<Vec<PartUpload>, ClientError> {
        let view = Arc::clone(self.cluster.snapshot().view());
        let holder = view.mounts.resolve(dir).map(|(mount, _)| mount.id);
        let mut uploads = Vec::new();
        for mount in view.mounts.iter() {
            if Some(mount.id) != holder && !is_below(mount.path.as_str(), dir) {
                continue;
            }
            let root = self.cluster.find_target(mount.path.as_str()).await?;
            let Some(root) =
                root.filter(|root| root.abilities.write && !self.cluster.config.read_only)
            else {
                continue;
            };
            for (shared, plan) in SharedUpload::all(&root.ufs).await? {
                let Some(plan) = plan else {
                    shared.remove_if_ended().await?;
                    continue;
                };
                let target = sibling(&root, &plan.path);
                if is_below(&target.path, dir) {
                    uploads.push(PartUpload {
                        service: Arc::clone(self),
                        target,
                        shared,
                        plan,
                        max_new_dirs: None,
                    });
                }
            }
        }
        Ok(uploads)
    }
}

impl PartUpload {
    /// Returns the id by which other clients find the upload.
    pub fn id(&self) -> &str {
        self.shared.id()
    }

    /// Returns the path of the future file.
    pub fn path(&self) -> &str {
        &self.target.path
    }

    /// Returns the text that was given when the upload began.
    pub fn note(&self) -> &str {
        &self.plan.note
    }

    /// Returns the headers of the future file. Changes count only for a completion through this value.
    pub fn headers_mut(&mut self) -> &mut ObjectHeaders {
        &mut self.plan.headers
    }

    /// Sets [`Attributes::max_new_dirs`] for a completion through this value.
    pub const fn limit_new_dirs(&mut self, limit: Option<usize>) {
        self.max_new_dirs = limit;
    }

    /// Returns the time at which the upload began.
    pub fn started(&self) -> SystemTime {
        self.shared.started()
    }

    /// Adds the part `number`, or replaces it. `label` is kept with it: at most 128 bytes that a file name can have.
    ///
    /// # Errors
    /// `NotFound` if the upload has ended; the errors of [`FileSystem::send`](crate::FileSystem::send).
    pub async fn add_part<S: UploadSource>(
        &self,
        number: u32,
        label: &str,
        source: &S,
    ) -> Result<(), S::Error> {
        let next = self.shared.next_part(number, label).await;
        let (path, replaced) = next.map_err(ClientError::from)?;
        let part = sibling(&self.target, &path);
        self.service
            .send_to_store(&part, &self.plan.part_attributes(), &Condition::Any, source)
            .await?;
        // Room is limited there. What stays goes with the upload.
        for path in replaced.iter().filter(|_| is_on_own_disks(part.ufs.uri())) {
            let _ = part.ufs.remove(path, RemoveMode::Member).await;
        }
        if self
            .shared
            .plan()
            .await
            .map_err(ClientError::from)?
            .is_none()
        {
            self.abort().await?;
            return Err(ClientError::NotFound { path: part.path }.into());
        }
        Ok(())
    }

    /// Returns the parts that the store has, by number.
    ///
    /// # Errors
    /// An error of the store.
    #[compiled_once]
    pub async fn parts(&self) -> Result<BTreeMap<u32, StoredPart>, ClientError> {
        Ok(self.shared.parts().await?)
    }

    /// Replaces the file by `parts` in their order, if `condition` holds, and ends the upload. After an error, the
    /// upload can be completed again; only with the same parts if the store had so little room that it has moved them.
    ///
    /// # Errors
    /// The errors of [`FileSystem::send`](crate::FileSystem::send).
    #[compiled_once]
    pub async fn complete(
        &self,
        parts: &[StoredPart],
        condition: &Condition,
    ) -> Result<Attr, ClientError> {
        let target = self
            .service
            .target_to_send(&self.target.path, condition)
            .await?;
        let attributes = Attributes {
            headers: Some(Box::new(self.plan.headers.clone())),
            max_new_dirs: self.max_new_dirs,
            ..Attributes::default()
        };
        let joined = JoinedParts::new(&*target.ufs, parts);
        let sending = async {
            let copied = joined.join_as_sent(&self.service, &target, &attributes, condition);
            let copied = match copied.await {
                Err(error) => {
                    let moved = (self.shared).join_by_moving(error, &self.plan, parts, condition);
                    Box::pin(moved).await.map(Some)
                }
                copied => copied,
            };
            match copied.transpose() {
                Some(copied) => copied.map_err(ClientError::from),
                None => {
                    self.service
                        .send_to_store(&target, &attributes, condition, &joined)
                        .await
                }
            }
        };
        let attr = self
            .service
            .replace_file(&target, condition, sending)
            .await?;
        if let Err(error) = self.abort().await {
            tracing::warn!(path = target.path, %error, "the parts of a complete file are left; `millpond gc` removes them");
        }
        Ok(attr)
    }

    /// Ends the upload, and removes its parts.
    ///
    /// # Errors
    /// An error of the store.
    #[compiled_once]
    pub async fn abort(&self) -> Result<(), ClientError> {
        self.shared.remove().await?;
        // A mount may have listed the directory meanwhile.
        let path = sibling(&self.target, UPLOADS_DIR).path;
        self.service.metadata.announce(&[change_of(&path)]).await;
        Ok(())
    }
}

/// Returns the target for the path `below` in the mount of `other`.
fn sibling(other: &Target, below: &str) -> Target {
    Target {
        path: other.path_of(below),
        below: below.to_owned(),
        is_fixed: false,
        ..other.clone()
    }
}

/// Stored parts as one file.
struct JoinedParts<'a> {
    ufs: &'a dyn Ufs,
    /// The parts that are not empty, each with its offset.
    parts: Vec<(u64, &'a StoredPart)>,
    size: u64,
}

impl<'a> JoinedParts<'a> {
    fn new(ufs: &'a dyn Ufs, parts: &'a [StoredPart]) -> Self {
        let mut joined = Self {
            ufs,
            parts: Vec::new(),
            size: 0,
        };
        for part in parts.iter().filter(|part| part.size > 0) {
            joined.parts.push((joined.size, part));
            joined.size += part.size;
        }
        joined
    }

    /// Adds the part `number` to `upload`. The store copies it if it can.
    async fn add_to(
        &self,
        upload: &dyn Upload,
        number: usize,
        service: &ChangeService,
    ) -> Result<(), UfsError> {
        let (offset, part) = self.parts[number];
        let (path, version, size) = (&part.path, &part.version, part.size);
        let copied = upload.copy_part(number as u32, offset, path, version, 0..size);
        match copied.await {
            Err(error) if needs_other_way(&error) && size <= MAX_WHOLE => {}
            copied => return copied,
        }
        let _memory = service.staging.memory_to_send(size).await;
        let data = millpond_ufs::read_to_bytes(self.ufs, path, version, 0..size).await?;
        upload.part(number as u32, offset, data).await
    }

    /// Makes the file of the same parts, so that S3 gives it the ETag that their sender expects. Returns `None` if the
    /// store cannot do that.
    async fn join_as_sent(
        &self,
        service: &ChangeService,
        target: &Target,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Option<Metadata>, UfsError> {
        let is_conditional = *condition != Condition::Any;
        let begun = (self.ufs).upload(&target.below, attributes, is_conditional);
        let upload = begun.await?;
        // On own disks, no copy may still take room when another has failed for the lack of it.
        let parallel = if is_on_own_disks(self.ufs.uri()) {
            1
        } else {
            PARALLEL_PARTS
        };
        let copy = |number| self.add_to(&*upload, number, service);
        let copied = async {
            send_parts(0..self.parts.len(), parallel, copy).await?;
            upload.complete(self.size, condition).await
        };
        match abort_on_error(&*upload, &target.path, copied.await).await {
            Err(error) if needs_other_way(&error) => Ok(None),
            copied => copied.map(Some),
        }
    }
}

/// Reports whether the store has refused the way in which bytes were sent, and may take them in another.
// AWS refuses as invalid to copy a range of an object that has no more than 5 MB.
fn needs_other_way(error: &UfsError) -> bool {
    matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::Invalid) && error.refusal().is_none()
}

// It needs no check: each read names the version of its part.
impl UploadSource for JoinedParts<'_> {
    type Error = ClientError;

    fn size(&self) -> u64 {
        self.size
    }

    // The parts are read from the store itself, because nobody will want them from the cache.
    async fn read(&self, range: Range<u64>) -> Result<Bytes, ClientError> {
        let first = self
            .parts
            .partition_point(|(offset, part)| offset + part.size <= range.start);
        let end = self
            .parts
            .partition_point(|(offset, _)| *offset < range.end);
        let mut all = BytesMut::with_capacity((range.end - range.start) as usize);
        for (offset, part) in &self.parts[first..end] {
            let within = range.start.saturating_sub(*offset)..part.size.min(range.end - offset);
            let mut pieces = self.ufs.read(&part.path, &part.version, within).await?;
            while let Some(piece) = pieces.try_next().await? {
                all.extend_from_slice(&piece);
            }
        }
        Ok(all.freeze())
    }
}
