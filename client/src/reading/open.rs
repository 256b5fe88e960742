//! Opens files by path: finds their attributes, their store and their version.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use millpond_net::clock;
use millpond_proto::{FileId, FileVersion, MetadataMode, MountId, compiled_once};
use millpond_ufs::object_call::{ObjectCall, ObjectInfo};
use millpond_ufs::{EntryKind, Metadata, Ufs};
use tokio::time::timeout;

use crate::attr::Attr;
use crate::cluster::namespace::{self, MountedPath};
use crate::cluster::target::Target;
use crate::data::block_names::{BlockNames, shares_blocks};
use crate::data::fetch::OpenFile;
use crate::data::load::LoadSummary;
use crate::data::location::LocationReport;
use crate::error::ClientError;
use crate::metadata::cache::PathState;
use crate::metrics::CacheOutcome;
use crate::reading::ReadService;
use crate::reading::file::FileHandle;
use crate::reading::read_as_look_up::Asker;

/// Longest time that opening a cached file waits for the database of its volume.
const REVALIDATE_TIMEOUT: Duration = Duration::from_secs(5);

impl ReadService {
    /// Returns the names of the blocks of the file at the normalized `path`, in the version `attr`.
    pub(crate) async fn block_names(
        &self,
        path: impl FnOnce() -> String,
        attr: &Attr,
    ) -> Option<BlockNames> {
        let version = attr.version.as_ref()?;
        let names = BlockNames::own(attr.file_id?, version.clone(), attr.size);
        if shares_blocks(version, attr.size, self.data.layout.block_size())
            && let Ok(Some(target)) = self.cluster.find_target(&path()).await
        {
            return Some(names.with_earlier(&*target.ufs).await);
        }
        Some(names)
    }

    /// Reports whether `path` is in a volume that other hosts may change, with no cluster to tell
    /// this one before its cached answers expire.
    pub(crate) fn misses_changes(&self, path: &str) -> bool {
        self.cluster.peers.is_none()
            && self.cluster.snapshot().has_volume
            && self.metadata.trust_of(path).mode == MetadataMode::Ttl
    }

    /// Returns the identity that the content of `attr` has at `path`, another name of the same file. Equal identities
    /// mean equal bytes, as with those of one path.
    pub fn identity_at(&self, path: &str, attr: &Attr) -> Option<FileId> {
        let snapshot = self.cluster.snapshot();
        let (mount, below) = MountedPath::of(&snapshot.view().mounts, path).mount?;
        let store = snapshot.store(mount)?;
        let ufs = store.opened()?;
        Some(ufs.file_id(&ufs.object_uri(&below), attr.version.as_ref()?, attr.size))
    }

    /// Opens the file `path` in the version that the store has, for a reader.
    pub(crate) async fn open(self: &Arc<Self>, path: &str) -> Result<Arc<FileHandle>, ClientError> {
        let began = clock::now();
        let path = namespace::normalize(path)?;
        let opened = async {
            let attr = self.look_up_to_read(path, Some(Asker::Program)).await?;
            Ok((self.file_in_version(path, &attr).await?, attr))
        };
        let opened = opened.await;
        self.cluster.accounts.count_look_up(began, &opened);
        let (file, attr) = opened?;
        self.note_open(&file.path, file.size, &file.record);
        Ok(Arc::new(self.handle(file, attr)))
    }

    /// Opens the version of the file `path` with the store's version id `id`, and returns its description too.
    ///
    /// # Errors
    /// The errors of [`object_call`](crate::ChangeService::object_call).
    #[compiled_once]
    pub async fn open_version(
        self: &Arc<Self>,
        path: &str,
        id: &str,
    ) -> Result<(Arc<FileHandle>, ObjectInfo), ClientError> {
        let target = self
            .cluster
            .find_target(namespace::normalize(path)?)
            .await?;
        let target = target.ok_or_else(|| ClientError::not_a_file(path))?;
        let call = ObjectCall::Describe(Some(id.to_owned()));
        let info = ObjectInfo::try_from(target.ufs.object_call(&target.below, &call).await?)?;
        let mut metadata = info.metadata.clone();
        metadata.version = Some(FileVersion::of_id(id, metadata.version.as_ref()));
        let attr = target.attr(metadata);
        Ok((Arc::new(self.open_target(&target, Arc::new(attr))?), info))
    }

    /// Opens the file `path` in the `version` and `size` that a listing or [`stat`](crate::FileSystem::stat) has returned, however
    /// long ago. Asks no node and no store. If the file was replaced since, reads fail with `Stale` where its blocks
    /// are not cached.
    ///
    /// # Errors
    /// `NotFound` if no mount holds `path`; the error by which its store could not be opened.
    #[compiled_once]
    pub async fn open_listed(
        self: &Arc<Self>,
        path: &str,
        version: FileVersion,
        size: u64,
    ) -> Result<FileHandle, ClientError> {
        let path = namespace::normalize(path)?;
        let Some(target) = self.cluster.find_target(path).await? else {
            return Err(ClientError::not_found(path));
        };
        let uri = target.ufs.object_uri(&target.below);
        let attr = Attr {
            file_id: Some(target.ufs.file_id(&uri, &version, size)),
            metadata: Metadata::file(size, Some(version), None),
            ..Attr::mount_root(target.mount, &uri)
        };
        self.open_target(&target, Arc::new(attr))
    }

    /// Returns a handle on `file`, whose attributes are `attr`.
    pub(crate) fn handle(self: &Arc<Self>, file: OpenFile, attr: Arc<Attr>) -> FileHandle {
        FileHandle::new(Arc::clone(self), file, attr)
    }

    /// Returns the target of the symbolic link `path`.
    pub(crate) async fn read_link(self: &Arc<Self>, path: &str) -> Result<String, ClientError> {
        let path = namespace::normalize(path)?;
        let attr = self.metadata.look_up(path).await?;
        let link = match attr.kind {
            EntryKind::Symlink => self.cluster.find_target(path).await?,
            _ => None,
        };
        let link =
            link.ok_or_else(|| ClientError::invalid(format!("{path} is not a symbolic link")))?;
        let reading = link.ufs.read_link(&link.below);
        match timeout(self.cluster.config.deadline, reading).await {
            Ok(target) => Ok(target?),
            Err(_) => Err(self.cluster.timeout_error("reading the link", path)),
        }
    }

    /// Fills the cache nodes with the file `path`, and calls `on_block` with the length of each block that a node
    /// holds.
    pub(crate) async fn load(
        self: &Arc<Self>,
        path: &str,
        on_block: &(dyn Fn(u64) + Sync),
    ) -> Result<LoadSummary, ClientError> {
        let (file, _) = self.open_file(namespace::normalize(path)?).await?;
        let blocks = 0..self.data.layout.block_size().count(file.size);
        self.data.load(&file, blocks, on_block).await
    }

    /// Returns which nodes own the blocks `blocks` of the file `path`, which nodes have them cached, and whether this
    /// client has. Block numbers beyond the end of the file are left out.
    ///
    /// # Errors
    /// The errors of [`open`](crate::FileSystem::open). A node that does not answer is no error, but listed in
    /// [`BlockReport::silent`](crate::BlockReport::silent).
    #[compiled_once]
    pub async fn locate(
        self: &Arc<Self>,
        path: &str,
        blocks: Range<u64>,
    ) -> Result<LocationReport, ClientError> {
        let (file, attr) = self.open_file(namespace::normalize(path)?).await?;
        Ok(self.data.locate(path, &file, &attr, blocks).await)
    }

    /// Returns everything needed to read the normalized `path` in its present version.
    ///
    /// # Errors
    /// The errors of [`MetadataService::look_up`](crate::metadata::MetadataService::look_up); `Invalid` if `path` is no
    /// file.
    pub(crate) async fn open_file(
        self: &Arc<Self>,
        path: &str,
    ) -> Result<(OpenFile, Arc<Attr>), ClientError> {
        let attr = self.look_up_for_open(path).await?;
        Ok((self.file_in_version(path, &attr).await?, attr))
    }

    /// Returns everything needed to read the normalized `path` in the version that `attr` names.
    pub(super) async fn file_in_version(
        &self,
        path: &str,
        attr: &Attr,
    ) -> Result<OpenFile, ClientError> {
        let snapshot = self.cluster.snapshot();
        let place = snapshot.view().mounts.resolve(path);
        let (mount, below) = place.ok_or_else(|| ClientError::not_a_file(path))?;
        let ufs = self.cluster.open_store(&snapshot, mount.id).await?;
        self.file_at(path, mount.id, below.to_owned(), ufs, attr)
    }

    /// Returns the attributes of the normalized `path`, with the version that an open reads. They come from the cache
    /// if possible, but for a file with several names always from the store.
    pub(crate) async fn look_up_for_open(
        self: &Arc<Self>,
        path: &str,
    ) -> Result<Arc<Attr>, ClientError> {
        self.look_up_to_read(path, None).await
    }

    /// Does the same as [`look_up_for_open`](Self::look_up_for_open). For an `asker`, a read may
    /// take the place of the look-up.
    async fn look_up_to_read(
        self: &Arc<Self>,
        path: &str,
        asker: Option<Asker>,
    ) -> Result<Arc<Attr>, ClientError> {
        // The look-ups are boxed, so that an open from the cache does not pay for the size of their futures.
        match self.metadata.cached(path).map(|believed| believed.known) {
            Some(PathState::Present(attr)) if attr.has_other_names() => {
                Box::pin(self.metadata.look_up_fresh(path)).await
            }
            // What another host has closed, the next open must see.
            known if self.misses_changes(path) => {
                let fresh = timeout(REVALIDATE_TIMEOUT, self.metadata.look_up_fresh(path));
                match (Box::pin(fresh).await, known) {
                    (Ok(fresh), _) => fresh,
                    (Err(_), Some(PathState::Present(attr))) => Ok(attr),
                    (Err(_), _) => Box::pin(self.metadata.find_for_reader(path))
                        .await?
                        .known
                        .attr_of(path),
                }
            }
            Some(known) => {
                self.cluster.metrics.count_metadata(CacheOutcome::Hit);
                known.attr_of(path)
            }
            None => {
                let finding = async {
                    if let Some(asker) = asker
                        && let Some(found) = self.look_up_by_read(path, asker).await
                    {
                        return Ok(found);
                    }
                    self.metadata.find_for_reader(path).await
                };
                Box::pin(finding).await?.known.attr_of(path)
            }
        }
    }

    /// Opens the file at `target` in the version that `attr` names.
    ///
    /// # Errors
    /// `Invalid` if it is no file, or `attr` does not tell its version.
    pub(crate) fn open_target(
        self: &Arc<Self>,
        target: &Target,
        attr: Arc<Attr>,
    ) -> Result<FileHandle, ClientError> {
        let (below, ufs) = (target.below.clone(), Arc::clone(&target.ufs));
        let file = self.file_at(&target.path, target.mount, below, ufs, &attr)?;
        Ok(self.handle(file, attr))
    }

    /// Returns everything needed to read the file `below` under `mount` in the version that `attr` names.
    fn file_at(
        &self,
        path: &str,
        mount: MountId,
        below: String,
        ufs: Arc<dyn Ufs>,
        attr: &Attr,
    ) -> Result<OpenFile, ClientError> {
        // The version is pinned here. Every source has to deliver exactly this one, so that a read never mixes two
        // versions.
        let (Some(version), Some(id)) = (attr.version.clone(), attr.file_id) else {
            return Err(ClientError::not_a_file(path));
        };
        if attr.kind != EntryKind::File {
            return Err(ClientError::not_a_file(path));
        }
        let store = self.cluster.snapshot().store(mount);
        let ahead_gate = store.as_ref().map(|store| Arc::clone(&store.ahead_gate));
        let pace = store.map(|store| Arc::clone(&store.pace));
        Ok(OpenFile {
            account: self.cluster.accounts.of_file(mount, path, &below),
            record: self.records.of_file(path, attr.size),
            path: path.to_owned(),
            pace: pace.unwrap_or_default(),
            ahead_gate: ahead_gate.unwrap_or_default(),
            ufs,
            size: attr.size,
            below,
            mount,
            version,
            id,
            retained: OnceLock::new(),
            renamed: Default::default(),
            block_names: Default::default(),
        })
    }
}
