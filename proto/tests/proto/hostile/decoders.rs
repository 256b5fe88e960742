//! Every decoder of messages from peers. The target `frames` in `fuzz/` uses this file too.

use millpond_proto::wire::batch::{self, WantedFile};
use millpond_proto::wire::frame::{BlockSource, NodeRequest, REQUEST_HEADER_LEN, ResponseHead};
use millpond_proto::wire::local::{
    CHALLENGE_LEN, Challenge, HELLO_LEN, Hello, LocalOffer, LocalRequest, LocalResponse,
    REQUEST_LEN, RESPONSE_LEN,
};
use millpond_proto::wire::pb;
use millpond_proto::wire::query::{self, ListAnswer, PathQuery, StatAnswer, WatchAnswer};
use millpond_proto::{BlockId, ClusterView, FileId, NodeStats};
use prost::Message as _;

/// Decodes a request as a server does: the header, then a body of the announced length.
pub(super) fn read_request(bytes: &[u8]) -> Option<NodeRequest> {
    let (mut request, len) = NodeRequest::decode_header(bytes).ok()?;
    let body = bytes.get(REQUEST_HEADER_LEN..REQUEST_HEADER_LEN + len)?;
    request.decode_body(body).ok()?;
    Some(request)
}

pub(super) fn read_view(bytes: &[u8]) -> Option<ClusterView> {
    pb::View::decode(bytes).ok()?.try_into().ok()
}

/// Passes `bytes` to every decoder.
pub(super) fn decode_as_everything(bytes: &[u8]) {
    let _ = read_request(bytes);
    if let Ok((mut request, _)) = NodeRequest::decode_header(bytes) {
        let _ = request.decode_body(bytes);
    }
    let _ = ResponseHead::decode(bytes);
    let _ = query::decode::<PathQuery>(bytes);
    let _ = query::decode::<BlockSource>(bytes);
    let _ = query::decode::<StatAnswer>(bytes);
    let _ = query::decode::<ListAnswer>(bytes);
    let _ = query::decode::<WatchAnswer>(bytes);
    let _ = query::decode::<Vec<WantedFile>>(bytes);
    let _ = query::decode::<LocalOffer>(bytes);
    let _ = batch::decode_answer(bytes, &[0, 3, 70_000]);
    let _ = read_view(bytes);
    let _ = pb::NodeStats::decode(bytes).map(NodeStats::from);
    let _ = serde_json::from_slice::<ClusterView>(bytes);
    let request = LocalRequest {
        block: BlockId::new(FileId([0; 16]), 0),
        offset: 5,
        len: 70_000,
        damaged: false,
        opens_seals: true,
    };
    let first = |len| bytes.get(..len);
    let _ = first(HELLO_LEN).map(|b| Hello::decode(b.try_into().unwrap()));
    let _ = first(CHALLENGE_LEN).map(|b| Challenge::decode(b.try_into().unwrap()));
    let _ = first(REQUEST_LEN).map(|b| LocalRequest::decode(b.try_into().unwrap()));
    let _ = first(RESPONSE_LEN).map(|b| LocalResponse::decode(b.try_into().unwrap(), &request));
}
