//! Sends bytes to a store. It reads them through [`UploadSource`], and knows no draft.
//!
//! | module | holds |
//! |---|---|
//! | `plan`, `run` | the requests of one flush: pure; sends them |
//! | `patch` | sends the written bytes of a file in a volume |
//! | `early_upload` | the parts of an upload that began while the file was written |
//! | `holes` | the parts for a store that keeps holes: pure |
//! | `direct_upload` | complete files, which are sent without staging |
//! | `part_upload` | files whose parts are sent by several clients |

mod direct_upload;
pub(super) mod early_upload;
mod holes;
pub(super) mod part_upload;
mod patch;
pub(super) mod plan;
pub(super) mod run;

use std::ops::Range;

use bytes::Bytes;
use millpond_proto::ErrorKind;
use millpond_ufs::Upload;
use millpond_ufs::parts::FIRST;
use millpond_ufs::window::TransferWindow;

use crate::error::ClientError;

use super::Staging;

/// Parts of one file that are uploaded at a time. A client with over 1 GiB of memory goes on to
/// more if the link and the store keep up.
// One connection to S3 carries about 85 MB/s, so these fill a link of 10 Gbit/s.
pub const PARALLEL_PARTS: usize = 16;

/// A complete file that is to be sent, wherever its bytes are.
pub trait UploadSource: Send + Sync {
    /// The error of reading it.
    type Error: From<ClientError> + Send;

    /// Returns the length in bytes.
    fn size(&self) -> u64;

    /// Returns exactly the bytes `range`. Several ranges may be requested at a time, in any order.
    fn read(&self, range: Range<u64>) -> impl Future<Output = Result<Bytes, Self::Error>> + Send;

    /// Called when the store has received `bytes` more.
    fn sent(&self, _bytes: u64) {}

    /// Checks that all bytes that were read belong to one version of the file. On an error the upload is not made
    /// visible. The default is for sources that cannot change.
    fn check(&self) -> impl Future<Output = Result<(), Self::Error>> + Send {
        std::future::ready(Ok(()))
    }

    /// Waits until the file is no longer to be sent, and returns the reason. By default that is
    /// never.
    fn given_up(&self) -> impl Future<Output = Self::Error> + Send {
        std::future::pending()
    }
}

impl UploadSource for Bytes {
    type Error = ClientError;

    fn size(&self) -> u64 {
        self.len() as u64
    }

    async fn read(&self, range: Range<u64>) -> Result<Self, ClientError> {
        Ok(self.slice(range.start as usize..range.end as usize))
    }
}

/// Returns the number of parts of the usual length in a window of `mib`.
const fn parts_in(mib: u32) -> usize {
    (mib as u64 / (FIRST >> 20)) as usize
}

/// Waits for room in `window` and for memory, and sends `range` of `source` as the part `number`.
/// Calls `on_room` if the window may have widened before the part has arrived.
pub(super) async fn send_part<S: UploadSource>(
    staging: &Staging,
    window: &TransferWindow,
    upload: &dyn Upload,
    (number, range): (u32, Range<u64>),
    source: &S,
    on_room: impl Fn() + Sync,
) -> Result<(), S::Error> {
    let (offset, len) = (range.start, range.end - range.start);
    loop {
        let transfer = window.admit(len.div_ceil(1 << 20)).await;
        let _memory = staging.memory_to_send(len).await;
        let data = source.read(range.clone()).await?;
        let request = upload.part(number, offset, data);
        match transfer.send(request, &on_room).await {
            Ok(()) => break transfer.arrived(),
            // A proxy has taken the bytes faster than the store. The failures narrow the window.
            Err(error) if error.kind() == ErrorKind::Timeout && transfer.rests_on_guess() => {}
            Err(error) => return Err(ClientError::from(error).into()),
        }
    }
    source.sent(len);
    Ok(())
}
