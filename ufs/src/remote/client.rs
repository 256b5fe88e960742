//! Access to a store for which this process has no credentials: other processes run its calls.

mod volume;

use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use millpond_proto::{ErrorKind, FileId, FileVersion, Lock, SpecialFile, StoreKind, compiled_once};

use super::call::{RemoteAnswer, RemoteCall, StoreInfo};
use super::{CONDITIONAL_UPLOAD, CallCarrier, CarriedCall, MAX_DATA};
use crate::NextDescription;
use crate::error::{UfsError, UfsOp};
use crate::held::HeldVersion;
use crate::inodes::{BlockMap, InodeStore, LockOutcome, PatchUpload, Patched};
use crate::metadata::{Metadata, NamePage, SortedKeys};
use crate::object_call::{ObjectAnswer, ObjectCall};
use crate::ufs::{ByteStream, EntryStream, RangeChooser, Ufs, choose_and_read, file_id_in};
use crate::uri::encode_path;
use crate::write::{
    Abilities, AttributeChange, Attributes, Condition, RemoveMode, RenameMode, Space,
    UnfinishedStream, Upload,
};

/// Bytes of one request of a read.
const PIECE: u64 = 2 << 20;
/// Requests of one read in flight at a time.
const PARALLEL_REQUESTS: usize = 4;

/// A store that other processes access for this one, which has neither its address nor its
/// credentials. It can do all that the store can, with these exceptions:
///
/// - Files cannot be opened independently of their names ([`Ufs::open_local`]).
/// - Parts of uploads have at most [`MAX_DATA`] bytes, which limits an object to some hundred GiB.
pub struct RemoteUfs {
    link: CarrierLink,
    opened: StoreInfo,
    /// The store's URIs have percent-encoded paths.
    encodes: bool,
}

/// The items of one page of a list, and the list's number if there is a next page.
type ListPage<T> = (Vec<T>, Option<u64>);

/// Sends calls through a [`CallCarrier`] and waits for their results.
#[derive(Clone)]
struct CarrierLink(Arc<dyn CallCarrier>);

/// The value that a caller expects in the answer to its call.
trait Expected: Sized {
    /// Returns `None` for the answer to another kind of call.
    fn take(carried: CarriedCall) -> Option<Self>;
}

impl Expected for CarriedCall {
    fn take(carried: CarriedCall) -> Option<Self> {
        Some(carried)
    }
}

macro_rules! expected {
    ($value:ty, $variant:pat => $result:expr) => {
        impl Expected for $value {
            fn take(carried: CarriedCall) -> Option<Self> {
                match carried.answer {
                    $variant => Some($result),
                    _ => None,
                }
            }
        }
    };
}

expected!((), RemoteAnswer::Done => ());
expected!(StoreInfo, RemoteAnswer::Opened(info) => info);
expected!(Metadata, RemoteAnswer::Metadata(metadata) => metadata);
expected!(String, RemoteAnswer::Link(target) => target);
expected!(Attributes, RemoteAnswer::Attributes(attributes) => attributes);
expected!(Option<Space>, RemoteAnswer::Space(space) => space);
expected!(NamePage, RemoteAnswer::Names(names) => names);
expected!(ObjectAnswer, RemoteAnswer::Object(answer) => answer);
expected!(Vec<String>, RemoteAnswer::Paths(paths) => paths);
expected!(BlockMap, RemoteAnswer::BlockMap(map) => map);
expected!(Patched, RemoteAnswer::Patched(patched) => patched);
expected!(Option<u64>, RemoteAnswer::Position(position) => position);
expected!(LockOutcome, RemoteAnswer::Locks(outcome) => outcome);
expected!(Option<Lock>, RemoteAnswer::Conflict(lock) => lock);

impl RemoteUfs {
    /// Opens the store to which `carrier` leads. Errors call it `uri`.
    ///
    /// # Errors
    /// No process answers, or none can open the store.
    #[compiled_once]
    pub async fn open(carrier: Arc<dyn CallCarrier>, uri: &str) -> Result<Self, UfsError> {
        let link = CarrierLink(carrier);
        let asked = link.ask(None, UfsOp::Open, uri, RemoteCall::Open, Bytes::new());
        let mut opened: StoreInfo = asked.await?;
        let abilities = &mut opened.abilities;
        if abilities.write {
            // The files are on another machine, and each part has to fit into one call.
            abilities.local_files = false;
            abilities.parts.max = abilities.parts.max.min(MAX_DATA.into());
        }
        let encodes = StoreKind::of(&opened.uri) == StoreKind::Web;
        Ok(Self {
            link,
            opened,
            encodes,
        })
    }

    /// Has another process run `call`, and returns its answer. `op` and `path` are named in errors.
    async fn ask<T: Expected>(
        &self,
        op: UfsOp,
        path: &str,
        call: RemoteCall,
    ) -> Result<T, UfsError> {
        let uri = self.object_uri(path);
        self.link.ask(None, op, &uri, call, Bytes::new()).await
    }

    /// Asks as [`Self::ask`] does, about the store as a whole or one of its inodes.
    async fn ask_store<T: Expected>(&self, call: RemoteCall) -> Result<T, UfsError> {
        let (op, uri) = (UfsOp::Stat, self.uri());
        self.link.ask(None, op, uri, call, Bytes::new()).await
    }
}

impl CarrierLink {
    /// Runs `call` with `data`, on the process `by` if that is given, and waits for the result.
    async fn ask<T: Expected>(
        &self,
        by: Option<u64>,
        op: UfsOp,
        uri: &str,
        call: RemoteCall,
        data: Bytes,
    ) -> Result<T, UfsError> {
        let failed = |(kind, cause): (ErrorKind, String)| UfsError::new(kind, op, uri, cause);
        let mut carried = self.0.carry(by, &call, data).await.map_err(failed)?;
        // No request outlives its deadline: a long call is answered with a number, and its result
        // is fetched later.
        while let RemoteAnswer::UnderWay { call } = carried.answer {
            let wait = RemoteCall::Await { call };
            // Only the process that runs the call gets to know its result.
            let carry = self.0.carry(Some(carried.by), &wait, Bytes::new());
            carried = carry.await.map_err(failed)?;
        }
        match carried.answer {
            RemoteAnswer::Failed(failure) => Err(failure.into_error()),
            _ => T::take(carried).ok_or_else(|| unexpected_answer(op, uri)),
        }
    }

    /// Returns the pages of the list that `call` begins. `page` extracts the items from an answer.
    fn pages<T: Send + 'static>(
        &self,
        op: UfsOp,
        uri: String,
        call: RemoteCall,
        page: fn(RemoteAnswer) -> Option<ListPage<T>>,
    ) -> BoxStream<'static, Result<Vec<T>, UfsError>> {
        let state = Some((self.clone(), None, call));
        stream::try_unfold(state, move |state| {
            let uri = uri.clone();
            async move {
                let Some((link, by, call)) = state else {
                    return Ok(None);
                };
                let asked = link.ask(by, op, &uri, call, Bytes::new());
                let CarriedCall { by, answer, .. } = asked.await?;
                let (items, more) = page(answer).ok_or_else(|| unexpected_answer(op, &uri))?;
                // The rest of the list exists only in the memory of the process that began it.
                let next = more.map(|list| (link, Some(by), RemoteCall::More { list }));
                Ok(Some((items, next)))
            }
        })
        .boxed()
    }
}

// A call that is missing here would get the trait's default, and not reach the store.
#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl Ufs for RemoteUfs {
    fn file_id(&self, object_uri: &str, version: &FileVersion, size: u64) -> FileId {
        file_id_in(self.uri(), object_uri, version, size)
    }

    // `RemoteCall` has none of the next ones. They do what the trait does by default.
    fn list_without_attributes(&self, dir: &str) -> EntryStream {
        self.list(dir)
    }

    // Only the bytes come back from the other process.
    fn describe_next_read(&self, _: &str) -> Option<NextDescription> {
        None
    }

    fn lists_cheaply(&self) -> bool {
        false
    }

    fn lists_from_any_key(&self) -> bool {
        false
    }

    async fn sorted_keys(
        &self,
        dir: &str,
        _: &str,
        _: Option<String>,
    ) -> Result<SortedKeys, UfsError> {
        Err(crate::ufs::no_sorted_keys(self.object_uri(dir)))
    }

    fn caveat(&self) -> Option<String> {
        None
    }

    async fn find_conditions(&self) -> Result<(), UfsError> {
        Ok(())
    }

    async fn sync(&self, _: &str) -> Result<(), UfsError> {
        Ok(())
    }

    fn inodes(&self) -> Option<&dyn InodeStore> {
        (StoreKind::of(self.uri()) == StoreKind::Volume).then_some(self as _)
    }

    fn uri(&self) -> &str {
        &self.opened.uri
    }

    fn object_uri(&self, path: &str) -> String {
        match path {
            "" => self.opened.root.clone(),
            path if self.encodes => format!("{}{}", self.opened.below, encode_path(path)),
            path => format!("{}{path}", self.opened.below),
        }
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        let call = RemoteCall::Stat { path: path.into() };
        self.ask(UfsOp::Stat, path, call).await
    }

    fn list(&self, dir: &str) -> EntryStream {
        let call = RemoteCall::List { dir: dir.into() };
        let uri = self.object_uri(dir);
        self.link
            .pages(UfsOp::List, uri, call, |answer| match answer {
                RemoteAnswer::Entries { entries, more } => Some((entries, more)),
                _ => None,
            })
    }

    async fn names(&self, dir: &str, start: &str, most: usize) -> Result<NamePage, UfsError> {
        let call = RemoteCall::Names {
            dir: dir.into(),
            start: start.into(),
            most: u32::try_from(most).unwrap_or(u32::MAX),
        };
        self.ask(UfsOp::List, dir, call).await
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        if range.is_empty() {
            return Ok(stream::empty().boxed());
        }
        let uri = self.object_uri(path);
        let (link, path, version) = (self.link.clone(), path.to_owned(), version.clone());
        let piece = move |start: u64| {
            let len = PIECE.min(range.end - start) as u32;
            let call = RemoteCall::Read {
                path: path.clone(),
                version: version.clone(),
                start,
                len,
            };
            let (link, uri) = (link.clone(), uri.clone());
            async move {
                let asked = link.ask(None, UfsOp::Read, &uri, call, Bytes::new());
                let CarriedCall { answer, data, .. } = asked.await?;
                match answer {
                    RemoteAnswer::Done if data.len() == len as usize => Ok(data),
                    _ => Err(unexpected_answer(UfsOp::Read, &uri)),
                }
            }
        };
        // A wrong version or a missing file fails the call itself, and not the stream.
        let first = piece(range.start).await?;
        let others = (range.start + PIECE..range.end).step_by(PIECE as usize);
        let others = stream::iter(others).map(piece).buffered(PARALLEL_REQUESTS);
        let first = stream::iter([Ok(first)]);
        Ok(first.chain(others).boxed())
    }

    async fn read_chosen(
        &self,
        path: &str,
        version: &FileVersion,
        choose: RangeChooser<'_>,
    ) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
        choose_and_read(self, path, version, choose).await
    }

    async fn hold(&self, _: &str, _: &FileVersion) -> Result<Option<HeldVersion>, UfsError> {
        // A node could not tell when its client has ended.
        Ok(None)
    }

    async fn open_local(&self, _: &str, _: &FileVersion) -> Result<Option<File>, UfsError> {
        // The files are on another machine.
        Ok(None)
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        let call = RemoteCall::ReadLink { path: path.into() };
        self.ask(UfsOp::ReadLink, path, call).await
    }

    /// Checks the name by a stat.
    // A store that takes the name for another one refuses to stat it too.
    async fn check_name(&self, path: &str) -> Result<(), UfsError> {
        match self.stat(path).await {
            Err(error) if error.kind() == ErrorKind::Invalid => Err(error),
            _ => Ok(()),
        }
    }

    fn abilities(&self) -> Abilities {
        self.opened.abilities
    }

    async fn space(&self) -> Result<Option<Space>, UfsError> {
        self.ask_store(RemoteCall::Space).await
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let (path_sent, sent, condition) = (path.into(), attributes.clone(), condition.clone());
        let call = match attributes.headers.clone() {
            Some(headers) => RemoteCall::PutObject {
                path: path_sent,
                attributes: sent,
                headers,
                condition,
            },
            None if attributes.replaces => RemoteCall::PutOver {
                path: path_sent,
                attributes: sent,
                condition,
            },
            None => RemoteCall::Put {
                path: path_sent,
                attributes: sent,
                condition,
            },
        };
        let uri = self.object_uri(path);
        self.link.ask(None, UfsOp::Put, &uri, call, data).await
    }

    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
        is_conditional: bool,
    ) -> Result<Box<dyn Upload>, UfsError> {
        let uri = self.object_uri(path);
        let (path, sent) = (path.into(), attributes.clone());
        let call = match attributes.headers.clone() {
            Some(headers) => RemoteCall::UploadObject {
                path,
                attributes: sent,
                headers,
            },
            None if attributes.replaces => RemoteCall::UploadOver {
                path,
                attributes: sent,
            },
            None => RemoteCall::Upload {
                path,
                attributes: sent,
            },
        };
        let data = match is_conditional {
            true => Bytes::from_static(CONDITIONAL_UPLOAD),
            false => Bytes::new(),
        };
        let asked = self.link.ask(None, UfsOp::Upload, &uri, call, data);
        let CarriedCall { by, answer, .. } = asked.await?;
        match answer {
            RemoteAnswer::Upload { upload, id } => Ok(Box::new(RemoteUpload {
                link: self.link.clone(),
                by,
                number: upload,
                id,
                uri,
            })),
            _ => Err(unexpected_answer(UfsOp::Upload, &uri)),
        }
    }

    fn unfinished_uploads(&self, dir: &str) -> UnfinishedStream {
        let call = RemoteCall::UnfinishedUploads { dir: dir.into() };
        let uri = self.object_uri(dir);
        self.link
            .pages(UfsOp::Upload, uri, call, |answer| match answer {
                RemoteAnswer::Unfinished { uploads, more } => Some((uploads, more)),
                _ => None,
            })
    }

    async fn abort_upload(&self, path: &str, id: &str) -> Result<(), UfsError> {
        let call = RemoteCall::AbortUpload {
            path: path.into(),
            id: id.into(),
        };
        self.ask(UfsOp::Upload, path, call).await
    }

    async fn copy(
        &self,
        from: &str,
        _: Option<&Metadata>,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let call = RemoteCall::Copy {
            from: from.into(),
            to: to.into(),
            condition: condition.clone(),
        };
        self.ask(UfsOp::Copy, from, call).await
    }

    async fn rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
        let call = RemoteCall::Rename {
            from: from.into(),
            to: to.into(),
            mode,
        };
        self.ask(UfsOp::Rename, from, call).await
    }

    async fn remove(&self, path: &str, mode: RemoveMode<'_>) -> Result<(), UfsError> {
        let call = match mode {
            RemoveMode::Any | RemoveMode::Copied(_) => RemoteCall::Remove { path: path.into() },
            RemoveMode::Member | RemoveMode::BesideCopy(_) => {
                RemoteCall::RemoveMember { path: path.into() }
            }
        };
        let plain = Box::pin(self.ask(UfsOp::Remove, path, call));
        crate::ufs::remove_if_unchanged(self, path, mode, plain).await
    }

    async fn remove_seen(&self, path: &str) -> Result<bool, UfsError> {
        self.remove(path, RemoveMode::Any).await.map(|()| false)
    }

    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        let call = RemoteCall::CreateDir {
            path: path.into(),
            attributes: attributes.clone(),
        };
        self.ask(UfsOp::CreateDir, path, call).await
    }

    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        let call = RemoteCall::RemoveDir { path: path.into() };
        self.ask(UfsOp::RemoveDir, path, call).await
    }

    async fn symlink(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let call = RemoteCall::Symlink {
            path: path.into(),
            target: target.into(),
            attributes: attributes.clone(),
        };
        self.ask(UfsOp::Link, path, call).await
    }

    async fn hard_link(&self, from: &str, to: &str) -> Result<(), UfsError> {
        let call = RemoteCall::HardLink {
            from: from.into(),
            to: to.into(),
        };
        self.ask(UfsOp::Link, to, call).await
    }

    async fn make_special(
        &self,
        path: &str,
        special: SpecialFile,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let call = RemoteCall::MakeSpecial {
            path: path.into(),
            special,
            attributes: attributes.clone(),
        };
        self.ask(UfsOp::MakeSpecial, path, call).await
    }

    async fn attributes(&self, path: &str, _: Option<&Metadata>) -> Result<Attributes, UfsError> {
        let call = RemoteCall::Attributes { path: path.into() };
        self.ask(UfsOp::GetAttributes, path, call).await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        let sent = RemoteCall::Object {
            path: path.into(),
            call: call.clone(),
        };
        self.ask(call.op(), path, sent).await
    }

    async fn check_attributes(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        let call = RemoteCall::CheckAttributes {
            path: path.into(),
            attributes: attributes.clone(),
        };
        match self.ask(UfsOp::SetAttributes, path, call).await {
            Err(error) if error.refusal().is_some() => Err(error),
            // If no node answers, the error comes when the file is closed.
            Ok(()) | Err(_) => Ok(()),
        }
    }

    async fn set_attributes(
        &self,
        path: &str,
        _: Option<&Metadata>,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        let call = RemoteCall::SetAttributes {
            path: path.into(),
            change: change.clone(),
        };
        self.ask(UfsOp::SetAttributes, path, call).await
    }
}

/// An upload that another process has begun. It is lost if that process ends.
// No other process knows its parts.
struct RemoteUpload {
    link: CarrierLink,
    by: u64,
    number: u64,
    id: String,
    uri: String,
}

impl RemoteUpload {
    /// Runs a call on the process with the upload.
    async fn ask<T: Expected>(&self, call: RemoteCall, data: Bytes) -> Result<T, UfsError> {
        let (by, op) = (Some(self.by), UfsOp::Upload);
        self.link.ask(by, op, &self.uri, call, data).await
    }
}

#[async_trait]
impl Upload for RemoteUpload {
    fn as_patch(&self) -> Option<&dyn PatchUpload> {
        (StoreKind::of(&self.uri) == StoreKind::Volume).then_some(self as _)
    }

    fn id(&self) -> &str {
        &self.id
    }

    async fn part(&self, number: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        let call = RemoteCall::Part {
            upload: self.number,
            number,
            offset,
        };
        self.ask(call, data).await
    }

    async fn copy_part(
        &self,
        number: u32,
        offset: u64,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<(), UfsError> {
        let call = RemoteCall::CopyPart {
            upload: self.number,
            number,
            offset,
            path: path.into(),
            version: version.clone(),
            start: range.start,
            end: range.end,
        };
        self.ask(call, Bytes::new()).await
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let call = RemoteCall::Complete {
            upload: self.number,
            size,
            condition: condition.clone(),
        };
        self.ask(call, Bytes::new()).await
    }

    async fn abort(&self) -> Result<(), UfsError> {
        let call = RemoteCall::Abort {
            upload: self.number,
        };
        self.ask(call, Bytes::new()).await
    }
}

/// Returns the error of an answer that does not fit the call.
fn unexpected_answer(op: UfsOp, uri: &str) -> UfsError {
    let cause = "the process with access to the store gave an unexpected answer";
    UfsError::new(ErrorKind::Internal, op, uri, cause)
}

millpond_proto::debug_fields!(RemoteUfs { opened });

millpond_proto::debug_fields!(RemoteUpload { uri });
