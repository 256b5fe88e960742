//! Opens a file for a request to a gateway, with as few requests to the store as its use allows.

use std::sync::Arc;

use millpond_net::clock;
use millpond_proto::FileVersion;

use super::ReadService;
use super::file::FileHandle;
use super::read_as_look_up::Asker;
use crate::attr::Attr;
use crate::error::ClientError;

/// The use that a request makes of an object.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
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
        /// The number of bytes from the start of the object that it is certain to read.
        first_bytes: u64,
        /// The ETag that it demands, without quotes.
        etag: Option<&'a str>,
    },
}

impl ReadService {
    /// Opens the object at the normalized `path` for this `usage`.
    pub(crate) async fn open_object(
        self: &Arc<Self>,
        path: &str,
        usage: ObjectUse<'_>,
    ) -> Result<Arc<FileHandle>, ClientError> {
        let began = clock::now();
        let found = match self.metadata.cached(path) {
            Some(_) => None,
            None => Box::pin(self.find_object(path, usage)).await,
        };
        let attr = match found {
            Some(attr) => Ok(attr),
            None => self.look_up_for_open(path).await,
        };
        let is_whole = matches!(usage, ObjectUse::Whole { .. });
        if is_whole {
            self.cluster.accounts.count_look_up(began, &attr);
        }
        let attr = attr?;
        let file = self.file_in_version(path, &attr).await?;
        if is_whole {
            self.note_open(path, file.size, &file.record);
        }
        Ok(Arc::new(self.handle(file, attr)))
    }

    /// Finds an object without a valid answer in the cache. Returns `None` if that is left to a
    /// look-up, for which the answer may be cached by then.
    async fn find_object(self: &Arc<Self>, path: &str, usage: ObjectUse<'_>) -> Option<Arc<Attr>> {
        let first_bytes = match usage {
            ObjectUse::Describe => None,
            ObjectUse::Whole { is_certain: true } => Some(u64::MAX),
            ObjectUse::Whole { is_certain: false } => Some(0),
            ObjectUse::Part { first_bytes, etag } => {
                // The caller goes on with a version that it has begun to read.
                let known = etag.and_then(|_| self.metadata.expired_file(path));
                if let Some(named) = known.filter(|it| etag_of(it) == etag) {
                    return Some(named);
                }
                Some(first_bytes)
            }
        };
        if let Some(first_bytes) = first_bytes
            && let Some(found) = (self.look_up_by_read(path, Asker::Gateway { first_bytes })).await
        {
            return found.known.attr_of(path).ok();
        }
        self.metadata.learn_key(path).await;
        None
    }
}

/// Returns the ETag in `attr`, without quotes.
fn etag_of(attr: &Attr) -> Option<&str> {
    match &attr.version {
        Some(FileVersion::ETag(etag)) => Some(etag.trim_matches('"')),
        _ => None,
    }
}
