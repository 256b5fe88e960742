//! Copies within a store.

use std::sync::Arc;

use millpond_proto::Refusal;
use millpond_ufs::Condition;

use super::entry_changes;
use super::validation::check_name;
use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::cluster::namespace;
use crate::error::ClientError;

/// The action in error messages.
const ACTION: &str = "copy";

impl ChangeService {
    /// Copies the file `from` to the path `to` within its store, and replaces a file there.
    pub(crate) async fn copy(self: &Arc<Self>, from: &str, to: &str) -> Result<Attr, ClientError> {
        let (from, to) = (namespace::normalize(from)?, namespace::normalize(to)?);
        let source = self.cluster.find_target(from).await?;
        let target = self.existing_target(ACTION, to).await?;
        let Some(source) = source.filter(|source| source.mount == target.mount) else {
            return Err(ClientError::refused(ACTION, to, Refusal::OtherMount));
        };
        check_name(&target).await?;
        self.check_no_draft(ACTION, to)?;
        let held = self.lock_drafts(from).await?;
        let begun = self.metadata.coherence.seq();
        let copy = async {
            Ok(source
                .ufs
                .copy(&source.below, None, &target.below, &Condition::Any)
                .await?)
        };
        let changes = entry_changes(&target);
        let copy = Box::pin(self.make_long_change(&changes, copy));
        let metadata = self.with_new_parents(&target, copy).await?;
        drop(held);
        let attr = target.attr(metadata);
        self.metadata
            .cache_written(to, Arc::new(attr.clone()), begun);
        Ok(attr)
    }
}
