//! The further calls of a formatted volume, through another process.

use std::ops::Range;
use std::time::Instant;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::Lock;

use super::{PARALLEL_REQUESTS, RemoteCall, RemoteUfs, RemoteUpload};
use crate::inodes::{BlockMap, InodeStore, LockOutcome, Patch, PatchUpload, Patched, VersionHold};
use crate::parts::send_parts;
use crate::{Condition, Metadata, UfsError, UfsOp, Upload as _};

#[async_trait]
impl InodeStore for RemoteUfs {
    /// This process has no session, so a replaced version stays only for the volume's retention.
    fn hold(&self, _: u64, _: u64) -> VersionHold {
        VersionHold::default()
    }

    async fn stat_inode(&self, number: u64) -> Result<Metadata, UfsError> {
        let call = RemoteCall::StatInode { number };
        self.ask(UfsOp::Stat, "", call).await
    }

    async fn paths_of(&self, number: u64) -> Result<Vec<String>, UfsError> {
        self.ask_store(RemoteCall::PathsOf { number }).await
    }

    async fn block_map(&self, number: u64) -> Result<BlockMap, UfsError> {
        self.ask_store(RemoteCall::BlockMap { number }).await
    }

    fn seen_since(&self, _: &str, _: Instant) -> Option<Metadata> {
        None
    }

    async fn seek(&self, number: u64, offset: u64, to_hole: bool) -> Result<Option<u64>, UfsError> {
        let call = RemoteCall::Seek {
            number,
            offset,
            to_hole,
        };
        self.ask_store(call).await
    }

    async fn set_locks(
        &self,
        number: u64,
        client: u64,
        locks: &[Lock],
    ) -> Result<LockOutcome, UfsError> {
        let call = RemoteCall::SetLocks {
            number,
            client,
            locks: locks.to_vec(),
        };
        self.ask_store(call).await
    }

    async fn test_locks(
        &self,
        number: u64,
        client: u64,
        locks: &[Lock],
    ) -> Result<Option<Lock>, UfsError> {
        let call = RemoteCall::TestLocks {
            number,
            client,
            locks: locks.to_vec(),
        };
        self.ask_store(call).await
    }

    async fn close(&self) {}
}

#[async_trait]
impl PatchUpload for RemoteUpload {
    async fn send(&self, ranges: &[Range<u64>], mut data: Bytes) -> Result<(), UfsError> {
        // A volume places parts by their offsets, and ignores their numbers.
        let send =
            |Range { start, end }| self.part(0, start, data.split_to((end - start) as usize));
        send_parts(ranges.to_vec(), PARALLEL_REQUESTS, send).await
    }

    async fn apply(&self, patch: Patch, condition: &Condition) -> Result<Patched, UfsError> {
        let call = RemoteCall::Patch {
            upload: self.number,
            patch: Box::new(patch),
            condition: condition.clone(),
        };
        self.ask(call, Bytes::new()).await
    }
}
