//! The trait [`Ufs`], which every store implements.

use std::fmt::Debug;
use std::fs::File;
use std::ops::Range;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use millpond_proto::{ErrorKind, FileId, FileVersion, Refusal, SpecialFile, compiled_once};

use crate::error::{UfsError, UfsOp, if_found};
use crate::held::HeldVersion;
use crate::inodes::InodeStore;
use crate::metadata::{Metadata, NamePage, SortedKeys, UfsEntry};
use crate::object::NextDescription;
use crate::object_call::{ObjectAnswer, ObjectCall, answer_for_plain_files};
use crate::write::{
    Abilities, AttributeChange, Attributes, Condition, RemoveMode, RenameMode, Space,
    UnfinishedStream, Upload,
};

/// The bytes of one read, in order, in pieces of any size.
pub type ByteStream = BoxStream<'static, Result<Bytes, UfsError>>;

/// The entries of one directory, page by page. The stream ends after the first error.
pub type EntryStream = BoxStream<'static, Result<Vec<UfsEntry>, UfsError>>;

/// Chooses the range to read at the moment when the request is sent, or returns `None` to send
/// nothing.
pub type RangeChooser<'a> = Box<dyn FnOnce() -> Option<Range<u64>> + Send + 'a>;

/// The store of one mount.
///
/// Paths are UTF-8 and relative to the mount's URI, with single `/` between names and none at
/// either end; `""` is the root. A path of another form is [`ErrorKind::Invalid`].
///
/// Every call has a deadline and a limited number of retries. Dropping a future or a stream stops
/// its work. A write that was dropped, or failed with `Timeout` or `Unavailable`, may have taken
/// place; other failed writes have not.
///
/// An argument `seen` is the entry as the caller has just seen it. It may spare requests.
///
/// By default, calls that change the store refuse with [`Refusal::ReadOnly`], so drivers of
/// read-only stores need not implement them. [`UfsError::refusal`] returns the reason of a refused
/// change.
#[async_trait]
pub trait Ufs: Debug + Send + Sync + 'static {
    /// Returns the canonical URI of the root, without a trailing slash and without secrets.
    fn uri(&self) -> &str;

    /// Returns the canonical URI of the object at `path`, from which
    /// [`file_id`](Self::file_id) derives the file's id. Two mounts return
    /// the same text for the same object, and different texts for objects of different stores: an
    /// S3 endpoint that is given as an option is part of it.
    fn object_uri(&self, path: &str) -> String;

    /// Returns the further calls of a formatted volume; `None` for other stores.
    fn inodes(&self) -> Option<&dyn InodeStore> {
        None
    }

    /// Returns the id under which `version` of the file with this [URI](Self::object_uri) is
    /// cached. A volume leaves the path out, so that a renamed file stays cached.
    fn file_id(&self, object_uri: &str, version: &FileVersion, size: u64) -> FileId {
        file_id_in(self.uri(), object_uri, version, size)
    }

    /// Returns the attributes of what is at `path`. A symbolic link is described, not followed.
    ///
    /// # Errors
    /// `NotFound` if there is neither an object nor a directory; `Denied`, `Unavailable`,
    /// `Timeout`, `Busy` from the store.
    async fn stat(&self, path: &str) -> Result<Metadata, UfsError>;

    /// Lists the directory at `dir`, page by page, without its subdirectories' contents. Pages have
    /// about 1000 entries and may be empty. The crate's documentation gives the order. No name
    /// comes twice.
    ///
    /// # Errors
    /// In the stream, as its last item: `NotFound` if the directory does not exist, and the
    /// kinds of [`stat`](Self::stat).
    fn list(&self, dir: &str) -> EntryStream;

    /// Lists `dir`, but may leave out what costs a request for each entry: modes, owners and the
    /// writer's times. A link or special file then counts as the file that stores it.
    fn list_without_attributes(&self, dir: &str) -> EntryStream {
        self.list(dir)
    }

    /// Reports whether a page of a listing costs about as much as one [`stat`](Self::stat). Then it
    /// pays to list a directory in which a few names are looked up.
    fn lists_cheaply(&self) -> bool {
        false
    }

    /// Returns the names in the directory at `dir` that begin with `start`, or some of them if there
    /// are more than `most`. That takes one request, so a caller who is about to look up many names
    /// learns which of them exist. `start` itself may be among the names although it does not exist.
    /// A missing directory has no names.
    ///
    /// # Errors
    /// `Unsupported` for stores that cannot search names, and where a [`stat`](Self::stat) costs no
    /// request; the kinds of [`stat`](Self::stat).
    async fn names(&self, dir: &str, start: &str, most: usize) -> Result<NamePage, UfsError> {
        let _ = (start, most);
        let cause = "the store cannot search names";
        Err(self.error(ErrorKind::Unsupported, UfsOp::List, dir, cause))
    }

    /// Reports whether the store is known to list its keys in the order of their bytes, from any
    /// text on. Other stores must be paged from the start of a directory.
    fn lists_from_any_key(&self) -> bool {
        false
    }

    /// Returns a page of all keys below the directory at `dir` that are greater than `after`.
    /// `token` comes from the page before, whose last key `after` then is. The caller must check
    /// that the keys ascend.
    ///
    /// # Errors
    /// `Unsupported` unless the keys show all that the listings of the tree's directories do, and
    /// for `after` without `token` unless the store [lists from any key](Self::lists_from_any_key);
    /// `Stale` in place of a last page that lacks keys; the kinds of [`stat`](Self::stat).
    async fn sorted_keys(
        &self,
        dir: &str,
        after: &str,
        token: Option<String>,
    ) -> Result<SortedKeys, UfsError> {
        let _ = (after, token);
        Err(no_sorted_keys(self.object_uri(dir)))
    }

    /// Reads the bytes `range` of the file at `path`, all of `version`. The stream has exactly that
    /// many bytes or ends with an error. An empty range gives an empty stream without a request.
    ///
    /// # Errors
    /// `Stale` if the file is not in `version` any more; `NotFound` if it is gone;
    /// `Invalid` if the range ends beyond the file; `Unavailable` if the store sent fewer
    /// bytes than asked for; the kinds of [`stat`](Self::stat).
    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError>;

    /// Has the next read of the file at `path` describe it, as [`ObjectCall::Describe`] would.
    /// Returns `None` if the reads of this store tell nothing.
    fn describe_next_read(&self, path: &str) -> Option<NextDescription> {
        let _ = path;
        None
    }

    /// Reads the range that `choose` returns once the request can be sent, which may be after a
    /// wait for a free slot. The caller can then ask for what others came to need meanwhile, or for
    /// nothing. `choose` is not called if the wait fails.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read).
    async fn read_chosen(
        &self,
        path: &str,
        version: &FileVersion,
        choose: RangeChooser<'_>,
    ) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
        choose_and_read(self, path, version, choose).await
    }

    /// Opens the file at `path` for reading, if it is on this machine. The open file can be read
    /// whatever happens to its name. Returns `None` for stores without local files.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read).
    async fn open_local(
        &self,
        path: &str,
        version: &FileVersion,
    ) -> Result<Option<File>, UfsError> {
        let _ = (path, version);
        Ok(None)
    }

    /// Lets [`read`](Self::read) find `version` of the file at `path` even when it is replaced or
    /// removed, until the returned value is dropped. Returns `None` for stores that cannot.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read).
    async fn hold(
        &self,
        path: &str,
        version: &FileVersion,
    ) -> Result<Option<HeldVersion>, UfsError> {
        let _ = (path, version);
        Ok(None)
    }

    /// Returns the target of the symbolic link at `path`, as stored. The target may be anywhere:
    /// this trait never follows it out of the root, and neither should the caller.
    ///
    /// # Errors
    /// `Invalid` if `path` is not a link, `Unsupported` if the store has none.
    async fn read_link(&self, path: &str) -> Result<String, UfsError>;

    /// Checks whether a new file can have the name `path`, for stores that have to be asked. `Ok`
    /// does not mean that [`put`](Self::put) succeeds.
    ///
    /// # Errors
    /// `Invalid` for a name that the store cannot hold or would take for another.
    async fn check_name(&self, path: &str) -> Result<(), UfsError> {
        let _ = path;
        Ok(())
    }

    /// Returns the operations that this store supports beside reading.
    fn abilities(&self) -> Abilities {
        Abilities::default()
    }

    /// Tests once whether the store checks the conditions of writes, with a few requests.
    /// Afterwards [`abilities`](Self::abilities) and [`caveat`](Self::caveat) report the result.
    /// Stores whose behaviour is known are not tested.
    ///
    /// # Errors
    /// The errors of [`put`](Self::put); then it is not known.
    async fn find_conditions(&self) -> Result<(), UfsError> {
        Ok(())
    }

    /// Returns a sentence for operators about what programs cannot rely on with this store, as far
    /// as it is known.
    fn caveat(&self) -> Option<String> {
        None
    }

    /// Returns the size and free space of the store, or `None` if it has no limit or does not
    /// report it.
    ///
    /// # Errors
    /// The kinds of [`stat`](Self::stat).
    async fn space(&self) -> Result<Option<Space>, UfsError> {
        Ok(None)
    }

    /// Makes a file and its name, or the names in a directory, survive a power failure. Only local
    /// directories need this call: other stores have acknowledged nothing that they can lose.
    ///
    /// # Errors
    /// `NotFound`; the kinds of [`put`](Self::put).
    async fn sync(&self, path: &str) -> Result<(), UfsError> {
        let _ = path;
        Ok(())
    }

    /// Replaces the whole content of the file at `path` by `data`, in one step: readers find the
    /// old file or the new one. Returns what [`stat`](Self::stat) would.
    ///
    /// A local directory keeps the mode, owner and extended attributes of a replaced file unless
    /// `attributes` has others; other names of the old file keep the old content. A link at `path`
    /// is replaced, not followed.
    ///
    /// An object store does not look for a directory or a parent of the name `path`. The caller has
    /// to: an object beside a directory of its name, or below a file, is written and then hidden.
    ///
    /// # Errors
    /// Refused: `IsADirectory`, `Exists` or `Stale` (see [`Condition`]), `NotADirectory` for a path
    /// below a file, `NameTooLong`, `TooLarge`, `NoSpace`, `Quota`, `ReadOnly`. `NotFound` if the
    /// store needs a parent directory and there is none. `Denied`, `Unavailable`, `Timeout`, `Busy`
    /// from the store.
    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let _ = (data, attributes, condition);
        Err(read_only(UfsOp::Put, self.object_uri(path)))
    }

    /// Begins to write the file at `path` in parts, within the limits of [`Abilities::parts`].
    ///
    /// `is_conditional` announces that the upload will be completed under a condition. Google checks
    /// a condition in the same step only then, which costs a copy of the object. Otherwise it is
    /// checked just before.
    ///
    /// # Errors
    /// The errors of [`put`](Self::put).
    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
        is_conditional: bool,
    ) -> Result<Box<dyn Upload>, UfsError> {
        let _ = (attributes, is_conditional);
        Err(read_only(UfsOp::Upload, self.object_uri(path)))
    }

    /// Lists the uploads below the directory `dir` that were neither completed nor aborted. Uploads
    /// that a client is still working on are among them.
    fn unfinished_uploads(&self, dir: &str) -> UnfinishedStream {
        let error = read_only(UfsOp::Upload, self.object_uri(dir));
        futures::stream::iter([Err(error)]).boxed()
    }

    /// Removes the data that an upload has sent. An unknown upload is no error.
    ///
    /// # Errors
    /// The kinds of [`put`](Self::put).
    async fn abort_upload(&self, path: &str, id: &str) -> Result<(), UfsError> {
        let _ = id;
        Err(read_only(UfsOp::Upload, self.object_uri(path)))
    }

    /// Copies the file `from`, with its attributes, to the path `to` of the same store in one step,
    /// whatever its size. An existing file is replaced. Returns what [`stat`](Self::stat) of `to`
    /// would.
    ///
    /// # Errors
    /// `NotFound` if there is no file `from`; perhaps `Stale` if it was replaced since it was
    /// `seen`; those of [`put`](Self::put).
    async fn copy(
        &self,
        from: &str,
        seen: Option<&Metadata>,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let _ = (seen, to, condition);
        Err(read_only(UfsOp::Copy, self.object_uri(from)))
    }

    /// Moves what is at `from` to the path `to`. Without [`Abilities::atomic_rename`] a file or
    /// link is copied and then removed, and a directory is `Unsupported`.
    ///
    /// # Errors
    /// `NotFound` if there is nothing at `from`. Refused: `Exists`, `NotEmpty`, `IsADirectory`,
    /// `NotADirectory`, and the refusals of [`put`](Self::put). `Invalid` if a directory would
    /// come to lie below itself; `Unsupported` for an exchange without
    /// [`Abilities::exchange`].
    async fn rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
        let _ = (to, mode);
        Err(read_only(UfsOp::Rename, self.object_uri(from)))
    }

    /// Removes the file or link at `path`.
    ///
    /// # Errors
    /// `NotFound` if there is none. Refused: `IsADirectory`, `ReadOnly`. `Stale` if the file
    /// has another version than `mode` names. The kinds of [`stat`](Self::stat).
    async fn remove(&self, path: &str, mode: RemoveMode<'_>) -> Result<(), UfsError> {
        let _ = mode;
        Err(read_only(UfsOp::Remove, self.object_uri(path)))
    }

    /// Removes a file or link that the caller has just seen, which may spare a look-up.
    /// Returns `true` if its directory is known to stay even when it is empty.
    ///
    /// # Errors
    /// The errors of [`remove`](Self::remove). That there is no such file may be no error.
    async fn remove_seen(&self, path: &str) -> Result<bool, UfsError> {
        self.remove(path, RemoveMode::Any).await.map(|()| false)
    }

    /// Creates an empty directory at `path`.
    ///
    /// # Errors
    /// Refused: `Exists`, and the refusals of [`put`](Self::put).
    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        let _ = attributes;
        Err(read_only(UfsOp::CreateDir, self.object_uri(path)))
    }

    /// Removes the empty directory at `path`. It is not empty if it hides an object with data: that
    /// refusal names the keys, and is the only `NotEmpty` with a hint.
    ///
    /// # Errors
    /// `NotFound`. Refused: `NotEmpty`, `NotADirectory`, `ReadOnly`. The kinds of
    /// [`stat`](Self::stat).
    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        Err(read_only(UfsOp::RemoveDir, self.object_uri(path)))
    }

    /// Creates a symbolic link at `path` that points to `target`, which is stored as it is.
    ///
    /// # Errors
    /// Refused: `Exists`; `NotPermitted` without [`Abilities::symlinks`]; the refusals of
    /// [`put`](Self::put).
    async fn symlink(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let _ = (target, attributes);
        Err(read_only(UfsOp::Link, self.object_uri(path)))
    }

    /// Creates `to` as another name of the file at `from`.
    ///
    /// # Errors
    /// `NotFound`. Refused: `Exists`; `NotPermitted` for a directory, and without
    /// [`Abilities::hard_links`]; the refusals of [`put`](Self::put).
    async fn hard_link(&self, from: &str, to: &str) -> Result<(), UfsError> {
        let _ = from;
        Err(read_only(UfsOp::Link, self.object_uri(to)))
    }

    /// Creates the pipe, socket or device `special` at `path`. Millpond never opens it.
    ///
    /// # Errors
    /// Refused: `Exists`; `NotPermitted` without [`Abilities::special_files`], and where the
    /// system does not let this process make a device; the refusals of [`put`](Self::put).
    async fn make_special(
        &self,
        path: &str,
        special: SpecialFile,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let _ = (special, attributes);
        Err(read_only(UfsOp::MakeSpecial, self.object_uri(path)))
    }

    /// Returns all attributes of what is at `path`, extended ones included. Attributes that the
    /// store does not keep are `None`.
    ///
    /// # Errors
    /// The errors of [`stat`](Self::stat).
    async fn attributes(
        &self,
        path: &str,
        seen: Option<&Metadata>,
    ) -> Result<Attributes, UfsError> {
        let _ = seen;
        Ok(Attributes {
            atime: None,
            ..Attributes::of(&self.stat(path).await?)
        })
    }

    /// Checks whether the file at `path`, which may not exist yet, could be written with
    /// `attributes`. Nothing is changed.
    ///
    /// # Errors
    /// Refused as `TooLarge` or `NoSpace` if the store keeps fewer extended attributes; the kinds of
    /// [`stat`](Self::stat).
    async fn check_attributes(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        let _ = (path, attributes);
        Ok(())
    }

    /// Changes attributes of what is at `path`; of a link, its own and not those of its target.
    /// Returns what [`stat`](Self::stat) would afterwards: the version may be another, the bytes
    /// are the same.
    ///
    /// # Errors
    /// `NotFound`; `Unsupported` without [`Abilities::attributes`]; `Denied`; refused:
    /// `NotPermitted` where the system lets only root do it, `TooLarge` for more than the store
    /// keeps, the refusals of [`put`](Self::put).
    async fn set_attributes(
        &self,
        path: &str,
        seen: Option<&Metadata>,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        let _ = (seen, change);
        Err(read_only(UfsOp::SetAttributes, self.object_uri(path)))
    }

    /// Reads or changes the headers, tags or versions of the object at `path`.
    ///
    /// # Errors
    /// `NotFound`; `Unsupported` for what the store does not keep; the kinds of [`put`](Self::put).
    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        answer_for_plain_files(self, path, call).await
    }
}

/// Returns the error of a store that has no [`Ufs::sorted_keys`] for the tree at `uri`.
pub fn no_sorted_keys(uri: String) -> UfsError {
    let cause = "this store is listed directory by directory";
    UfsError::new(ErrorKind::Unsupported, UfsOp::List, uri, cause)
}

/// Errors that name a path of a store by its URI.
pub(crate) trait PathErrors: Ufs {
    fn error(&self, kind: ErrorKind, op: UfsOp, path: &str, cause: &str) -> UfsError {
        UfsError::new(kind, op, self.object_uri(path), cause)
    }

    fn refused(&self, refusal: Refusal, op: UfsOp, path: &str, cause: &str) -> UfsError {
        UfsError::refused(refusal, op, self.object_uri(path), cause)
    }
}

impl<U: Ufs + ?Sized> PathErrors for U {}

/// Implements [`Ufs::remove`] with a `plain_removal` that knows no versions. If `mode` has a
/// version, that is checked first, and the store's conditional removal is preferred.
///
/// # Errors
/// The errors of [`Ufs::remove`].
pub async fn remove_if_unchanged(
    ufs: &dyn Ufs,
    path: &str,
    mode: RemoveMode<'_>,
    plain_removal: BoxFuture<'_, Result<(), UfsError>>,
) -> Result<(), UfsError> {
    let Some(version) = mode.version() else {
        return plain_removal.await;
    };
    // Some stores ignore the condition without an error. A description is their cheapest answer.
    let described = ufs.object_call(path, &ObjectCall::Describe(None)).await;
    let is_same = matches!(&described, Ok(ObjectAnswer::Info(it)) if it.metadata.version.as_ref() == Some(version));
    if !is_same && ufs.stat(path).await?.version.as_ref() != Some(version) {
        return Err(ufs.error(
            ErrorKind::Stale,
            UfsOp::Remove,
            path,
            "the file was replaced",
        ));
    }
    match ufs
        .object_call(path, &ObjectCall::RemoveIf(version.clone()))
        .await
    {
        Err(error) if error.kind() == ErrorKind::Unsupported => plain_removal.await,
        removed => removed.map(drop),
    }
}

/// Returns the outcome of a rename whose last step has `removed` the old name. It is no failure if
/// somebody else has replaced or removed the file there.
///
/// # Errors
/// Any other error of the removal.
pub fn ignore_replaced(removed: Result<(), UfsError>) -> Result<(), UfsError> {
    match removed {
        Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) => Ok(()),
        removed => removed,
    }
}

/// Implements [`Ufs::file_id`] for the store at `root`.
pub(crate) fn file_id_in(root: &str, object_uri: &str, version: &FileVersion, size: u64) -> FileId {
    if root.starts_with(crate::hub::HUB_URI)
        && let Some(id) = crate::hub::file_id(object_uri, version, size)
    {
        return id;
    }
    let uri = version.inode().map_or(object_uri, |_| root);
    FileId::derive(uri, version, size)
}

/// Implements [`Ufs::read_chosen`] for a store whose reads wait for no slot.
///
/// # Errors
/// The errors of [`Ufs::read`].
pub async fn choose_and_read<U: Ufs + ?Sized>(
    ufs: &U,
    path: &str,
    version: &FileVersion,
    choose: RangeChooser<'_>,
) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
    let Some(range) = choose() else {
        return Ok(None);
    };
    let stream = ufs.read(path, version, range.clone()).await?;
    Ok(Some((range, stream)))
}

/// Returns the error of a change for stores that can only be read.
fn read_only(op: UfsOp, uri: String) -> UfsError {
    UfsError::refused(Refusal::ReadOnly, op, uri, "this store is read-only")
}

/// Reads `range` with [`Ufs::read`] into one buffer of exactly that length.
///
/// # Errors
/// The errors of [`Ufs::read`].
pub async fn read_to_bytes(
    ufs: &dyn Ufs,
    path: &str,
    version: &FileVersion,
    range: Range<u64>,
) -> Result<Bytes, UfsError> {
    let len = range.end.saturating_sub(range.start);
    let mut stream = ufs.read(path, version, range).await?;
    let Some(first) = stream.next().await.transpose()? else {
        return check_len(ufs, path, Bytes::new(), len);
    };
    if first.len() as u64 == len {
        // Drivers report at the end of the stream that the file changed during the read.
        while let Some(more) = stream.next().await.transpose()? {
            if !more.is_empty() {
                return check_len(ufs, path, more, 0);
            }
        }
        return Ok(first);
    }
    let mut all = BytesMut::with_capacity(usize::try_from(len).unwrap_or(0));
    all.extend_from_slice(&first);
    while let Some(piece) = stream.next().await.transpose()? {
        all.extend_from_slice(&piece);
    }
    check_len(ufs, path, all.freeze(), len)
}

/// Returns `bytes` if there are `len` of them, else an error.
fn check_len(ufs: &dyn Ufs, path: &str, bytes: Bytes, len: u64) -> Result<Bytes, UfsError> {
    if bytes.len() as u64 == len {
        return Ok(bytes);
    }
    Err(wrong_length(ufs.object_uri(path), bytes.len() as u64, len))
}

/// Creates the error of a read that has brought `got` bytes in place of `len`.
pub(crate) fn wrong_length(uri: String, got: u64, len: u64) -> UfsError {
    let cause = format!("the store sent {got} bytes instead of {len}");
    UfsError::new(ErrorKind::Unavailable, UfsOp::Read, uri, cause)
}

/// Lists the first entries of the root, which shows whether the endpoint answers, the credentials
/// are right and the bucket or directory exists. A store that cannot list (HTTP) is asked for its
/// root. Returns `false` if the root is known to be empty.
///
/// # Errors
/// The errors of [`Ufs::list`].
#[compiled_once]
pub async fn probe(ufs: &dyn Ufs) -> Result<bool, UfsError> {
    Ok(first_entries(ufs, "")
        .await?
        .is_none_or(|entries| !entries.is_empty()))
}

/// Returns all entries of the directory `dir`; none if it does not exist.
///
/// # Errors
/// The other errors of [`Ufs::list`].
pub async fn entries_if_any(ufs: &dyn Ufs, dir: &str) -> Result<Vec<UfsEntry>, UfsError> {
    Ok(if_found(ufs.list(dir).try_concat().await)?.unwrap_or_default())
}

/// Returns the first entries of `dir`, or `None` for a store that answers but cannot list.
pub(crate) async fn first_entries(
    ufs: &dyn Ufs,
    dir: &str,
) -> Result<Option<Vec<UfsEntry>>, UfsError> {
    let mut pages = ufs.list(dir);
    // Stores may send empty pages before others.
    while let Some(page) = pages.next().await {
        match page {
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                return ufs.stat(dir).await.map(|_| None);
            }
            Ok(entries) if entries.is_empty() => {}
            page => return page.map(Some),
        }
    }
    Ok(Some(Vec::new()))
}
