//! Runs calls on a store for processes that cannot reach it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use millpond_proto::{ErrorKind, compiled_once};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;

use super::call::{RemoteAnswer, RemoteCall, StoreInfo};
use super::{CONDITIONAL_UPLOAD, MAX_DATA};
use crate::error::{UfsError, UfsOp};
use crate::inodes::split_inode_path;
use crate::object_call::ObjectCall;
use crate::ufs::{EntryStream, Ufs, read_to_bytes};
use crate::write::{Attributes, RemoveMode, UnfinishedStream, Upload};

/// Time after which a running call is answered with [`RemoteAnswer::UnderWay`].
// The client then knows that somebody is working on it.
const PATIENCE: Duration = Duration::from_secs(15);

/// Time without a call after which uploads, lists and results are dropped.
// The process that began them is gone.
const ABANDONED: Duration = Duration::from_secs(3600);

/// Most uploads, lists and long calls at a time.
const MOST: usize = 10_000;

/// Runs calls on stores, and keeps uploads and lists between calls.
#[derive(Debug, Default)]
pub struct CallServer {
    pending: Arc<PendingItems>,
    tasks: TaskTracker,
}

/// The uploads, lists and results between two calls, by number.
#[derive(Debug, Default)]
struct PendingItems(Mutex<HashMap<u64, PendingItem>>);

/// An upload, list or result that a later call continues or fetches.
// Its number is random, so that only the client that began it knows it.
struct PendingItem {
    /// URI of the store to which the item belongs.
    uri: String,
    used: Instant,
    kind: PendingKind,
}

millpond_proto::debug_fields!(PendingItem { uri, used });

/// The content of a [`PendingItem`].
enum PendingKind {
    Upload {
        path: String,
        upload: Arc<dyn Upload>,
    },
    Entries(EntryStream),
    Unfinished(UnfinishedStream),
    Call(oneshot::Receiver<(RemoteAnswer, Bytes)>),
}

impl CallServer {
    /// Runs `call` with `data` on `ufs`. A change runs to its end even if the future is dropped.
    /// The permits for the `memory` of `data` are held until then.
    #[compiled_once]
    pub async fn carry_out(
        &self,
        ufs: Arc<dyn Ufs>,
        call: RemoteCall,
        data: Bytes,
        memory: Vec<OwnedSemaphorePermit>,
    ) -> (RemoteAnswer, Bytes) {
        let mut ended = match call {
            RemoteCall::Await { call } => match self.pending.take(&*ufs, call) {
                Ok(PendingKind::Call(ended)) => ended,
                Ok(_) | Err(_) => return (no_pending_answer(&*ufs), Bytes::new()),
            },
            call => {
                let (end, ended) = oneshot::channel();
                let work = RunningCall {
                    pending: Arc::clone(&self.pending),
                    ufs: Arc::clone(&ufs),
                };
                // In a task of its own, because the future of the request is dropped when its
                // caller gives up. A change must not stop halfway then.
                self.tasks.spawn(async move {
                    let done = work.run(call, data).await;
                    drop(memory);
                    let failed =
                        |error: UfsError| (RemoteAnswer::Failed((&error).into()), Bytes::new());
                    // The client may have stopped waiting.
                    let _ = end.send(done.unwrap_or_else(failed));
                });
                ended
            }
        };
        match timeout(PATIENCE, &mut ended).await {
            Ok(Ok(done)) => done,
            // The channel closes without a result only if the task has panicked.
            Ok(Err(_)) => (no_pending_answer(&*ufs), Bytes::new()),
            Err(_) => match self.pending.add(&*ufs, PendingKind::Call(ended)) {
                Ok(call) => (RemoteAnswer::UnderWay { call }, Bytes::new()),
                Err(error) => (RemoteAnswer::Failed((&error).into()), Bytes::new()),
            },
        }
    }
}

/// One call, with the store and the pending items that it uses.
struct RunningCall {
    pending: Arc<PendingItems>,
    ufs: Arc<dyn Ufs>,
}

impl RunningCall {
    /// Runs the call, and returns the answer with its data.
    async fn run(self, call: RemoteCall, data: Bytes) -> Result<(RemoteAnswer, Bytes), UfsError> {
        let ufs = &*self.ufs;
        let volume = || ufs.inodes().ok_or_else(|| no_pending_error(ufs));
        // The caller may use this mount, which need not be all of its volume.
        for path in call.paths() {
            if let (Some(number), _) = split_inode_path(path)
                && !volume()?.contains(number).await?
            {
                let cause = "the file is not below the mounted directory";
                return Err(UfsError::new(
                    ErrorKind::NotFound,
                    UfsOp::Stat,
                    ufs.uri(),
                    cause,
                ));
            }
        }
        let answer = match with_all_attributes(call) {
            RemoteCall::Open => RemoteAnswer::Opened(store_info(ufs)),
            RemoteCall::Stat { path } => RemoteAnswer::Metadata(ufs.stat(&path).await?),
            RemoteCall::ReadLink { path } => RemoteAnswer::Link(ufs.read_link(&path).await?),
            RemoteCall::Attributes { path } => {
                RemoteAnswer::Attributes(ufs.attributes(&path, None).await?)
            }
            RemoteCall::Space => RemoteAnswer::Space(ufs.space().await?),
            RemoteCall::Read {
                path,
                version,
                start,
                len,
            } => {
                // The bytes are collected in memory, so the caller must not choose their number
                // freely.
                let range = start..start.saturating_add(len.min(MAX_DATA).into());
                let read = read_to_bytes(ufs, &path, &version, range).await?;
                return Ok((RemoteAnswer::Done, read));
            }
            RemoteCall::List { dir } => self.list_entries(ufs.list(&dir)).await?,
            RemoteCall::UnfinishedUploads { dir } => {
                self.list_unfinished(ufs.unfinished_uploads(&dir)).await?
            }
            RemoteCall::More { list } => match self.pending.take(ufs, list)? {
                PendingKind::Entries(pages) => self.list_entries(pages).await?,
                PendingKind::Unfinished(pages) => self.list_unfinished(pages).await?,
                PendingKind::Upload { .. } | PendingKind::Call(_) => no_pending_answer(ufs),
            },
            RemoteCall::Put {
                path,
                attributes,
                condition,
            } => {
                let put = ufs.put(&path, data, &attributes, &condition).await?;
                self.sync_if_local(&path).await?;
                RemoteAnswer::Metadata(put)
            }
            RemoteCall::Upload { path, attributes } => {
                let begun = ufs.upload(&path, &attributes, data == CONDITIONAL_UPLOAD);
                let upload: Arc<dyn Upload> = Arc::from(begun.await?);
                let id = upload.id().to_owned();
                let upload = self
                    .pending
                    .add(ufs, PendingKind::Upload { path, upload })?;
                RemoteAnswer::Upload { upload, id }
            }
            RemoteCall::Part {
                upload,
                number,
                offset,
            } => {
                let (_, upload) = self.pending.upload(ufs, upload)?;
                upload.part(number, offset, data).await?;
                RemoteAnswer::Done
            }
            RemoteCall::CopyPart {
                upload,
                number,
                offset,
                path,
                version,
                start,
                end,
            } => {
                let (_, upload) = self.pending.upload(ufs, upload)?;
                let copied = upload.copy_part(number, offset, &path, &version, start..end);
                copied.await?;
                RemoteAnswer::Done
            }
            RemoteCall::Complete {
                upload,
                size,
                condition,
            } => {
                let (path, begun) = self.pending.upload(ufs, upload)?;
                // A failed completion can be repeated, or the upload aborted.
                let completed = begun.complete(size, &condition).await?;
                self.pending.0.lock().remove(&upload);
                self.sync_if_local(&path).await?;
                RemoteAnswer::Metadata(completed)
            }
            RemoteCall::Abort { upload } => {
                let (_, begun) = self.pending.upload(ufs, upload)?;
                begun.abort().await?;
                self.pending.0.lock().remove(&upload);
                RemoteAnswer::Done
            }
            RemoteCall::AbortUpload { path, id } => to_answer(ufs.abort_upload(&path, &id).await)?,
            RemoteCall::Copy {
                from,
                to,
                condition,
            } => RemoteAnswer::Metadata(ufs.copy(&from, None, &to, &condition).await?),
            RemoteCall::Rename { from, to, mode } => to_answer(ufs.rename(&from, &to, mode).await)?,
            RemoteCall::Remove { path } => to_answer(ufs.remove(&path, RemoveMode::Any).await)?,
            RemoteCall::RemoveMember { path } => {
                to_answer(ufs.remove(&path, RemoveMode::Member).await)?
            }
            RemoteCall::CreateDir { path, attributes } => {
                to_answer(ufs.create_dir(&path, &attributes).await)?
            }
            RemoteCall::RemoveDir { path } => to_answer(ufs.remove_dir(&path).await)?,
            RemoteCall::Symlink {
                path,
                target,
                attributes,
            } => to_answer(ufs.symlink(&path, &target, &attributes).await)?,
            RemoteCall::HardLink { from, to } => to_answer(ufs.hard_link(&from, &to).await)?,
            RemoteCall::MakeSpecial {
                path,
                special,
                attributes,
            } => to_answer(ufs.make_special(&path, special, &attributes).await)?,
            RemoteCall::SetAttributes { path, change } => {
                RemoteAnswer::Metadata(ufs.set_attributes(&path, None, &change).await?)
            }
            RemoteCall::CheckAttributes { path, attributes } => {
                to_answer(ufs.check_attributes(&path, &attributes).await)?
            }
            RemoteCall::Names { dir, start, most } => {
                RemoteAnswer::Names(ufs.names(&dir, &start, most as usize).await?)
            }
            RemoteCall::Object { path, call } => {
                RemoteAnswer::Object(ufs.object_call(&path, &call).await?)
            }
            RemoteCall::DescribeCached { path, .. } => {
                RemoteAnswer::Object(ufs.object_call(&path, &ObjectCall::Describe(None)).await?)
            }
            RemoteCall::StatInode { number } => {
                RemoteAnswer::Metadata(volume()?.stat_inode(number).await?)
            }
            RemoteCall::PathsOf { number } => {
                RemoteAnswer::Paths(volume()?.paths_of(number).await?)
            }
            RemoteCall::BlockMap { number } => {
                RemoteAnswer::BlockMap(volume()?.block_map(number).await?)
            }
            RemoteCall::Seek {
                number,
                offset,
                to_hole,
            } => RemoteAnswer::Position(volume()?.seek(number, offset, to_hole).await?),
            RemoteCall::SetLocks {
                number,
                client,
                locks,
            } => RemoteAnswer::Locks(volume()?.set_locks(number, client, &locks).await?),
            RemoteCall::TestLocks {
                number,
                client,
                locks,
            } => RemoteAnswer::Conflict(volume()?.test_locks(number, client, &locks).await?),
            RemoteCall::Patch {
                upload,
                patch,
                condition,
            } => {
                let (_, begun) = self.pending.upload(ufs, upload)?;
                let begun = begun.as_patch().ok_or_else(|| no_pending_error(ufs))?;
                let patched = begun.apply(*patch, &condition).await?;
                self.pending.0.lock().remove(&upload);
                self.sync_if_local(patched.path.as_deref().unwrap_or_default())
                    .await?;
                RemoteAnswer::Patched(patched)
            }
            RemoteCall::Await { .. }
            | RemoteCall::PutObject { .. }
            | RemoteCall::UploadObject { .. }
            | RemoteCall::PutOver { .. }
            | RemoteCall::UploadOver { .. } => no_pending_answer(ufs),
        };
        Ok((answer, Bytes::new()))
    }

    /// Flushes a local file before its writer gets the answer.
    // The writer has no way to ask for a flush later.
    async fn sync_if_local(&self, path: &str) -> Result<(), UfsError> {
        match self.ufs.abilities().local_files || self.ufs.inodes().is_some() {
            true => self.ufs.sync(path).await,
            false => Ok(()),
        }
    }

    /// Returns the next page of a directory listing as an answer, and keeps the rest.
    async fn list_entries(&self, pages: EntryStream) -> Result<RemoteAnswer, UfsError> {
        let (entries, more) = self.next_page(pages, PendingKind::Entries).await?;
        Ok(RemoteAnswer::Entries { entries, more })
    }

    /// Returns the next page of unfinished uploads as an answer, and keeps the rest.
    async fn list_unfinished(&self, pages: UnfinishedStream) -> Result<RemoteAnswer, UfsError> {
        let (uploads, more) = self.next_page(pages, PendingKind::Unfinished).await?;
        Ok(RemoteAnswer::Unfinished { uploads, more })
    }

    /// Returns the next page of a list. Keeps the rest as `kind`, and returns its number, or `None`
    /// if the list has ended.
    async fn next_page<T>(
        &self,
        mut pages: BoxStream<'static, Result<Vec<T>, UfsError>>,
        kind: fn(BoxStream<'static, Result<Vec<T>, UfsError>>) -> PendingKind,
    ) -> Result<(Vec<T>, Option<u64>), UfsError> {
        match pages.next().await.transpose()? {
            Some(page) => Ok((page, Some(self.pending.add(&*self.ufs, kind(pages))?))),
            None => Ok((Vec::new(), None)),
        }
    }
}

impl PendingItems {
    /// Keeps an item of `ufs`, drops abandoned ones, and returns the new item's number.
    fn add(&self, ufs: &dyn Ufs, kind: PendingKind) -> Result<u64, UfsError> {
        let mut items = self.0.lock();
        // Clients that are gone leave items behind. They are removed here, so no timer is needed.
        items.retain(|_, item| item.used.elapsed() < ABANDONED);
        if items.len() >= MOST {
            let cause = format!("{MOST} uploads and listings are in progress already");
            return Err(UfsError::new(
                ErrorKind::Busy,
                UfsOp::Open,
                ufs.uri(),
                cause,
            ));
        }
        let number = rand::random();
        let new = PendingItem {
            uri: ufs.uri().to_owned(),
            used: Instant::now(),
            kind,
        };
        items.insert(number, new);
        Ok(number)
    }

    /// Removes and returns the item `number` of `ufs`.
    fn take(&self, ufs: &dyn Ufs, number: u64) -> Result<PendingKind, UfsError> {
        match self.0.lock().remove(&number) {
            Some(item) if item.uri == ufs.uri() => Ok(item.kind),
            _ => Err(no_pending_error(ufs)),
        }
    }

    /// Returns the upload `number` to `ufs`, which stays, and the path of its file.
    fn upload(&self, ufs: &dyn Ufs, number: u64) -> Result<(String, Arc<dyn Upload>), UfsError> {
        match self.0.lock().get_mut(&number) {
            Some(PendingItem {
                uri,
                used,
                kind: PendingKind::Upload { path, upload },
            }) if uri == ufs.uri() => {
                *used = Instant::now();
                Ok((path.clone(), Arc::clone(upload)))
            }
            _ => Err(no_pending_error(ufs)),
        }
    }
}

/// Converts the variants of a put or upload to the plain call, with [`Attributes::replaces`] or
/// [`Attributes::headers`].
fn with_all_attributes(call: RemoteCall) -> RemoteCall {
    let replacing = |attributes| Attributes {
        replaces: true,
        ..attributes
    };
    let with_headers = |attributes, headers| Attributes {
        headers: Some(headers),
        ..attributes
    };
    match call {
        RemoteCall::PutObject {
            path,
            attributes,
            headers,
            condition,
        } => RemoteCall::Put {
            path,
            attributes: with_headers(attributes, headers),
            condition,
        },
        RemoteCall::UploadObject {
            path,
            attributes,
            headers,
        } => RemoteCall::Upload {
            path,
            attributes: with_headers(attributes, headers),
        },
        RemoteCall::PutOver {
            path,
            attributes,
            condition,
        } => RemoteCall::Put {
            path,
            attributes: replacing(attributes),
            condition,
        },
        RemoteCall::UploadOver { path, attributes } => RemoteCall::Upload {
            path,
            attributes: replacing(attributes),
        },
        call => call,
    }
}

/// Returns the properties of `ufs`.
fn store_info(ufs: &dyn Ufs) -> StoreInfo {
    // Object URIs end with the path, so the rest of the URI is the same for all paths.
    let one = ufs.object_uri("x");
    StoreInfo {
        uri: ufs.uri().to_owned(),
        root: ufs.object_uri(""),
        below: one.strip_suffix('x').unwrap_or(&one).to_owned(),
        abilities: ufs.abilities(),
    }
}

/// Returns the answer of a call without a result.
fn to_answer(ended: Result<(), UfsError>) -> Result<RemoteAnswer, UfsError> {
    ended.map(|()| RemoteAnswer::Done)
}

/// Returns the error of a call with the number of no pending item.
fn no_pending_error(ufs: &dyn Ufs) -> UfsError {
    let cause = "the upload or listing is not known here, it may have expired";
    UfsError::new(ErrorKind::Unavailable, UfsOp::Open, ufs.uri(), cause)
}

/// Returns [`no_pending_error`] as an answer.
fn no_pending_answer(ufs: &dyn Ufs) -> RemoteAnswer {
    RemoteAnswer::Failed((&no_pending_error(ufs)).into())
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use async_trait::async_trait;
    use millpond_proto::FileVersion;

    use super::*;
    use crate::metadata::Metadata;
    use crate::ufs::ByteStream;

    /// A store that answers a stat after this time.
    #[derive(Debug)]
    struct Slow(Duration);

    #[async_trait]
    impl Ufs for Slow {
        fn uri(&self) -> &str {
            "slow:"
        }

        fn object_uri(&self, path: &str) -> String {
            format!("slow:{path}")
        }

        async fn stat(&self, _: &str) -> Result<Metadata, UfsError> {
            tokio::time::sleep(self.0).await;
            Ok(Metadata::directory())
        }

        fn list(&self, _: &str) -> EntryStream {
            futures::stream::empty().boxed()
        }

        async fn read(
            &self,
            _: &str,
            _: &FileVersion,
            _: Range<u64>,
        ) -> Result<ByteStream, UfsError> {
            Ok(futures::stream::empty().boxed())
        }

        async fn read_link(&self, _: &str) -> Result<String, UfsError> {
            Ok(String::new())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_call_is_answered_with_a_number_until_it_ends() {
        let serving = CallServer::default();
        let slow: Arc<dyn Ufs> = Arc::new(Slow(PATIENCE * 5 / 2));
        let other: Arc<dyn Ufs> = Arc::new(Slow(PATIENCE));
        let ask = |call| serving.carry_out(Arc::clone(&slow), call, Bytes::new(), Vec::new());
        let stat = RemoteCall::Stat {
            path: String::new(),
        };
        let mut asked = 1;
        let mut answer = ask(stat).await.0;
        while let RemoteAnswer::UnderWay { call } = answer {
            asked += 1;
            answer = ask(RemoteCall::Await { call }).await.0;
        }
        assert_eq!(answer, RemoteAnswer::Metadata(Metadata::directory()));
        assert_eq!(asked, 3);
        // The result can be fetched only once.
        let again = serving.carry_out(
            other,
            RemoteCall::Await { call: 1 },
            Bytes::new(),
            Vec::new(),
        );
        assert!(matches!(again.await.0, RemoteAnswer::Failed(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_holds_its_memory_beyond_the_first_answer() {
        let serving = CallServer::default();
        let slow: Arc<dyn Ufs> = Arc::new(Slow(PATIENCE * 2));
        let memory = Arc::new(tokio::sync::Semaphore::new(1));
        let permit = Arc::clone(&memory).try_acquire_owned().ok();
        let stat = RemoteCall::Stat {
            path: String::new(),
        };
        let asked = serving.carry_out(slow, stat, Bytes::new(), permit.into_iter().collect());
        assert!(matches!(asked.await.0, RemoteAnswer::UnderWay { .. }));
        assert_eq!(memory.available_permits(), 0);
        assert!(timeout(PATIENCE * 2, memory.acquire()).await.is_ok());
    }
}
