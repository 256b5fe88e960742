//! The test of whether a store checks the conditions of writes. Some ignore them without an error.

use bytes::Bytes;
use millpond_proto::FileVersion;

use super::missing_features::MissingFeature;
use super::writer::S3Writer;
use crate::error::{UfsError, UfsOp};
use crate::object::backend::{ExtraHeaders, ObjectWriter};
use crate::parts::abort_on_error;
use crate::write::{Condition, Upload};

impl S3Writer {
    /// Tests the store: asks it to replace the missing object `key` in a version that never
    /// existed. A store that checks conditions refuses. An object that another store creates is
    /// removed.
    pub(super) async fn try_conditions(&self, key: &str) -> Result<(), UfsError> {
        let (op, none) = (UfsOp::Put, ExtraHeaders::default());
        let never = Condition::Version(FileVersion::ETag("\"never\"".into()));
        if !self.missing.lacks(MissingFeature::Conditions) {
            let put = self.put_object(op, key, Bytes::new(), &none, &never).await;
            if is_made(put)? {
                self.learn(MissingFeature::Conditions);
                self.delete(op, key).await?;
            }
        }
        if self.missing.lacks(MissingFeature::Conditions)
            || self.missing.lacks(MissingFeature::UploadConditions)
        {
            return Ok(());
        }
        let upload = self.begin(op, key, &none).await?;
        let sent = async {
            upload.part(0, 0, Bytes::from_static(b"x")).await?;
            is_made(upload.complete(1, &never).await)
        };
        if !abort_on_error(&upload, key, sent.await).await? {
            return upload.abort().await;
        }
        self.learn(MissingFeature::UploadConditions);
        self.delete(op, key).await
    }
}

/// Reports whether a write took place although its condition does not hold.
fn is_made<T>(written: Result<T, UfsError>) -> Result<bool, UfsError> {
    match written {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == millpond_proto::ErrorKind::Stale => Ok(false),
        Err(error) => Err(error),
    }
}
