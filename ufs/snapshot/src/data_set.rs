//! Creates, lists and removes the snapshots of one prefix of a bucket.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufWriter;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::SystemTime;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::store_kind::SNAPSHOT_OBJECT_PREFIX;
use millpond_proto::{
    ErrorKind, MetadataOptions, Mount, MountPath, MountTable, Refusal, compiled_once,
};
use millpond_ufs::object_call::{KeyBatch, KeyQuery, ObjectCall, Versioning};
use millpond_ufs::parts::{abort_on_error, equal_parts, send_parts};
use millpond_ufs::{Attributes, Condition, RemoveMode, Ufs, UfsContext, UfsError, UfsOp};
use parking_lot::Mutex;

use crate::address::{Location, SnapshotName};
use crate::error::SnapshotError;
use crate::format::{Hash, Root, SnapshotWriter};
use crate::object::{NodeCache, ObjectReader, RangeCache};
use crate::reader::{FoundObject, Snapshot, find_object, unusable};
use crate::sort::SortedRow;
use crate::sources::{CollectedRows, ROWS_PER_TURN, RowSource};
use crate::subdirectory::Subdirectory;

/// Bytes of a part of the upload. With 10,000 of them, a snapshot has room for a billion files.
const PART_LEN: u64 = 16 << 20;

/// Parts that are sent at a time.
const PARALLEL_PARTS: usize = 4;

/// Snapshots whose roots are read at a time.
const PARALLEL_ROOTS: usize = 16;

/// The memory for which a command's cache is sized. That holds the ranges of two passes at once.
const COMMAND_MEMORY: u64 = 128 << 20;

/// A prefix of a bucket, and its snapshots.
///
/// [`create`](Self::create) and [`verify`](Self::verify) are for commands: they sort and compress
/// on the caller's thread, for up to a second at a time.
pub struct DataSet {
    pub(crate) store: Arc<dyn Ufs>,
    snapshots: ObjectReader,
    location: Location,
    /// `None` if another process reaches the store for this one.
    context: Option<UfsContext>,
    cluster_path: Option<MountPath>,
}

millpond_proto::debug_fields!(DataSet { store, snapshots });

/// The facts about a snapshot.
#[derive(Debug, Clone)]
pub struct SnapshotInfo {
    /// Its name.
    pub name: String,
    /// The hash of all its rows, in 32 hexadecimal digits.
    pub id: String,
    /// The URI of the data set of which it was made.
    pub source: String,
    /// The URI with which it is mounted.
    pub uri: String,
    /// The number of its files.
    pub files: u64,
    /// The number of its directories, without the root.
    pub directories: u64,
    /// The sum of the sizes of its files.
    pub bytes: u64,
    /// True if the bucket kept old versions when it was made.
    pub keeps_versions: bool,
    /// The time at which it was stored.
    pub created: Option<SystemTime>,
}

/// A snapshot that was just made.
#[derive(Debug, Clone)]
pub struct Created {
    /// The snapshot.
    pub info: SnapshotInfo,
    /// The number of keys that it leaves out because no mount can show them.
    pub hidden: u64,
    /// The time at which its inventory was begun, if it was made of one.
    pub inventory_time: Option<SystemTime>,
}

/// The step at which a command is.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The bucket or the list is read.
    #[default]
    Listing,
    /// The sorted rows are written or compared.
    Merging,
    /// The files are compared with the bucket, and tried.
    Reading,
    /// The snapshot is sent to its bucket.
    Uploading,
}

/// The progress of a command, which another thread may show.
#[derive(Debug, Default)]
pub struct Progress {
    stage: Mutex<Stage>,
    rows: AtomicU64,
}

impl Progress {
    /// Returns the present step, and the number of rows that have passed it.
    pub fn get(&self) -> (Stage, u64) {
        (*self.stage.lock(), self.rows.load(Relaxed))
    }

    pub(crate) fn set_rows(&self, rows: u64) {
        self.rows.store(rows, Relaxed);
    }

    pub(crate) fn set_stage(&self, stage: Stage) {
        *self.stage.lock() = stage;
    }
}

impl DataSet {
    /// Opens the prefix `uri` with the `options` of a mount, without a request.
    ///
    /// # Errors
    /// `Invalid` for a store or an option that does not work with snapshots; the errors of
    /// [`millpond_ufs::open()`].
    #[compiled_once]
    pub async fn open(
        uri: &str,
        options: &BTreeMap<String, String>,
        context: UfsContext,
    ) -> Result<Self, UfsError> {
        let location = Location::new(uri, &MetadataOptions::driver_options(options))?;
        Self::at(
            location,
            context,
            RangeCache::for_memory(COMMAND_MEMORY),
            None,
        )
        .await
    }

    /// Opens the directory `dir` of `mount`, whose `store` the cache nodes reach for this process.
    ///
    /// # Errors
    /// `Invalid` for a store or an option that does not work with snapshots.
    pub fn through(store: Arc<dyn Ufs>, mount: &Mount, dir: &str) -> Result<Self, UfsError> {
        let uri = millpond_proto::path::join(mount.ufs.trim_end_matches('/'), dir);
        let location = Location::new(&uri, &MetadataOptions::driver_options(&mount.options))?;
        let store: Arc<dyn Ufs> = Arc::new(Subdirectory {
            store,
            dir: dir.to_owned(),
            uri: location.source.clone(),
        });
        Ok(Self {
            snapshots: ObjectReader {
                store: Arc::clone(&store),
                cache: RangeCache::for_memory(COMMAND_MEMORY),
                nodes: None,
            },
            store,
            location,
            context: None,
            cluster_path: None,
        })
    }

    /// Lets the paths of a list also begin with `path`, at which a cluster shows the data set.
    pub fn set_cluster_path(&mut self, path: MountPath) {
        self.cluster_path = Some(path);
    }

    /// Returns the texts with which the whole name of one of its files begins.
    pub(crate) fn roots(&self) -> Vec<String> {
        let path = self.cluster_path.as_ref().map(MountPath::as_str);
        let roots = [self.uri()].into_iter().chain(path);
        roots
            .map(|it| format!("{}/", it.trim_end_matches('/')))
            .collect()
    }

    pub(crate) async fn at(
        location: Location,
        context: UfsContext,
        cache: RangeCache,
        nodes: Option<Arc<dyn NodeCache>>,
    ) -> Result<Self, UfsError> {
        let open = |uri| millpond_ufs::open(uri, &location.driver_options, context.clone());
        let store = open(&location.source).await?;
        let place = match &location.place {
            Some(place) => open(place).await?,
            None => Arc::clone(&store),
        };
        let snapshots = ObjectReader {
            store: place,
            cache,
            nodes,
        };
        Ok(Self {
            store,
            snapshots,
            location,
            context: Some(context),
            cluster_path: None,
        })
    }

    /// Returns the canonical URI of the prefix.
    pub fn uri(&self) -> &str {
        &self.location.source
    }

    /// Returns the directory with the snapshots.
    pub(crate) fn place(&self) -> &dyn Ufs {
        &*self.snapshots.store
    }

    /// Opens exactly this `prefix` of another `bucket` of S3, with the same options.
    pub(crate) async fn open_other(
        &self,
        bucket: &str,
        prefix: &str,
    ) -> Result<Arc<dyn Ufs>, SnapshotError> {
        let context = self.context.clone().ok_or_else(|| {
            let cause = "an inventory lies outside the cluster mount, whose credentials only the \
                         cache nodes have; name the data set by its URI, with credentials";
            SnapshotError::Input(cause.to_owned())
        })?;
        let options = &self.location.driver_options;
        Ok(millpond_ufs::open::open_exact_prefix(bucket, prefix, options, context).await?)
    }

    /// Returns the state of the bucket's versioning for the data set; `None` if the credentials may
    /// not ask.
    ///
    /// # Errors
    /// The store does not answer.
    pub async fn versioning(&self) -> Result<Option<Versioning>, UfsError> {
        match self.store.object_call("", &ObjectCall::Versioning).await {
            Ok(answer) => Ok(Some(Versioning::try_from(answer)?)),
            Err(error) if error.kind() == ErrorKind::Denied => Ok(None),
            Err(error) if error.kind().is_transient() => Err(error),
            Err(_) => Ok(Some(Versioning::Off)),
        }
    }

    /// Checks that `name` can be given to a new snapshot.
    ///
    /// # Errors
    /// The name is wrong or taken; an error of the store.
    pub async fn check_new_name(&self, name: &str) -> Result<(), SnapshotError> {
        let parsed = self.parse_name(name)?;
        if parsed.id.is_some() {
            let cause = format!("{name} ends like the id of a snapshot; choose another name");
            return Err(SnapshotError::Input(cause));
        }
        match find_object(&self.snapshots, parsed.object()).await? {
            Some(_) => Err(self.name_taken(name)),
            None => Ok(()),
        }
    }

    /// Makes the snapshot `name` of the files that `source` lists. It appears whole or not at all.
    ///
    /// # Errors
    /// The name is taken; the list is wrong or empty; an error of the store.
    #[compiled_once]
    pub async fn create(
        &self,
        name: &str,
        source: &RowSource,
        keeps_versions: bool,
        progress: &Progress,
    ) -> Result<Created, SnapshotError> {
        let mut rows = Box::pin(source.collect(self, progress)).await?;
        let root = Root {
            source: self.uri().to_owned(),
            keeps_versions,
            has_true_sizes: rows.has_true_sizes,
            ..Root::default()
        };
        progress.set_stage(Stage::Merging);
        let (file, root, id) = write(&mut rows, root, progress).await?;
        if root.files == 0 {
            let cause = format!("found no file for {}; check the spelling", self.uri());
            return Err(SnapshotError::Input(cause));
        }
        progress.set_stage(Stage::Uploading);
        // Some stores ignore the condition of a write.
        self.check_new_name(name).await?;
        let parsed = self.parse_name(name)?;
        let created = match self.upload(&parsed.object(), &file).await {
            Err(SnapshotError::Store(error)) if error.refusal() == Some(Refusal::Exists) => {
                return Err(self.name_taken(name));
            }
            uploaded => uploaded?,
        };
        Ok(Created {
            info: SnapshotInfo::new(parsed, id, root, created),
            hidden: rows.hidden,
            inventory_time: rows.inventory_time,
        })
    }

    /// Stores `file` at `path` if nothing is there. Returns the time of the new object.
    async fn upload(&self, path: &str, file: &File) -> Result<Option<SystemTime>, SnapshotError> {
        let size = file.metadata()?.len();
        let read = |range: std::ops::Range<u64>| {
            let mut bytes = vec![0; (range.end - range.start) as usize];
            file.read_exact_at(&mut bytes, range.start)?;
            Ok::<_, SnapshotError>(Bytes::from(bytes))
        };
        let (place, attributes) = (self.place(), &Attributes::default());
        if size <= PART_LEN {
            let put = place.put(path, read(0..size)?, attributes, &Condition::Absent);
            return Ok(put.await?.mtime);
        }
        let upload = &*place.upload(path, attributes, true).await?;
        let send = |(number, range): (u32, std::ops::Range<u64>)| async move {
            let sent = upload.part(number, range.start, read(range)?).await;
            sent.map_err(SnapshotError::from)
        };
        let sending = async {
            send_parts(equal_parts(size, PART_LEN), PARALLEL_PARTS, send).await?;
            Ok(upload.complete(size, &Condition::Absent).await?.mtime)
        };
        abort_on_error(upload, path, sending.await).await
    }

    /// Returns the name of each snapshot in order, with its facts or the reason why it is unusable.
    ///
    /// # Errors
    /// An error of the store.
    #[compiled_once]
    pub async fn list(&self) -> Result<Vec<(String, Result<SnapshotInfo, UfsError>)>, UfsError> {
        let mut query = KeyQuery {
            prefix: SNAPSHOT_OBJECT_PREFIX.to_owned(),
            is_shallow: true,
            limit: 1000,
            ..KeyQuery::default()
        };
        let mut names = Vec::new();
        loop {
            let call = ObjectCall::ListKeys(query.clone());
            let batch = KeyBatch::try_from(self.place().object_call("", &call).await?)?;
            let keys = batch.keys.iter();
            names.extend(keys.filter_map(|(key, _)| SnapshotName::of_object(key)));
            query.token = batch.next;
            if query.token.is_none() {
                break;
            }
        }
        names.sort_by(|a, b| a.name.cmp(&b.name));
        let describe = async |name: SnapshotName| {
            let info = match Snapshot::open(self.snapshots.clone(), &name).await {
                Ok(found) => found.map(|it| Ok(SnapshotInfo::of(&name, &it))),
                Err(error) if error.kind() == ErrorKind::Corrupt => Some(Err(error)),
                Err(error) => return Err(error),
            };
            Ok(info.map(|info| (name.name, info)))
        };
        let described = stream::iter(names).map(describe).buffered(PARALLEL_ROOTS);
        let described: Vec<_> = described.try_collect().await?;
        Ok(described.into_iter().flatten().collect())
    }

    /// Returns the facts about the snapshot `name`.
    ///
    /// # Errors
    /// It is missing or damaged, or one of another data set; an error of the store.
    #[compiled_once]
    pub async fn info(&self, name: &str) -> Result<SnapshotInfo, UfsError> {
        let name = self.parse_name(name)?;
        Ok(SnapshotInfo::of(&name, &self.snapshot(&name).await?))
    }

    /// Returns the paths at which `table` has the snapshot `name` mounted.
    ///
    /// # Errors
    /// The name is wrong.
    pub async fn mounts_of(
        &self,
        name: &str,
        table: &MountTable,
    ) -> Result<Vec<MountPath>, UfsError> {
        let name = self.parse_name(name)?;
        let place = |it: &Location| it.place.clone().unwrap_or_else(|| it.source.clone());
        let named = |mount: &Mount| {
            let (location, other) = Location::of_snapshot(&mount.ufs, &mount.options).ok()?;
            let is_same = other.name == name.name && place(&location) == place(&self.location);
            is_same.then(|| (mount.path.clone(), other.id))
        };
        let mut mounts: Vec<_> = table.iter().filter_map(named).collect();
        // Another id is that of an earlier snapshot with this name, or of one at another endpoint.
        if !mounts.is_empty()
            && let Ok(found) = Box::pin(self.snapshot(&name)).await
        {
            mounts.retain(|(_, id)| *id == Some(found.id));
        }
        Ok(mounts.into_iter().map(|(path, _)| path).collect())
    }

    /// Removes the snapshot `name`, also if it is damaged. Its files stay.
    ///
    /// # Errors
    /// There is no such snapshot, or it is one of another data set; an error of the store.
    #[compiled_once]
    pub async fn remove(&self, name: &str) -> Result<(), UfsError> {
        let name = self.parse_name(name)?;
        match Snapshot::open(self.snapshots.clone(), &name).await {
            Ok(Some(found)) => self.check_source(&name, &found)?,
            Ok(None) => return Err(self.missing(&name)),
            Err(error) if error.kind() == ErrorKind::Corrupt && name.id.is_none() => {}
            Err(error) => return Err(error),
        }
        self.place()
            .remove(&name.object(), RemoveMode::Member)
            .await
    }

    /// Returns the object of the snapshot `name`, as the store describes it.
    pub(crate) async fn object_of(&self, name: &SnapshotName) -> Result<FoundObject, UfsError> {
        let found = find_object(&self.snapshots, name.object()).await?;
        found.ok_or_else(|| self.missing(name))
    }

    /// Opens the snapshot `name`.
    pub(crate) async fn snapshot(&self, name: &SnapshotName) -> Result<Snapshot, UfsError> {
        let found = Snapshot::open(self.snapshots.clone(), name).await?;
        let found = found.ok_or_else(|| self.missing(name))?;
        self.check_source(name, &found)?;
        Ok(found)
    }

    /// Fails if the snapshots are kept apart, and `snapshot` is of another data set. One that lies
    /// in the prefix itself was copied along with its files.
    fn check_source(&self, name: &SnapshotName, snapshot: &Snapshot) -> Result<(), UfsError> {
        let source = &snapshot.root.source;
        if self.location.place.is_none() || source == self.uri() {
            return Ok(());
        }
        let cause = format!("the snapshot {} is one of {source}", name.name);
        Err(UfsError::new(
            ErrorKind::Invalid,
            UfsOp::Open,
            self.uri(),
            cause,
        ))
    }

    pub(crate) fn parse_name(&self, name: &str) -> Result<SnapshotName, UfsError> {
        SnapshotName::parse(name, self.uri())
    }

    fn missing(&self, name: &SnapshotName) -> UfsError {
        let cause = format!("it has no snapshot {}", name.name);
        unusable(self.place().uri(), cause).with_hint("`millpond snapshot ls` lists them")
    }

    fn name_taken(&self, name: &str) -> SnapshotError {
        SnapshotError::Input(format!(
            "the snapshot {name} already exists in {}; choose another name, or remove it with \
             `millpond snapshot rm`",
            self.place().uri()
        ))
    }
}

impl SnapshotInfo {
    pub(crate) fn of(name: &SnapshotName, snapshot: &Snapshot) -> Self {
        let root = snapshot.root.clone();
        Self::new(name.clone(), snapshot.id, root, snapshot.created)
    }

    fn new(mut name: SnapshotName, id: Hash, root: Root, created: Option<SystemTime>) -> Self {
        name.id = Some(id);
        Self {
            uri: name.uri(&root.source),
            name: name.name,
            id: id.to_string(),
            source: root.source,
            files: root.files,
            directories: root.directories,
            bytes: root.bytes,
            keeps_versions: root.keeps_versions,
            created,
        }
    }
}

/// Writes the snapshot of `rows` to a file without a name. Returns that, with its root and id.
async fn write(
    rows: &mut CollectedRows,
    root: Root,
    progress: &Progress,
) -> Result<(File, Root, Hash), SnapshotError> {
    let mut writer = SnapshotWriter::new(BufWriter::new(tempfile::tempfile()?), root)?;
    let mut previous: Option<SortedRow> = None;
    let mut count = 0_u64;
    while let Some(next) = rows.sorted.next_row()? {
        let (path, line) = (&next.row.path, next.line);
        if let Some(first) = previous.filter(|it| it.row.path == *path) {
            let lines = match (first.line.min(line), first.line.max(line)) {
                (0, _) => String::new(),
                (earlier, later) => format!(", in lines {earlier} and {later}"),
            };
            let cause = format!("{path:?} is listed twice{lines}; remove the duplicate");
            return Err(SnapshotError::Input(cause));
        }
        match next.is_shadowed {
            false => writer.push(&next.row)?,
            // As in a mount, a directory hides the object with its name.
            true if line == 0 => rows.hidden += 1,
            true => {
                let cause = format!("line {line}: {path:?} is both a file and a directory");
                return Err(SnapshotError::Input(cause));
            }
        }
        previous = Some(next);
        count += 1;
        if count.is_multiple_of(ROWS_PER_TURN) {
            progress.set_rows(count);
            tokio::task::yield_now().await;
        }
    }
    let (output, root, id) = writer.finish()?;
    Ok((output.into_inner().map_err(|it| it.into_error())?, root, id))
}
