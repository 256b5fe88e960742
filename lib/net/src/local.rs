//! Code that both ends of a node's Unix socket share: the id of the host, proofs of the secret, limits on descriptors,
//! and messages with descriptors. `millpond_proto::wire::local` defines the messages.

mod transfer;
mod unread;

use std::sync::OnceLock;

use rustix::process::{Resource, getrlimit};

pub(crate) use transfer::{receive_all, send};
pub(crate) use unread::unread_bytes;

/// Returns an id that two processes share if one can reach the other's abstract sockets; `None` if the system does not
/// tell.
pub(crate) fn host_id() -> Option<[u8; 16]> {
    static HOST: OnceLock<Option<[u8; 16]>> = OnceLock::new();
    *HOST.get_or_init(|| {
        // Abstract sockets belong to a network namespace of the running kernel. Addresses would not do: containers on
        // one host may have different ones.
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let network = std::fs::read_link("/proc/self/ns/net").ok()?;
        let mut hasher = blake3::Hasher::new_derive_key("millpond host v1");
        hasher.update(boot.trim().as_bytes());
        hasher.update(network.as_os_str().as_encoded_bytes());
        let mut host = [0; 16];
        host.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Some(host)
    })
}

/// Descriptors of one kind take at most this fraction (1/8) of the files that the process may have open.
const FILE_LIMIT_DIVISOR: u64 = 8;

/// Returns the number of descriptors that one part of the process may keep open: `most`, or fewer if the system's limit
/// for the process is low.
pub(crate) fn descriptor_limit(most: usize) -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files / FILE_LIMIT_DIVISOR).map_or(most, |share| share.min(most))
}

/// The two ends of a connection, which give different proofs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SocketEnd {
    Node,
    Client,
}

/// The secret of one client, known to the client and the node.
#[derive(Clone)]
pub(crate) struct SocketSecret(pub(crate) [u8; 32]);

impl SocketSecret {
    /// Derives the secret of `client` from `master`, a key that only the node knows.
    pub(crate) fn derive(master: &[u8; 32], client: &[u8; 16]) -> Self {
        Self(*blake3::keyed_hash(master, client).as_bytes())
    }

    /// Returns the proof that `end` knows the secret. It holds for one connection, because it includes the random
    /// numbers of both ends.
    pub(crate) fn proof(&self, end: SocketEnd, client: &[u8; 32], node: &[u8; 32]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        // Different proofs for the two ends: nobody can answer a challenge by sending it back to the one who posed it.
        hasher.update(match end {
            SocketEnd::Node => b"node",
            SocketEnd::Client => b"clnt",
        });
        hasher.update(client);
        hasher.update(node);
        hasher.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_depends_on_the_end_the_secret_and_both_nonces() {
        let secret = SocketSecret::derive(&[1; 32], &[2; 16]);
        let proof = |end, a: u8, b: u8| secret.proof(end, &[a; 32], &[b; 32]);
        let node = proof(SocketEnd::Node, 3, 4);
        assert_eq!(node, proof(SocketEnd::Node, 3, 4));
        for other in [
            proof(SocketEnd::Client, 3, 4),
            proof(SocketEnd::Node, 4, 3),
            proof(SocketEnd::Node, 3, 5),
            SocketSecret::derive(&[1; 32], &[3; 16]).proof(SocketEnd::Node, &[3; 32], &[4; 32]),
            SocketSecret::derive(&[2; 32], &[2; 16]).proof(SocketEnd::Node, &[3; 32], &[4; 32]),
        ] {
            assert_ne!(node, other);
        }
    }

    #[test]
    fn the_id_of_the_host_does_not_change() {
        assert_eq!(host_id(), host_id());
    }
}
