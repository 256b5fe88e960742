//! Long lists of paths. Coordinators keep nothing for each file, so cache nodes keep the lists of jobs.
//!
//! A list is one zstd frame of paths that each end with NUL, the only byte that no path contains.

use std::io::{self, BufRead as _, BufReader, Read, Seek, Write};
use std::time::Duration;

use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_proto::NodeId;
use millpond_proto::job::ListId;
use millpond_proto::wire::manage::{MAX_CALL_BYTES, PutList};

use crate::cluster::ClusterService;
use crate::error::ClientError;

/// Number of nodes that get a list.
const COPIES: usize = 3;
/// Longest wait for a node to store one piece.
const PATIENCE: Duration = Duration::from_secs(10);
/// Most bytes of a path in a list, with its end. The namespace allows 4,096.
const MAX_PATH_BYTES: u64 = 64 << 10;
/// The binary logarithm of the most memory that a list may ask its reader for. Ours ask for 2 MiB.
const MAX_WINDOW_LOG: u32 = 23;

/// Writes a list, one path at a time.
pub struct ListWriter<W: Write>(zstd::Encoder<'static, W>);

impl<W: Write> ListWriter<W> {
    /// Begins a list in `out`.
    ///
    /// # Errors
    /// The compressor has no memory.
    pub fn new(out: W) -> io::Result<Self> {
        zstd::Encoder::new(out, 0).map(Self)
    }

    /// Appends `path`.
    ///
    /// # Errors
    /// The output fails.
    pub fn add(&mut self, path: &str) -> io::Result<()> {
        self.0.write_all(path.as_bytes())?;
        self.0.write_all(b"\0")
    }

    /// Ends the list, and returns its output.
    ///
    /// # Errors
    /// The output fails.
    pub fn finish(self) -> io::Result<W> {
        self.0.finish()
    }
}

impl<W: Write> std::fmt::Debug for ListWriter<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ListWriter").finish_non_exhaustive()
    }
}

/// Returns the list of `paths`.
///
/// # Errors
/// The compressor has no memory.
pub fn encode_list(paths: impl IntoIterator<Item = impl AsRef<str>>) -> io::Result<Vec<u8>> {
    let mut list = ListWriter::new(Vec::new())?;
    for path in paths {
        list.add(path.as_ref())?;
    }
    list.finish()
}

/// Returns the paths in `list`, one at a time.
///
/// # Errors
/// The decompressor has no memory. A damaged list ends with an error in place of a path.
pub fn read_list(
    list: impl Read + Send,
) -> io::Result<impl Iterator<Item = io::Result<String>> + Send> {
    let mut decoder = zstd::Decoder::new(list)?;
    decoder.window_log_max(MAX_WINDOW_LOG)?;
    let mut paths = BufReader::new(decoder);
    let mut next = move || {
        let mut path = Vec::new();
        let len = (&mut paths).take(MAX_PATH_BYTES).read_until(0, &mut path)?;
        if path.pop_if(|last| *last == 0).is_none() && len as u64 == MAX_PATH_BYTES {
            return Err(io::Error::other("one of its paths has over 64 KiB"));
        }
        let path = String::from_utf8(path).map_err(io::Error::other)?;
        Ok((len > 0).then_some(path))
    };
    Ok(std::iter::from_fn(move || next().transpose()))
}

/// Stores `list`, whose name is `id`, on [`COPIES`] nodes, or on all that take it if those are fewer.
///
/// # Errors
/// No node took it.
pub(crate) async fn share(
    cluster: &ClusterService,
    id: ListId,
    mut list: impl Read + Seek,
) -> Result<ListId, ClientError> {
    let snapshot = cluster.snapshot();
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
        match send(&peers.client, &peer, id, &mut list).await {
            Ok(()) => copies += 1,
            Err(error) => failure = error,
        }
    }
    if copies == 0 { Err(failure) } else { Ok(id) }
}

/// Sends a list to one node, piece by piece.
async fn send(
    client: &BlockClient,
    peer: &PeerAddr,
    id: ListId,
    list: &mut (impl Read + Seek),
) -> Result<(), ClientError> {
    let unreadable = |_| ClientError::BadPath {
        path: format!("the list {id}"),
        why: "its file cannot be read",
    };
    list.rewind().map_err(unreadable)?;
    let mut offset = 0;
    loop {
        let mut data = Vec::new();
        let mut piece = list.take(MAX_CALL_BYTES as u64);
        let len = piece.read_to_end(&mut data).map_err(unreadable)?;
        let last = len < MAX_CALL_BYTES;
        let call = PutList {
            id,
            offset,
            data,
            last,
        };
        let has_all = client.call(peer, call, PATIENCE).await?;
        if has_all || last {
            return Ok(());
        }
        offset += len as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_list_with_an_endless_path_takes_no_memory() {
        let list = encode_list(["/a", &"x".repeat(10 << 20)]).unwrap();
        let mut paths = read_list(&*list).unwrap();
        assert_eq!(paths.next().unwrap().unwrap(), "/a");
        paths.next().unwrap().unwrap_err();
    }

    #[test]
    fn a_list_keeps_any_path() {
        let paths = ["/a b", "/line\nbreak", "/é"];
        let list = encode_list(paths).unwrap();
        let decoded = read_list(&*list).unwrap();
        assert_eq!(decoded.collect::<io::Result<Vec<_>>>().unwrap(), paths);
    }
}
