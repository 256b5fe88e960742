//! Headers and user metadata of objects. Listings lack them, so the node that owns a path asks the store once for each
//! version, and only if a client wants them.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use millpond_net::block_client::VerifiedData;
use millpond_proto::change::parent;
use millpond_proto::compiled_once;
use millpond_proto::wire::query::{PathQuery, encode};
use millpond_ufs::UfsError;
use millpond_ufs::info_cache::ObjectStamp;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, ObjectInfo};
use millpond_ufs::remote::{RemoteAnswer, RemoteCall};

use super::MetadataService;
use super::owner::OwnerQuery;
use crate::attr::Attr;
use crate::coherence::reader::Scope;
use crate::error::ClientError;

impl MetadataService {
    /// Does the same as [`object_info`](crate::MetadataService::object_info) from memory alone. Never waits.
    pub fn cached_object_info(&self, path: &str, attr: &Attr) -> Option<Arc<ObjectInfo>> {
        self.cache.infos.get(path, stamp_of(attr)?)
    }

    /// Returns the headers and user metadata of the file `path`, whose attributes are `attr`. The cluster asks the store
    /// once for each version. If the file was just replaced, the answer describes the new one.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if `path` is no file; an error of the store.
    #[compiled_once]
    pub async fn object_info(
        &self,
        path: &str,
        attr: &Attr,
    ) -> Result<Arc<ObjectInfo>, ClientError> {
        let (Some(stamp), Some(target)) = (stamp_of(attr), self.cluster.find_target(path).await?)
        else {
            return Err(ClientError::not_a_file(path));
        };
        let fetch = async {
            let direct = async {
                Ok::<_, UfsError>(
                    target
                        .ufs
                        .object_call(&target.below, &ObjectCall::Describe(None))
                        .await,
                )
            };
            let snapshot = self.cluster.snapshot();
            let answer = match self.owner_query(&snapshot, target.mount, &target.below) {
                Some(question) => {
                    let by_owner = self.describe_by_owner(&question, stamp);
                    self.hedged(&question, by_owner, direct).await
                }
                None => direct.await,
            };
            ObjectInfo::try_from(answer??)
        };
        let fetch = Box::pin(fetch);
        // Headers can change while the stamp stays.
        let dir = parent(path).unwrap_or(path);
        let ticket = self.coherence.ticket(Scope::Entries(dir));
        Ok(
            match self.coherence.may_cache(ticket, |it| it.concerns(path)) {
                true => self.cache.infos.get_or_fetch(path, stamp, fetch).await?,
                false => Arc::new(fetch.await?),
            },
        )
    }

    /// Asks the node that owns the path, and returns the store's answer; `None` if the node fails.
    async fn describe_by_owner(
        &self,
        question: &OwnerQuery,
        stamp: ObjectStamp,
    ) -> Option<Result<ObjectAnswer, UfsError>> {
        let mount = question.at.mount;
        let call = encode(&RemoteCall::DescribeCached {
            path: question.at.below.clone(),
            stamp,
        })
        .ok()?;
        let no_data = VerifiedData {
            bytes: Bytes::new(),
            checksums: Vec::new(),
        };
        let asked = self.cluster.call_store(
            question.peers.first()?,
            PathQuery::Store { mount, call },
            &no_data,
        );
        match asked.await.ok()?.answer {
            RemoteAnswer::Object(answer) => Some(Ok(answer)),
            RemoteAnswer::Failed(error) => Some(Err(error.into_error())),
            _ => None,
        }
    }
}

/// Returns the stamp of a file; `None` for other entries.
pub(super) fn stamp_of(attr: &Attr) -> Option<ObjectStamp> {
    let since = attr
        .mtime
        .and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
    Some(ObjectStamp {
        file: attr.file_id?,
        modified: since.map_or(0, |since| since.as_secs()),
    })
}
