//! Opens a file for a request to a gateway, with as few requests to the store as its use allows.

use std::ops::Range;
use std::sync::Arc;

use millpond_names::is_same_state;
use millpond_net::clock;
use millpond_proto::FileVersion;

use super::ReadService;
use super::file::FileHandle;
use super::read_as_look_up::Asker;
use crate::attr::Attr;
use crate::error::ClientError;

/// The use that a request makes of an object.
#[derive(Debug, Clone, Copy)]
pub enum ObjectUse<'a> {
    /// It reads no bytes.
    Describe,
    /// It reads all bytes. Only this has the next files of the directory fetched ahead.
    Whole {
        /// False if a condition may end it without any.
        is_certain: bool,
    },
    /// It reads some bytes.
    Part {
        /// The start and the end of those that it is certain to read. They may lie beyond the object.
        certain: Option<(u64, u64)>,
        /// The ETag that it demands, without quotes.
        etag: Option<&'a str>,
    },
}

impl ObjectUse<'_> {
    /// Returns the bytes that it is certain to read, or `None` if it reads none in any case.
    fn certain_bytes(self) -> Option<Range<u64>> {
        match self {
            Self::Describe => None,
            Self::Whole { is_certain } => Some(0..if is_certain { u64::MAX } else { 0 }),
            Self::Part { certain, .. } => Some(certain.map_or(0..0, |(start, end)| start..end)),
        }
    }
}

/// The result of the first steps of opening an object.
struct Prepared {
    /// `None` if the look-up is still needed. Its answer may be cached by now.
    attr: Option<Arc<Attr>>,
    /// The last known version, whose bytes are on their way.
    begun: Option<Arc<FileHandle>>,
}

impl ReadService {
    /// Opens the object at the normalized `path` for this `usage`.
    pub(crate) async fn open_object(
        self: &Arc<Self>,
        path: &str,
        usage: ObjectUse<'_>,
    ) -> Result<Arc<FileHandle>, ClientError> {
        let began = clock::now();
        let prepared = match self.metadata.cached(path) {
            Some(_) => None,
            None => Some(Box::pin(self.prepare_object(path, usage)).await),
        };
        let (attr, begun) = prepared.map_or((None, None), |it| (it.attr, it.begun));
        let attr = match attr {
            Some(attr) => Ok(attr),
            None => self.look_up_for_open(path).await,
        };
        let is_whole = matches!(usage, ObjectUse::Whole { .. });
        if is_whole {
            self.cluster.accounts.count_look_up(began, &attr);
        }
        let attr = attr?;
        let is_confirmed = |it: &Arc<FileHandle>| {
            Some(it.file_id()) == attr.file_id && is_same_state(&it.attr().metadata, &attr.metadata)
        };
        let handle = match begun.filter(is_confirmed) {
            Some(handle) => handle,
            None => Arc::new(self.handle(self.file_in_version(path, &attr).await?, attr)),
        };
        if is_whole {
            let file = handle.source();
            self.note_open(path, file.size, &file.record);
        }
        Ok(handle)
    }

    /// Does what saves time before the look-up of an object without a valid answer in the cache.
    async fn prepare_object(self: &Arc<Self>, path: &str, usage: ObjectUse<'_>) -> Prepared {
        let found = |attr| Prepared { attr, begun: None };
        let expired = self.metadata.expired_file(path);
        let mut begun = None;
        if let (Some(expired), Some(bytes)) = (expired, usage.certain_bytes()) {
            let bytes = bytes.start..bytes.end.min(expired.size);
            let wanted_etag = match usage {
                ObjectUse::Part { etag, .. } => etag,
                _ => None,
            };
            let is_named = wanted_etag.is_some() && wanted_etag == etag_of(&expired);
            let reads_all = bytes == (0..expired.size);
            if let Some(answer) = (self.look_up_by_read(path, Asker::Gateway { reads_all })).await {
                return found(answer.known.attr_of(path).ok());
            }
            let is_small = reads_all && self.may_read_as_look_up(expired.size);
            if !bytes.is_empty() && !is_small && (is_named || wanted_etag.is_none()) {
                begun = self.begin_reading(path, expired, bytes).await;
            }
        }
        self.metadata.learn_key(path).await;
        Prepared { attr: None, begun }
    }

    /// Opens the `expired` version of `path`, and starts to fetch its `bytes`. They are cached under
    /// that version, so nobody gets them before a look-up has named it.
    async fn begin_reading(
        self: &Arc<Self>,
        path: &str,
        expired: Arc<Attr>,
        bytes: Range<u64>,
    ) -> Option<Arc<FileHandle>> {
        let file = self.file_in_version(path, &expired).await.ok()?;
        let handle = self.handle(file, expired);
        handle.begin_reading(bytes);
        Some(Arc::new(handle))
    }
}

/// Returns the ETag in `attr`, without quotes.
fn etag_of(attr: &Attr) -> Option<&str> {
    match &attr.version {
        Some(FileVersion::ETag(etag)) => Some(etag.trim_matches('"')),
        _ => None,
    }
}
