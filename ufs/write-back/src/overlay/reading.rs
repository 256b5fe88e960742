//! The bytes of a file, wherever they are on their way to the store.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use millpond_proto::{ErrorKind, FileVersion, compiled_once};
use millpond_write_log::{Expected, Record, RecordState, WriteId, WriteLog};

use super::WriteBackUfs;
use crate::details::{is_same_content, stored_version};
use crate::failure::{Failure, Result, if_found};
use crate::shards::reader::ShardReader;
use crate::write_id::version_with_id;

type Pieces = BoxStream<'static, Result<Bytes>>;

/// Attempts to find a file that is being moved, shipped or repaired, and the pause between them.
const ATTEMPTS: u32 = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Names bytes whose place or version in the store may change through shipping.
#[derive(Debug)]
pub(super) enum ContentId {
    /// They were written or renamed through the log.
    Logged(WriteId),
    /// They are in this version of a local file, which a record ends without changing them.
    Amended(FileVersion),
}

impl WriteBackUfs {
    /// Returns the content of the file at `path` in `version`; `None` if only the store knows it.
    pub(super) fn content_of(&self, path: &str, version: &FileVersion) -> Option<ContentId> {
        if let Some(id) = self.write_id_of(path, version) {
            return Some(ContentId::Logged(id));
        }
        let is_amended = matches!(version, FileVersion::Local { .. })
            && self.log.read(|log| {
                let before = Expected::Version(version.clone());
                log.amendments(path, u64::MAX)
                    .any(|it| log.expected(it) == before)
                    || removes_old_name(log, version)
            });
        is_amended.then(|| ContentId::Amended(version.clone()))
    }

    /// Returns the logged content that the file at `path` has in `version`.
    pub(super) fn write_id_of(&self, path: &str, version: &FileVersion) -> Option<WriteId> {
        WriteId::of_version(version).or_else(|| self.log.read(|log| {
            let record = log.latest(path).filter(|record| record.shards().is_some())?;
            let is_shipped = matches!(&record.state, RecordState::Shipped(Expected::Version(left)) if left == version);
            is_shipped.then_some(record.content()?.id)
        }))
    }

    /// Reads `range` of the content `id`. If its place changes meanwhile, the rest comes from the new one.
    pub(super) async fn read_content(
        &self,
        path: &str,
        id: ContentId,
        range: Range<u64>,
    ) -> Result<Pieces> {
        let pieces = self.open(path, &id, range.clone()).await?;
        let state = (self.clone(), path.to_owned(), id, range, pieces);
        let all = stream::try_unfold(state, |(ufs, path, id, mut rest, mut pieces)| async move {
            let mut piece = pieces.try_next().await;
            for _ in 1..ATTEMPTS {
                if !piece.as_ref().is_err_and(may_have_moved) {
                    break;
                }
                pieces = ufs.open(&path, &id, rest.clone()).await?;
                piece = pieces.try_next().await;
            }
            let piece = piece?;
            rest.start += piece.as_ref().map_or(0, |piece| piece.len() as u64);
            Ok(piece.map(|piece| (piece, (ufs, path, id, rest, pieces))))
        });
        Ok(all.boxed())
    }

    async fn open(&self, path: &str, id: &ContentId, range: Range<u64>) -> Result<Pieces> {
        match id {
            ContentId::Logged(id) => self.open_content(path, *id, range).await,
            ContentId::Amended(version) => Box::pin(self.open_amended(path, version, range)).await,
        }
    }

    /// Starts a read of `version`, or of the one that the log's records make of it.
    async fn open_amended(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<Pieces> {
        let mut present = version.clone();
        for _ in 0..ATTEMPTS {
            match self.store.read(path, &present, range.clone()).await {
                Err(error) if error.kind() == ErrorKind::Stale => {}
                read => return Ok(read?.err_into().boxed()),
            }
            self.log.refresh().await?;
            let last = self
                .log
                .read(|log| log.amendments(path, u64::MAX).next().cloned());
            let next = match last {
                Some(last) if !last.is_pending() => stored_version(&last).cloned(),
                None if !self.log.read(|log| removes_old_name(log, version)) => None,
                _ => self.store.stat(path).await?.version,
            };
            present = next
                .filter(|it| is_same_content(it, version))
                .ok_or_else(replaced)?;
        }
        Err(replaced())
    }

    /// Starts a read. The leader is asked only if the copy of the log does not lead to the bytes.
    #[compiled_once]
    async fn open_content(&self, path: &str, id: WriteId, range: Range<u64>) -> Result<Pieces> {
        let is_known = || self.log.read(|log| log.with_content(id).next().is_some());
        if !is_known()
            && !self.log.shipped.lock().contains_key(&(id, path.to_owned()))
            && let Err(error) = self.log.refresh().await
        {
            return self.open_released(path, id, range).await.map_err(|_| error);
        }
        let mut attempt = 0;
        while is_known() {
            let error = match self.open_logged(path, id, range.clone()).await {
                Ok(pieces) => return Ok(pieces),
                Err(error) => error,
            };
            tokio::time::sleep(RETRY_PAUSE * attempt).await;
            attempt += 1;
            if attempt == ATTEMPTS
                || error.kind() == ErrorKind::Invalid
                || matches!(&error, Failure::Store(it) if it.kind().is_transient())
            {
                return Err(error);
            }
            self.log.refresh().await?;
            if error.kind() == ErrorKind::Stale
                && self
                    .log
                    .read(|log| log.with_content(id).all(|it| !it.is_pending()))
            {
                break;
            }
        }
        self.open_released(path, id, range).await
    }

    /// Reads from the shards, or else from an object that the records name.
    async fn open_logged(&self, path: &str, id: WriteId, range: Range<u64>) -> Result<Pieces> {
        let records = self.records_with(id);
        let latest = records.first().ok_or_else(replaced)?;
        if latest
            .content()
            .is_some_and(|content| range.end > content.size)
        {
            let now = self.log.read(|log| Some(log.latest(path)?.content()?.id));
            return Err(match now == Some(id) {
                true => Failure::new(ErrorKind::Invalid, "the range ends beyond the file"),
                false => replaced(),
            });
        }
        let mut failure = replaced();
        if let Some(reader) = ShardReader::of(&self.cluster, self.log.mount, latest) {
            let mut pieces = reader.stream(range.clone());
            match pieces.try_next().await {
                Ok(first) => return Ok(stream::iter(first.map(Ok)).chain(pieces).boxed()),
                Err(error) if latest.is_pending() => failure = error,
                Err(_) => {}
            }
        }
        match self.find_object(&records).await? {
            Some((path, Some(version))) => Ok(self
                .store
                .read(&path, &version, range)
                .await?
                .err_into()
                .boxed()),
            _ => Err(failure),
        }
    }

    /// Returns the records that put the content `id`, the latest first.
    pub(super) fn records_with(&self, id: WriteId) -> Vec<Arc<Record>> {
        self.log.read(|log| log.with_content(id).cloned().collect())
    }

    /// Returns the path and version of an object with the content that `records` put.
    pub(super) async fn find_object(
        &self,
        records: &[Arc<Record>],
    ) -> Result<Option<(String, Option<FileVersion>)>> {
        for record in records {
            let source = record.content().and_then(|content| content.source.as_ref());
            let places = match (&record.state, source) {
                (RecordState::Shipped(left), _) => vec![(&record.path, left)],
                // A local directory may have moved the file just now.
                (_, Some(source)) if source.version != Expected::Earlier => vec![
                    (&source.path, &source.version),
                    (&record.path, &source.version),
                ],
                _ => Vec::new(),
            };
            for (path, expected) in places {
                let Some(there) = if_found(self.store.stat(path).await)? else {
                    continue;
                };
                match (expected, there.version) {
                    (Expected::Version(expected), Some(version))
                        if is_same_content(expected, &version) =>
                    {
                        return Ok(Some((path.clone(), Some(version))));
                    }
                    (Expected::Unversioned, None) => return Ok(Some((path.clone(), None))),
                    _ => {}
                }
            }
        }
        Ok(None)
    }

    async fn open_released(&self, path: &str, id: WriteId, range: Range<u64>) -> Result<Pieces> {
        let read = || async {
            let version = self.shipped_version(path, id).await?.ok_or_else(replaced)?;
            Ok::<Pieces, Failure>(
                self.store
                    .read(path, &version, range.clone())
                    .await?
                    .err_into()
                    .boxed(),
            )
        };
        let is_logged = || {
            self.log.read(|log| {
                log.latest(path)
                    .is_some_and(|it| it.is_pending() && it.content().is_some())
            })
        };
        match read().await {
            // New attributes give the object another version, and leave its write id.
            Err(Failure::Store(error)) if error.kind() == ErrorKind::Stale => {
                self.log.shipped.lock().remove(&(id, path.to_owned()));
                read().await
            }
            // The file that has replaced it may not be in the store yet.
            Err(error) if error.kind() == ErrorKind::NotFound && is_logged() => Err(replaced()),
            pieces => pieces,
        }
    }

    /// Returns the version that the content `id` has got at `path` in the store.
    pub(super) async fn shipped_version(
        &self,
        path: &str,
        id: WriteId,
    ) -> Result<Option<FileVersion>> {
        let key = (id, path.to_owned());
        if let Some(version) = self.log.shipped.lock().get(&key).cloned() {
            return Ok(Some(version));
        }
        let version = version_with_id(&*self.store, path, id).await?;
        Ok(version.inspect(|version| drop(self.log.shipped.lock().insert(key, version.clone()))))
    }
}

/// Reports whether the log begins with the rest of a rename of the local file with `version`. A
/// rename is shipped as a link and a removal, and the first of these records may be released alone.
fn removes_old_name(log: &WriteLog, version: &FileVersion) -> bool {
    let first = log.records().next().map(|it| it.commit);
    let mut rest = log.records().take_while(|it| Some(it.commit) == first);
    rest.any(|it| {
        it.change.is_removal()
            && matches!(&it.replaces, Expected::Version(old) if is_same_content(old, version))
    })
}

/// Reports whether a read that broke off with `error` may find its bytes elsewhere. A local file
/// gets a new version when its new name or mode is shipped.
fn may_have_moved(error: &Failure) -> bool {
    matches!(error, Failure::Other(..)) || error.kind() == ErrorKind::Stale
}

pub(super) fn replaced() -> Failure {
    Failure::new(ErrorKind::Stale, "the file was replaced")
}
