//! The sources of the objects that a gateway sends to a store.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use millpond_client::{ClientError, FileHandle, UploadSource};
use s3s::S3Error;

use crate::error::s3_error;
use crate::objects::incoming::{IncomingObject, disk_error};

/// Bytes of the longest read from a file that is copied.
const LONGEST_READ: u64 = 8 << 20;

/// A complete object, or a part of an upload, that is to be stored.
#[derive(Debug)]
pub(crate) enum ObjectSource {
    /// A client uploaded it.
    Received(IncomingObject),
    /// These bytes of one version of a stored object.
    Stored(Arc<FileHandle>, Range<u64>),
    /// The content of a directory marker.
    Marker(Bytes),
}

/// The error of a source or its upload.
#[derive(Debug)]
pub(crate) enum UploadError {
    /// A store or the client library failed.
    Client(ClientError),
    /// The object cannot be read from the local disk.
    Disk(io::Error),
}

/// Returns the bytes `range` of `file`.
async fn read_file(file: &FileHandle, range: Range<u64>) -> Result<Bytes, ClientError> {
    let len = |at: u64| LONGEST_READ.min(range.end - at) as u32;
    let first = file.read(range.start, len(range.start)).await?;
    let mut at = range.start + first.len() as u64;
    if at == range.end {
        return Ok(first);
    }
    let mut all = BytesMut::with_capacity((range.end - range.start) as usize);
    all.extend_from_slice(&first);
    while at < range.end {
        let data = file.read(at, len(at)).await?;
        at += data.len() as u64;
        all.extend_from_slice(&data);
    }
    Ok(all.freeze())
}

// It needs no check: received objects do not change, and a handle reads one version. It is never
// given up: the request is complete, so it is carried out even if its client is gone.
impl UploadSource for ObjectSource {
    type Error = UploadError;

    fn size(&self) -> u64 {
        match self {
            Self::Received(object) => object.size(),
            Self::Marker(content) => content.len() as u64,
            Self::Stored(_, range) => range.end - range.start,
        }
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, UploadError> {
        match self {
            Self::Received(object) => object.read(range).await.map_err(UploadError::Disk),
            Self::Marker(content) => Ok(content.slice(range.start as usize..range.end as usize)),
            Self::Stored(file, within) => {
                let range = within.start + range.start..within.start + range.end;
                Ok(read_file(file, range).await?)
            }
        }
    }
}

impl From<ClientError> for UploadError {
    fn from(error: ClientError) -> Self {
        Self::Client(error)
    }
}

impl From<UploadError> for S3Error {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::Client(error) => s3_error(error),
            UploadError::Disk(error) => disk_error(error),
        }
    }
}
