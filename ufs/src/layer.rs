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

use crate::error::{UfsError, UfsOp};
use crate::held::HeldVersion;
use crate::inodes::InodeStore;
use crate::metadata::{Metadata, NamePage, SortedKeys};
use crate::object::NextDescription;
use crate::object_call::{ObjectAnswer, ObjectCall};
use crate::ufs::{ByteStream, EntryStream, RangeChooser, Ufs, choose_and_read};
use crate::write::{
    Abilities, AttributeChange, Attributes, Condition, RenameMode, Space, UnfinishedStream, Upload,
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

// A call that is missing here would get the trait's default, and not reach the store.
#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl<L: UfsLayer> Ufs for L {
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

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        let info = CallInfo::new(UfsOp::Stat, path, CallCost::Light);
        self.wrap_call(info, self.inner().stat(path)).await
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

    async fn sorted_keys(
        &self,
        dir: &str,
        after: &str,
        token: Option<String>,
    ) -> Result<SortedKeys, UfsError> {
        let info = CallInfo::new(UfsOp::List, dir, CallCost::Light);
        self.wrap_call(info, self.inner().sorted_keys(dir, after, token))
            .await
    }

    async fn names(&self, dir: &str, start: &str, most: usize) -> Result<NamePage, UfsError> {
        let info = CallInfo::new(UfsOp::List, dir, CallCost::Light);
        self.wrap_call(info, self.inner().names(dir, start, most))
            .await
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

    async fn open_local(
        &self,
        path: &str,
        version: &FileVersion,
    ) -> Result<Option<File>, UfsError> {
        let info = CallInfo::new(UfsOp::Read, path, CallCost::Light);
        self.wrap_call(info, self.inner().open_local(path, version))
            .await
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        let info = CallInfo::new(UfsOp::ReadLink, path, CallCost::Light);
        self.wrap_call(info, self.inner().read_link(path)).await
    }

    async fn check_name(&self, path: &str) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Put, path, CallCost::Light);
        self.wrap_call(info, self.inner().check_name(path)).await
    }

    fn abilities(&self) -> Abilities {
        self.wrap_abilities()
    }

    async fn find_conditions(&self) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Put, "", CallCost::Light);
        self.wrap_call(info, self.inner().find_conditions()).await
    }

    fn caveat(&self) -> Option<String> {
        self.inner().caveat()
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let info = CallInfo::new(UfsOp::Put, path, CallCost::Sends(data.len() as u64));
        let call = self.inner().put(path, data, attributes, condition);
        self.wrap_call(info, call).await
    }

    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
    ) -> Result<Box<dyn Upload>, UfsError> {
        self.upload_with(path, attributes, false).await
    }

    async fn upload_with(
        &self,
        path: &str,
        attributes: &Attributes,
        is_conditional: bool,
    ) -> Result<Box<dyn Upload>, UfsError> {
        let info = CallInfo::new(UfsOp::Upload, path, CallCost::Light);
        let call = self.inner().upload_with(path, attributes, is_conditional);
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

    async fn abort_upload(&self, path: &str, id: &str) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Remove, path, CallCost::Light);
        self.wrap_call(info, self.inner().abort_upload(path, id))
            .await
    }

    async fn copy(
        &self,
        from: &str,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let info = CallInfo::new(UfsOp::Copy, from, CallCost::MovesData);
        self.wrap_call(info, self.inner().copy(from, to, condition))
            .await
    }

    async fn copy_seen(
        &self,
        from: &str,
        seen: &Metadata,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let info = CallInfo::new(UfsOp::Copy, from, CallCost::MovesData);
        self.wrap_call(info, self.inner().copy_seen(from, seen, to, condition))
            .await
    }

    async fn rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Rename, from, CallCost::MovesData);
        self.wrap_call(info, self.inner().rename(from, to, mode))
            .await
    }

    async fn remove(&self, path: &str) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Remove, path, CallCost::Light);
        self.wrap_call(info, self.inner().remove(path)).await
    }

    async fn remove_seen(&self, path: &str) -> Result<bool, UfsError> {
        let info = CallInfo::new(UfsOp::Remove, path, CallCost::Light);
        self.wrap_call(info, self.inner().remove_seen(path)).await
    }

    async fn remove_copied(&self, path: &str, version: &FileVersion) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Remove, path, CallCost::Light);
        self.wrap_call(info, self.inner().remove_copied(path, version))
            .await
    }

    async fn remove_beside_copy(&self, path: &str, version: &FileVersion) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Remove, path, CallCost::Light);
        self.wrap_call(info, self.inner().remove_beside_copy(path, version))
            .await
    }

    async fn remove_member(&self, path: &str) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Remove, path, CallCost::Light);
        self.wrap_call(info, self.inner().remove_member(path)).await
    }

    async fn remove_old_name(&self, path: &str) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Remove, path, CallCost::Light);
        self.wrap_call(info, self.inner().remove_old_name(path))
            .await
    }

    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::CreateDir, path, CallCost::Light);
        self.wrap_call(info, self.inner().create_dir(path, attributes))
            .await
    }

    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::RemoveDir, path, CallCost::Light);
        self.wrap_call(info, self.inner().remove_dir(path)).await
    }

    async fn symlink(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Link, path, CallCost::Light);
        self.wrap_call(info, self.inner().symlink(path, target, attributes))
            .await
    }

    async fn hard_link(&self, from: &str, to: &str) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Link, to, CallCost::Light);
        self.wrap_call(info, self.inner().hard_link(from, to)).await
    }

    async fn make_special(
        &self,
        path: &str,
        special: SpecialFile,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::MakeSpecial, path, CallCost::Light);
        self.wrap_call(info, self.inner().make_special(path, special, attributes))
            .await
    }

    async fn space(&self) -> Result<Option<Space>, UfsError> {
        let info = CallInfo::new(UfsOp::Stat, "", CallCost::Light);
        self.wrap_call(info, self.inner().space()).await
    }

    async fn sync(&self, path: &str) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::Sync, path, CallCost::Light);
        self.wrap_call(info, self.inner().sync(path)).await
    }

    async fn attributes(&self, path: &str) -> Result<Attributes, UfsError> {
        let info = CallInfo::new(UfsOp::GetAttributes, path, CallCost::Light);
        self.wrap_call(info, self.inner().attributes(path)).await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        let cost = match call {
            ObjectCall::MovePart(_) | ObjectCall::FinishJoin(_) => CallCost::MovesData,
            _ => CallCost::Light,
        };
        let info = CallInfo::new(call.op(), path, cost);
        self.wrap_call(info, self.inner().object_call(path, call))
            .await
    }

    async fn attributes_seen(&self, path: &str, seen: &Metadata) -> Result<Attributes, UfsError> {
        let info = CallInfo::new(UfsOp::GetAttributes, path, CallCost::Light);
        self.wrap_call(info, self.inner().attributes_seen(path, seen))
            .await
    }

    async fn check_attributes(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        let info = CallInfo::new(UfsOp::GetAttributes, path, CallCost::Light);
        self.wrap_call(info, self.inner().check_attributes(path, attributes))
            .await
    }

    async fn set_attributes(
        &self,
        path: &str,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        let info = CallInfo::new(UfsOp::SetAttributes, path, CallCost::MovesData);
        self.wrap_call(info, self.inner().set_attributes(path, change))
            .await
    }

    async fn set_attributes_seen(
        &self,
        path: &str,
        seen: &Metadata,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        let info = CallInfo::new(UfsOp::SetAttributes, path, CallCost::MovesData);
        self.wrap_call(info, self.inner().set_attributes_seen(path, seen, change))
            .await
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
        let info = self.info(CallCost::Sends(data.len() as u64));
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
        self.layer
            .wrap_call(self.info(CallCost::MovesData), call)
            .await
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let call = self.inner.complete(size, condition);
        self.layer
            .wrap_call(self.info(CallCost::MovesData), call)
            .await
    }

    async fn complete_undated(
        &self,
        size: u64,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let call = self.inner.complete_undated(size, condition);
        self.layer
            .wrap_call(self.info(CallCost::MovesData), call)
            .await
    }

    async fn abort(&self) -> Result<(), UfsError> {
        let call = self.inner.abort();
        self.layer.wrap_call(self.info(CallCost::Light), call).await
    }
}
