//! Finds and lists the rows of a snapshot. Nothing but its root is loaded whole.

use std::sync::Arc;
use std::time::SystemTime;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use millpond_proto::ErrorKind;
use millpond_ufs::error::if_found;
use millpond_ufs::object_call::{ObjectCall, ObjectInfo};
use millpond_ufs::{Metadata, Ufs, UfsError, UfsOp};

use crate::address::SnapshotName;
use crate::format::{Damage, Hash, Part, Root, part_with};
use crate::object::{Access, ObjectReader, StoredObject};
use crate::pointer;
use crate::row::{Row, RowKey, key_of, path_in, quoted};

/// Bytes at the end of the object that are read first. They have the root of 50 million files.
const TAIL_LEN: u64 = 64 << 10;

/// Rows in their order, frame by frame. The stream ends after its first error.
pub(crate) type RowStream = BoxStream<'static, Result<Vec<Row>, UfsError>>;

/// The object of a snapshot, and its time.
pub(crate) type FoundObject = (StoredObject, Option<SystemTime>);

/// An open snapshot.
#[derive(Debug)]
pub(crate) struct Snapshot {
    reader: ObjectReader,
    object: StoredObject,
    pub(crate) id: Hash,
    pub(crate) root: Root,
    /// The time of its object.
    pub(crate) created: Option<SystemTime>,
}

/// A pass through the rows from one key on.
struct Scan {
    snapshot: Arc<Snapshot>,
    /// The directory and the name of the first key.
    start: (String, String),
    /// True if it ends with that directory.
    is_of_directory: bool,
    next_page: usize,
    /// The frames of the present page that are still to come.
    frames: std::vec::IntoIter<Part>,
}

impl Snapshot {
    /// Opens the snapshot `name`. Returns `None` if there is none.
    pub(crate) async fn open(
        reader: ObjectReader,
        name: &SnapshotName,
    ) -> Result<Option<Self>, UfsError> {
        let Some((object, created)) = pointer::find_in_store_or_nodes(&reader, name).await? else {
            return Ok(None);
        };
        let size = object.size;
        let uri = reader.store.object_uri(&object.path);
        let damaged = |damage: Damage| unusable(&uri, damage.to_string());
        let read_end = async |len: u64| {
            let read = reader.read(&object, size - len..size, Access::Random).await;
            read.map_err(as_lost)
        };
        let tail = read_end(TAIL_LEN.min(size)).await?;
        let len = Root::len_in(&tail, size).map_err(damaged)?;
        let bytes = match tail.len().checked_sub(len as usize) {
            Some(start) => tail.slice(start..),
            None => read_end(len).await?,
        };
        let (root, id) = Root::decode(&bytes).map_err(damaged)?;
        if let Some(wanted) = name.id.filter(|wanted| *wanted != id) {
            let cause = format!("the snapshot has the id {id} and not {wanted}");
            let hint = "it was removed, and its name was given to another one";
            return Err(unusable(&uri, cause).with_hint(hint));
        }
        // The nodes can learn the pointer only while the store answers.
        pointer::read(&reader, name).await;
        Ok(Some(Self {
            reader,
            object,
            id,
            root,
            created,
        }))
    }

    /// Returns its object.
    pub(crate) fn object(&self) -> FoundObject {
        (self.object.clone(), self.created)
    }

    /// Returns the row with exactly this `path`.
    pub(crate) async fn row(&self, path: &str) -> Result<Option<Row>, UfsError> {
        let key = key_of(path);
        let Some(page) = self.root.pages.get(part_with(&self.root.pages, key)) else {
            return Ok(None);
        };
        let frames = self.page(page).await?;
        let Some(frame) = frames.get(part_with(&frames, key)) else {
            return Err(self.damaged(Damage::Undecodable));
        };
        let text = self.frame(frame, Access::Random).await?;
        let field = quoted(path);
        let is_wanted = |line: &&str| {
            let rest = line.strip_prefix(&*field);
            rest.is_some_and(|rest| rest.starts_with(','))
        };
        let line = text.lines().find(is_wanted);
        line.map(|line| self.parse(line)).transpose()
    }

    /// Returns the rows in `dir` whose names are not less than `start`.
    pub(crate) fn rows_in(self: &Arc<Self>, dir: &str, start: &str) -> RowStream {
        let next = async |mut scan: Scan| Ok(scan.next_rows().await?.map(|rows| (rows, scan)));
        stream::try_unfold(self.scan((dir, start), true), next).boxed()
    }

    /// Returns the lines of each frame. The stream ends after its first error.
    pub(crate) fn all_frames(self: &Arc<Self>) -> BoxStream<'static, Result<String, UfsError>> {
        let next = async |mut scan: Scan| Ok(scan.next_frame().await?.map(|text| (text, scan)));
        stream::try_unfold(self.scan(("", ""), false), next).boxed()
    }

    fn scan(self: &Arc<Self>, start: RowKey<'_>, is_of_directory: bool) -> Scan {
        Scan {
            snapshot: Arc::clone(self),
            start: (start.0.to_owned(), start.1.to_owned()),
            is_of_directory,
            next_page: part_with(&self.root.pages, start),
            frames: Vec::new().into_iter(),
        }
    }

    async fn page(&self, page: &Part) -> Result<Vec<Part>, UfsError> {
        let bytes = self.read(page, Access::Random).await?;
        page.decode_page(&bytes).map_err(|it| self.damaged(it))
    }

    async fn frame(&self, frame: &Part, access: Access) -> Result<String, UfsError> {
        let bytes = self.read(frame, access).await?;
        frame.decode_frame(&bytes).map_err(|it| self.damaged(it))
    }

    async fn read(&self, part: &Part, access: Access) -> Result<bytes::Bytes, UfsError> {
        let range = part.range(self.object.size);
        let range = range.map_err(|it| self.damaged(it))?;
        let read = self.reader.read(&self.object, range, access).await;
        read.map_err(as_lost)
    }

    fn parse(&self, line: &str) -> Result<Row, UfsError> {
        Row::parse_line(line).ok_or_else(|| self.damaged(Damage::Undecodable))
    }

    /// Returns the error for this `damage`.
    pub(crate) fn damaged(&self, damage: Damage) -> UfsError {
        let uri = self.reader.store.object_uri(&self.object.path);
        unusable(&uri, damage.to_string())
    }
}

impl Scan {
    /// Returns the lines of the next frame; `None` at the end.
    async fn next_frame(&mut self) -> Result<Option<String>, UfsError> {
        let snapshot = &self.snapshot;
        let start = (self.start.0.as_str(), self.start.1.as_str());
        let is_beyond = |path: &str| self.is_of_directory && key_of(path).0 > start.0;
        if self.frames.len() == 0 {
            let page = snapshot.root.pages.get(self.next_page);
            let Some(page) = page.filter(|page| !is_beyond(&page.first)) else {
                return Ok(None);
            };
            let mut frames = snapshot.page(page).await?;
            self.frames = frames.split_off(part_with(&frames, start)).into_iter();
            self.next_page += 1;
        }
        let Some(frame) = self.frames.next().filter(|it| !is_beyond(&it.first)) else {
            return Ok(None);
        };
        snapshot.frame(&frame, Access::InOrder).await.map(Some)
    }

    /// Returns the wanted rows of the next frame, which may be none; `None` at the end.
    async fn next_rows(&mut self) -> Result<Option<Vec<Row>>, UfsError> {
        let Some(text) = self.next_frame().await? else {
            return Ok(None);
        };
        let start = (self.start.0.as_str(), self.start.1.as_str());
        let is_beyond = |path: &str| key_of(path).0 > start.0;
        let lines: Vec<&str> = text.lines().collect();
        let from = &lines[lines.partition_point(|line| key_of(&path_in(line)) < start)..];
        let wanted = &from[..from.partition_point(|line| !is_beyond(&path_in(line)))];
        let rows = wanted.iter().map(|line| self.snapshot.parse(line));
        rows.collect::<Result<_, _>>().map(Some)
    }
}

/// Returns the object at `path` with its time, or `None` if there is none. Costs a HEAD.
pub(crate) async fn find_object(
    reader: &ObjectReader,
    path: String,
) -> Result<Option<FoundObject>, UfsError> {
    let store = &reader.store;
    let Some(metadata) = describe(&**store, &path).await? else {
        return Ok(None);
    };
    let uri = store.object_uri(&path);
    let version = metadata.version;
    let version = version.ok_or_else(|| unusable(&uri, "the store gives it no ETag".into()))?;
    let object = StoredObject::in_store(&**store, path, version, metadata.size);
    Ok(Some((object, metadata.mtime)))
}

/// Returns the attributes of the latest object at `path`, or `None` if there is none.
pub(crate) async fn describe(store: &dyn Ufs, path: &str) -> Result<Option<Metadata>, UfsError> {
    match if_found(store.object_call(path, &ObjectCall::Describe(None)).await) {
        Ok(Some(answer)) => Ok(Some(ObjectInfo::try_from(answer)?.metadata)),
        Err(error) if !hides_absence(store, path, &error).await => Err(error),
        Ok(None) | Err(_) => Ok(None),
    }
}

/// Reports whether a request for the object at `path` was refused with `error` because there is
/// none. Some policies make a store answer 403 in place of 404, so this costs a listing.
pub(crate) async fn hides_absence(store: &dyn Ufs, path: &str, error: &UfsError) -> bool {
    error.kind() == ErrorKind::Denied
        && if_found(store.stat(path).await).is_ok_and(|it| it.is_none_or(|it| it.is_directory()))
}

/// Returns the error of a snapshot whose object at `uri` is missing, damaged or another one.
pub(crate) fn unusable(uri: &str, cause: String) -> UfsError {
    UfsError::new(ErrorKind::Corrupt, UfsOp::Read, uri, cause)
}

/// Keeps the loss of a snapshot's object from looking like that of the file which was asked for.
fn as_lost(error: UfsError) -> UfsError {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::Stale => {
            unusable(error.uri(), "the snapshot was removed or replaced".into())
        }
        _ => error,
    }
}
