//! Carries out calls on stores for clients that have no credentials for them, or want the cached headers of an object.
//! Calls about the shards of write-back mounts take the same way.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::OwnedSemaphorePermit;

use millpond_net::NetError;
use millpond_net::block_client::VerifiedData;
use millpond_net::block_server::{DataOffer, Reply};
use millpond_net::tls::{PeerIdentity, PeerRole};
use millpond_proto::error::error_chain;
use millpond_proto::wire::frame::NodeRequest;
use millpond_proto::wire::query::{PathQuery, decode, encode};
use millpond_proto::{ErrorKind, MountPath};
use millpond_ufs::Ufs;
use millpond_ufs::info_cache::ObjectStamp;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, ObjectInfo};
use millpond_ufs::remote::{MAX_DATA, RemoteAnswer, RemoteCall};
use millpond_write_back::WriteBackNode;

use super::access::check_path_access;
use super::{NodeService, RequestRefusal, send_answer};

/// Longest time that the data of a call waits for memory.
const PATIENCE: Duration = Duration::from_secs(10);

impl NodeService {
    /// Runs a call without data, such as a listing, and sends its answer.
    pub(super) async fn call_store(
        &self,
        caller: &PeerIdentity,
        request: &NodeRequest,
        mut reply: Reply,
    ) -> Result<(), NetError> {
        let answer = self.run_with_memory(caller, request, &mut reply).await;
        send_answer(reply, answer).await
    }

    /// Runs a call without data. One that reads bytes reserves their memory first.
    async fn run_with_memory(
        &self,
        caller: &PeerIdentity,
        request: &NodeRequest,
        reply: &mut Reply,
    ) -> Result<Bytes, RequestRefusal> {
        match &request.query {
            // A shard takes memory of replies: fills wait for shards, and may have all of theirs.
            Some(PathQuery::WriteBack { call, .. }) => {
                let reserved = reply.reserve(WriteBackNode::read_len(call)).await;
                reserved.map_err(|_| RequestRefusal::out_of_memory())?;
            }
            // A store may take long, so its bytes count as a fill until the reply has its memory.
            Some(PathQuery::Store { call, .. }) => {
                if let Ok(RemoteCall::Read { len, .. }) = decode(call) {
                    let len = len.min(MAX_DATA);
                    let turn = self.wait_for_turn(reply, len, || true).await?;
                    let room = self.fills.reserve_memory(len, PATIENCE).await;
                    let _room = room.ok_or_else(RequestRefusal::out_of_memory)?;
                    drop(turn);
                    let answer = self
                        .run_store_call(caller, request, None, Vec::new())
                        .await?;
                    return match self.reserve_reply(reply, answer.len() as u32).await? {
                        true => Ok(answer),
                        false => Err(RequestRefusal::out_of_memory()),
                    };
                }
            }
            _ => {}
        }
        self.run_store_call(caller, request, None, Vec::new()).await
    }

    /// Reserves memory for fills, for the data that `request` offers.
    async fn reserve_for_data(
        &self,
        request: &NodeRequest,
    ) -> Result<Vec<OwnedSemaphorePermit>, RequestRefusal> {
        let reserved = match &request.query {
            Some(PathQuery::Store { mount, .. }) if self.view.writes_back(*mount) => {
                (self.fills.reserve_for_write_back(request.len, PATIENCE)).await
            }
            _ => (self.fills.reserve_memory(request.len, PATIENCE).await).map(|it| vec![it]),
        };
        reserved.ok_or_else(RequestRefusal::out_of_memory)
    }

    /// Receives the data of a call, such as the upload of a part, runs the call and sends its answer.
    pub(super) async fn call_store_with_data(
        &self,
        caller: &PeerIdentity,
        request: &NodeRequest,
        mut offer: DataOffer,
    ) -> Result<(), NetError> {
        let answer = async {
            self.authorize(caller, request).await?;
            if request.len > MAX_DATA {
                let message = format!("a call may carry at most {MAX_DATA} bytes");
                return Err(RequestRefusal::new(ErrorKind::Invalid, message));
            }
            // Reserved before `accept` lets the client send its data, so that no byte arrives without memory for it.
            let room = self.reserve_for_data(request).await?;
            let received = offer.accept().await;
            let data = received.map_err(|(kind, message)| RequestRefusal::new(kind, message))?;
            self.run_store_call(caller, request, Some(data), room).await
        };
        let answer = answer.await;
        send_answer(offer.into_reply(), answer).await
    }

    /// Runs the call on the mount's store. Returns the encoded answer, followed by the bytes that the call has read.
    /// `room` is the memory of `data`.
    async fn run_store_call(
        &self,
        caller: &PeerIdentity,
        request: &NodeRequest,
        data: Option<VerifiedData>,
        room: Vec<OwnedSemaphorePermit>,
    ) -> Result<Bytes, RequestRefusal> {
        if let (Some(PathQuery::WriteBack { mount, call }), Some(node)) =
            (&request.query, &self.ufs.write_back)
        {
            check_path_access(caller, self.known_mount(*mount).await?.path.as_str())?;
            let answer = Box::pin(node.answer(*mount, call, data)).await;
            return answer.map_err(|error| RequestRefusal::new(error.kind(), error.to_string()));
        }
        let data = data.map(|data| data.bytes).unwrap_or_default();
        let Some(PathQuery::Store { mount, call }) = &request.query else {
            let message = "the request does not name a store";
            return Err(RequestRefusal::new(ErrorKind::Invalid, message));
        };
        if caller.role != PeerRole::Client {
            let message = "only clients may call stores through a node";
            return Err(RequestRefusal::new(ErrorKind::Denied, message));
        }
        let call: RemoteCall = decode(call).map_err(|error| {
            let message = format!("this node does not understand the call on the store: {error}");
            RequestRefusal::new(ErrorKind::Unsupported, message)
        })?;
        let mount = self.known_mount(*mount).await?;
        check_path_access(caller, mount.path.as_str())?;
        // The client learns the real error, because it cannot reach the store itself.
        let ufs = self.ufs.get(&mount).await;
        let ufs = ufs.map_err(|error| RequestRefusal::new(error.kind(), error_chain(&error)))?;
        let (answer, data) = match call {
            RemoteCall::DescribeCached { path, stamp } => (
                self.describe(&mount.path, &*ufs, &path, stamp).await,
                Bytes::new(),
            ),
            call => self.stores.carry_out(ufs, call, data, room).await,
        };
        let answer = encode(&answer);
        let answer = answer.map_err(|e| RequestRefusal::new(ErrorKind::Internal, e.to_string()))?;
        // An answer is sent as one piece, so both parts are copied into one buffer.
        let mut all = BytesMut::with_capacity(answer.len() + data.len());
        all.extend_from_slice(&answer);
        all.extend_from_slice(&data);
        Ok(all.freeze())
    }

    /// Describes the object at `below` in the store `ufs` of `mount`, from the cache if possible.
    async fn describe(
        &self,
        mount: &MountPath,
        ufs: &dyn Ufs,
        below: &str,
        stamp: ObjectStamp,
    ) -> RemoteAnswer {
        let path = format!("{}/{below}", mount.as_str().trim_end_matches('/'));
        let fetch = async {
            ObjectInfo::try_from(ufs.object_call(below, &ObjectCall::Describe(None)).await?)
        };
        let info = match self.metadata.is_pending(|change| change.concerns(&path)) {
            true => fetch.await.map(Arc::new),
            false => self.metadata.infos.get_or_fetch(&path, stamp, fetch).await,
        };
        match info {
            Ok(info) => RemoteAnswer::Object(ObjectAnswer::Info(Box::new((*info).clone()))),
            Err(error) => RemoteAnswer::Failed((&error).into()),
        }
    }
}
