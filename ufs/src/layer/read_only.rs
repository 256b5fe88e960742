//! Refusal of every change.

use std::ops::Range;
use std::sync::Arc;

use futures::stream::BoxStream;
use millpond_proto::{FileVersion, Refusal};

use super::{CallInfo, UfsLayer};
use crate::error::{UfsError, UfsOp};
use crate::ufs::{ByteStream, Ufs};
use crate::write::Abilities;

/// A store that is mounted read-only. It refuses all changes, even those that the credentials
/// allow.
#[derive(Debug, Clone)]
pub(crate) struct ReadOnly(pub(crate) Arc<dyn Ufs>);

impl UfsLayer for ReadOnly {
    fn inner(&self) -> &Arc<dyn Ufs> {
        &self.0
    }

    async fn wrap_call<T: Send>(
        &self,
        info: CallInfo<'_>,
        call: impl Future<Output = Result<T, UfsError>> + Send,
    ) -> Result<T, UfsError> {
        if !info.op.changes() {
            return call.await;
        }
        Err(UfsError::refused(
            Refusal::ReadOnly,
            info.op,
            self.0.object_uri(info.path),
            "the mount has the option read_only",
        ))
    }

    fn wrap_pages<T: Send + 'static>(
        &self,
        _: UfsOp,
        _: &str,
        pages: BoxStream<'static, Result<T, UfsError>>,
    ) -> BoxStream<'static, Result<T, UfsError>> {
        pages
    }

    async fn wrap_read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        self.0.read(path, version, range).await
    }

    fn wrap_abilities(&self) -> Abilities {
        Abilities::default()
    }
}
