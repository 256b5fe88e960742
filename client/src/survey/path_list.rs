//! Long lists of paths. Coordinators keep nothing for each file, so cache nodes keep the lists of jobs.
//!
//! A list is one zstd frame of paths that each end with NUL, the only byte that no path contains.

use std::io::{self, BufRead as _, BufReader, Cursor, Write as _};
use std::time::Duration;

use millpond_net::NetError;
use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_proto::NodeId;
use millpond_proto::job::ListId;
use millpond_proto::wire::manage::{CacheCall, MAX_CALL_BYTES};

use crate::cluster::ClusterService;
use crate::error::ClientError;

/// Number of nodes that get a list.
const COPIES: usize = 3;
/// Longest wait for a node to store one piece.
const PATIENCE: Duration = Duration::from_secs(10);

/// Returns the list of `paths`.
///
/// # Errors
/// The compressor has no memory.
pub fn encode_list(paths: impl IntoIterator<Item = impl AsRef<str>>) -> io::Result<Vec<u8>> {
    let mut list = zstd::Encoder::new(Vec::new(), 0)?;
    for path in paths {
        list.write_all(path.as_ref().as_bytes())?;
        list.write_all(b"\0")?;
    }
    list.finish()
}

/// Returns the paths in `list`, one at a time.
///
/// # Errors
/// The decompressor has no memory. A damaged list ends with an error in place of a path.
pub fn decode_list(list: Vec<u8>) -> io::Result<impl Iterator<Item = io::Result<String>> + Send> {
    let paths = BufReader::new(zstd::Decoder::new(Cursor::new(list))?).split(0);
    Ok(paths.map(|path| String::from_utf8(path?).map_err(io::Error::other)))
}

/// Stores `list` on [`COPIES`] nodes, or on all that take it if those are fewer.
///
/// # Errors
/// No node took it.
pub(crate) async fn share(cluster: &ClusterService, list: &[u8]) -> Result<ListId, ClientError> {
    let (id, snapshot) = (ListId::of(list), cluster.snapshot());
    let mut nodes: Vec<NodeId> = snapshot.view().serving().map(|member| member.id).collect();
    // Each list has an order of its own, which is the same whenever it is stored again.
    nodes.sort_by_cached_key(|node| ListId::of(format!("{id}{node}").as_bytes()));
    let mut copies = 0;
    let mut failure = ClientError::NoNodes {
        path: "a list of paths".to_owned(),
    };
    for peer in nodes.into_iter().filter_map(|node| snapshot.peer(node)) {
        let Some(peers) = cluster.peers.as_ref().filter(|_| copies < COPIES) else {
            break;
        };
        match send(&peers.client, &peer, id, list).await {
            Ok(()) => copies += 1,
            Err(error) => failure = error.into(),
        }
    }
    if copies == 0 { Err(failure) } else { Ok(id) }
}

/// Sends a list to one node, piece by piece.
async fn send(
    client: &BlockClient,
    peer: &PeerAddr,
    id: ListId,
    list: &[u8],
) -> Result<(), NetError> {
    let mut offset = 0;
    for piece in list.chunks(MAX_CALL_BYTES) {
        let end = offset + piece.len() as u64;
        let call = CacheCall::PutList {
            id,
            offset,
            data: piece.to_vec(),
            last: end == list.len() as u64,
        };
        let has_all: bool = client.manage(peer, call, PATIENCE).await?;
        if has_all {
            break;
        }
        offset = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_keeps_any_path() {
        let paths = ["/a b", "/line\nbreak", "/é"];
        let decoded = decode_list(encode_list(paths).unwrap()).unwrap();
        assert_eq!(decoded.collect::<io::Result<Vec<_>>>().unwrap(), paths);
    }
}
