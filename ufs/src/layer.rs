//! Decorators for stores. Each wraps any [`Ufs`] and adds one function.
//!
//! | module | adds |
//! |---|---|
//! | [`metered`] | metrics |
//! | [`limited`] | limits on concurrent calls, and on bytes and requests per second |
//! | [`deadline`] | a time limit for every call |
//! | [`read_only`] | refusal of every change |
//! | [`shape`] | the latency and bandwidth of another store |
//!
//! A decorator implements [`UfsLayer`], which has one function for calls, one for listings and one
//! for reads. Every [`UfsLayer`] is a [`Ufs`] that passes each of its calls through one of them.
//! A lint keeps a new call of the trait from being forgotten.

mod deadline;
mod limited;
mod metered;
mod read_only;
mod shape;

use std::fmt::Debug;
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use millpond_proto::{FileId, FileVersion, SpecialFile};

pub(crate) use deadline::{Deadline, last_send_time};
pub(crate) use limited::{Limited, Rates, RequestLimiter, SlotPool};
pub(crate) use metered::Metered;
pub(crate) use read_only::ReadOnly;
pub(crate) use shape::{Shaped, StoreShape};

use self::CallCost::{Light, MovesData, Sends};
use crate::error::{UfsError, UfsOp};
use crate::held::HeldVersion;
use crate::inodes::InodeStore;
use crate::metadata::{Metadata, NamePage, SortedKeys};
use crate::object::NextDescription;
use crate::object_call::{ObjectAnswer, ObjectCall};
use crate::ufs::{ByteStream, EntryStream, RangeChooser, Ufs, choose_and_read};
use crate::write::{
    Abilities, AttributeChange, Attributes, Condition, RemoveMode, RenameMode, Space,
    UnfinishedStream, Upload,
};

/// The behaviour that a decorator adds to a store. Clones are the same decorator.
// Uploads outlive the call that begins them, so each keeps a clone.
pub(crate) trait UfsLayer: Debug + Clone + Send + Sync + 'static {
    /// Returns the decorated store.
    fn inner(&self) -> &Arc<dyn Ufs>;

    /// Runs `call`, which `info` describes, with the decorator's behaviour.
    fn wrap_call<T: Send>(
        &self,
        info: CallInfo<'_>,
        call: impl Future<Output = Result<T, UfsError>> + Send,
    ) -> impl Future<Output = Result<T, UfsError>> + Send;

    /// Adds the decorator's behaviour to every page of a listing of `dir`.
    fn wrap_pages<T: Send + 'static>(
        &self,
        op: UfsOp,
        dir: &str,
        pages: BoxStream<'static, Result<T, UfsError>>,
    ) -> BoxStream<'static, Result<T, UfsError>>;

    /// Calls [`Ufs::read`] of the decorated store with the decorator's behaviour.
    fn wrap_read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> impl Future<Output = Result<ByteStream, UfsError>> + Send;

    /// Calls [`Ufs::read_chosen`] with the decorator's behaviour.
    fn wrap_chosen_read(
        &self,
        path: &str,
        version: &FileVersion,
        choose: RangeChooser<'_>,
    ) -> impl Future<Output = Result<Option<(Range<u64>, ByteStream)>, UfsError>> + Send {
        choose_and_read(self, path, version, choose)
    }

    /// Returns the abilities of the decorated store, as far as the decorator leaves them.
    fn wrap_abilities(&self) -> Abilities {
        self.inner().abilities()
    }
}

/// The description of a call that is neither a listing nor a read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallInfo<'a> {
    pub(crate) op: UfsOp,
    pub(crate) path: &'a str,
    pub(crate) cost: CallCost,
}

/// The amount of work that a call causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallCost {
    /// A question, or a change of a name.
    Light,
    /// This many bytes are sent to the store.
    Sends(u64),
    /// The store copies data by itself, as much as a whole object.
    MovesData,
}

impl<'a> CallInfo<'a> {
    const fn new(op: UfsOp, path: &'a str, cost: CallCost) -> Self {
        Self { op, path, cost }
    }
}

/// Implements [`Ufs`] for decorators. Each row is a call that only passes through `wrap_call`, with
/// the operation, path and cost that describe it. The other methods follow in braces.
macro_rules! layered_calls {
    (
        $($call:ident($($name:ident: $type:ty),*) -> $answer:ty = $op:ident, $path:expr, $cost:expr;)*
        { $($others:tt)* }
    ) => {
        // A call that is missing here would get the trait's default, and not reach the store.
        #[deny(clippy::missing_trait_methods)]
        #[async_trait]
        impl<L: UfsLayer> Ufs for L {
            $(async fn $call(&self, $($name: $type),*) -> Result<$answer, UfsError> {
                let info = CallInfo::new(UfsOp::$op, $path, $cost);
                self.wrap_call(info, self.inner().$call($($name),*)).await
            })*

            $($others)*
        }
    };
}

layered_calls! {
    stat(path: &str) -> Metadata = Stat, path, Light;
    sorted_keys(dir: &str, after: &str, token: Option<String>) -> SortedKeys = List, dir, Light;
    names(dir: &str, start: &str, most: usize) -> NamePage = List, dir, Light;
    open_local(path: &str, version: &FileVersion) -> Option<File> = Read, path, Light;
    read_link(path: &str) -> String = ReadLink, path, Light;
    check_name(path: &str) -> () = Put, path, Light;
    find_conditions() -> () = Put, "", Light;
    put(path: &str, data: Bytes, attributes: &Attributes, condition: &Condition) -> Metadata
        = Put, path, Sends(data.len() as u64);
    abort_upload(path: &str, id: &str) -> () = Remove, path, Light;
    copy(from: &str, seen: Option<&Metadata>, to: &str, condition: &Condition) -> Metadata
        = Copy, from, MovesData;
    rename(from: &str, to: &str, mode: RenameMode) -> () = Rename, from, MovesData;
    remove(path: &str, mode: RemoveMode<'_>) -> () = Remove, path, Light;
    remove_seen(path: &str) -> bool = Remove, path, Light;
    create_dir(path: &str, attributes: &Attributes) -> () = CreateDir, path, Light;
    remove_dir(path: &str) -> () = RemoveDir, path, Light;
    symlink(path: &str, target: &str, attributes: &Attributes) -> () = Link, path, Light;
    hard_link(from: &str, to: &str) -> () = Link, to, Light;
    make_special(path: &str, special: SpecialFile, attributes: &Attributes) -> ()
        = MakeSpecial, path, Light;
    space() -> Option<Space> = Stat, "", Light;
    sync(path: &str) -> () = Sync, path, Light;
    attributes(path: &str, seen: Option<&Metadata>) -> Attributes = GetAttributes, path, Light;
    check_attributes(path: &str, attributes: &Attributes) -> () = GetAttributes, path, Light;
    set_attributes(path: &str, seen: Option<&Metadata>, change: &AttributeChange) -> Metadata
        = SetAttributes, path, MovesData;

    {
        fn inodes(&self) -> Option<&dyn InodeStore> {
            self.inner().inodes()
        }

        fn file_id(&self, object_uri: &str, version: &FileVersion, size: u64) -> FileId {
            self.inner().file_id(object_uri, version, size)
        }

        fn uri(&self) -> &str {
            self.inner().uri()
        }

        fn object_uri(&self, path: &str) -> String {
            self.inner().object_uri(path)
        }

        fn list(&self, dir: &str) -> EntryStream {
            self.wrap_pages(UfsOp::List, dir, self.inner().list(dir))
        }

        fn list_without_attributes(&self, dir: &str) -> EntryStream {
            self.wrap_pages(UfsOp::List, dir, self.inner().list_without_attributes(dir))
        }

        fn lists_cheaply(&self) -> bool {
            self.inner().lists_cheaply()
        }

        fn lists_from_any_key(&self) -> bool {
            self.inner().lists_from_any_key()
        }

        async fn read(
            &self,
            path: &str,
            version: &FileVersion,
            range: Range<u64>,
        ) -> Result<ByteStream, UfsError> {
            self.wrap_read(path, version, range).await
        }

        fn describe_next_read(&self, path: &str) -> Option<NextDescription> {
            self.inner().describe_next_read(path)
        }

        async fn read_chosen(
            &self,
            path: &str,
            version: &FileVersion,
            choose: RangeChooser<'_>,
        ) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
            self.wrap_chosen_read(path, version, choose).await
        }

        async fn hold(
            &self,
            path: &str,
            version: &FileVersion,
        ) -> Result<Option<HeldVersion>, UfsError> {
            // It is no request to a store, so it is neither limited nor counted.
            self.inner().hold(path, version).await
        }

        fn abilities(&self) -> Abilities {
            self.wrap_abilities()
        }

        fn caveat(&self) -> Option<String> {
            self.inner().caveat()
        }

        async fn upload(
            &self,
            path: &str,
            attributes: &Attributes,
            is_conditional: bool,
        ) -> Result<Box<dyn Upload>, UfsError> {
            let info = CallInfo::new(UfsOp::Upload, path, Light);
            let call = self.inner().upload(path, attributes, is_conditional);
            let inner = self.wrap_call(info, call).await?;
            Ok(Box::new(LayeredUpload {
                layer: self.clone(),
                path: path.to_owned(),
                inner,
            }))
        }

        fn unfinished_uploads(&self, dir: &str) -> UnfinishedStream {
            self.wrap_pages(UfsOp::List, dir, self.inner().unfinished_uploads(dir))
        }

        async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
            let cost = match call {
                ObjectCall::MovePart(_) | ObjectCall::FinishJoin(_) => MovesData,
                _ => Light,
            };
            let info = CallInfo::new(call.op(), path, cost);
            self.wrap_call(info, self.inner().object_call(path, call))
                .await
        }
    }
}

/// An upload whose calls all pass through a decorator.
#[derive(Debug)]
struct LayeredUpload<L> {
    layer: L,
    path: String,
    inner: Box<dyn Upload>,
}

impl<L> LayeredUpload<L> {
    fn info(&self, cost: CallCost) -> CallInfo<'_> {
        CallInfo::new(UfsOp::Upload, &self.path, cost)
    }
}

#[async_trait]
impl<L: UfsLayer> Upload for LayeredUpload<L> {
    fn id(&self) -> &str {
        self.inner.id()
    }

    async fn part(&self, number: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        let info = self.info(Sends(data.len() as u64));
        self.layer
            .wrap_call(info, self.inner.part(number, offset, data))
            .await
    }

    async fn copy_part(
        &self,
        number: u32,
        offset: u64,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<(), UfsError> {
        let call = self.inner.copy_part(number, offset, path, version, range);
        self.layer.wrap_call(self.info(MovesData), call).await
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let call = self.inner.complete(size, condition);
        self.layer.wrap_call(self.info(MovesData), call).await
    }

    async fn complete_undated(
        &self,
        size: u64,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let call = self.inner.complete_undated(size, condition);
        self.layer.wrap_call(self.info(MovesData), call).await
    }

    async fn abort(&self) -> Result<(), UfsError> {
        let call = self.inner.abort();
        self.layer.wrap_call(self.info(Light), call).await
    }
}
