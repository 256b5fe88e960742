//! Answers a request for several small files with those that a tier has. The caller asks for the others one by one.

use futures::future::join_all;
use millpond_net::NetError;
use millpond_net::block_server::Reply;
use millpond_net::tls::PeerIdentity;
use millpond_proto::ErrorKind;
use millpond_proto::checksum::page_checksums;
use millpond_proto::wire::batch::{self, HeldFile, MAX_FILE_LEN, MAX_FILES, WantedFile};
use millpond_proto::wire::frame::{NodeRequest, Tier};
use millpond_proto::wire::query::PathQuery;

use super::{BlockRange, NodeService, RequestRefusal, send_answer};
use crate::catalog::FilePath;

impl NodeService {
    /// Answers a batch.
    pub(super) async fn read_batch(
        &self,
        caller: &PeerIdentity,
        request: NodeRequest,
        mut reply: Reply,
    ) -> Result<(), NetError> {
        let is_small = |file: &WantedFile| file.len <= MAX_FILE_LEN;
        let files = match request.query {
            Some(PathQuery::Batch(files))
                if files.len() <= MAX_FILES && files.iter().all(is_small) =>
            {
                files
            }
            _ => {
                let message =
                    format!("a batch names up to {MAX_FILES} files of up to {MAX_FILE_LEN} bytes");
                return reply.fail(ErrorKind::Invalid, message).await;
            }
        };
        let len = files.iter().map(|file| file.len).sum();
        if reply.reserve(len).await.is_err() {
            return send_answer(reply, Err(RequestRefusal::out_of_memory())).await;
        }
        let read = |file: WantedFile| self.read_if_held(caller, file.into_read(request.epoch));
        let held = join_all(files.into_iter().map(read)).await;
        let answer = batch::encode_answer(&held).map_err(NetError::Encode)?;
        drop(held);
        let checksums = page_checksums(&answer);
        reply.send(Tier::None, answer, &checksums).await
    }

    /// Returns the file that `read` asks for, and counts that as a read. Returns `None` if no tier has it, or if the
    /// read would be refused.
    async fn read_if_held(&self, caller: &PeerIdentity, read: NodeRequest) -> Option<HeldFile> {
        let block = read.block;
        self.store.discover(&block).await;
        if self.store.locate(&block) == Tier::None {
            return None;
        }
        self.authorize(caller, &read).await.ok()?;
        let range = BlockRange::from_request(&read, self.view.load().view().block_size).ok()?;
        if self.quotas.catalog.record_read(block.file) != FilePath::Known {
            self.verified_origin(&read).await.ok()?;
        }
        let hit = self.store.read(&block, 0, read.len).await?;
        self.record_heat(&read, &range);
        self.quotas
            .record_use(read.source?.mount, block, read.len, &self.store);
        self.metrics.count_served(hit.tier);
        self.metrics.served_bytes.inc_by(read.len.into());
        self.usage.count_read(hit.tier, read.len.into());
        Some(HeldFile {
            tier: hit.tier,
            data: hit.data,
            checksums: hit.checksums,
        })
    }
}
