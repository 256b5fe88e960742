//! The node's data directory. It keeps the node's identity across restarts.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use millpond_disk::LockableFile;
use millpond_net::NetError;
use millpond_store::is_full;
use serde::{Deserialize, Serialize};

use millpond_net::tls::TlsIdentity;
use millpond_proto::{ClusterId, NodeId};

use crate::error::NodeError;

/// A data directory that this process has locked. Dropping it unlocks the directory.
#[derive(Debug)]
pub(crate) struct NodeDataDir {
    path: PathBuf,
    _lock: LockableFile,
    id: [u8; 16],
    member: Option<Membership>,
}

/// A node's place in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Membership {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
}

/// The content of `node.json`.
#[derive(Debug, Serialize, Deserialize)]
struct NodeFile {
    /// Random id of the directory. With it a repeated first join gets the same node number.
    data_dir_id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<NodeId>,
}

impl NodeDataDir {
    /// Opens and locks the directory at `path`. Creates it if it does not exist.
    ///
    /// # Errors
    /// [`NodeError::Unusable`] if another process has locked it or `node.json` is malformed,
    /// [`NodeError::Io`] if it cannot be read or written.
    pub(crate) fn open(path: &Path) -> Result<Self, NodeError> {
        let failed = |doing| NodeError::io(path, doing);
        fs::create_dir_all(path).map_err(failed("create the data directory"))?;
        let lock = lock(path)?;
        let file = path.join(NODE_FILE);
        let node = match fs::read_to_string(&file) {
            Ok(text) => parse_node_file(&text).map_err(|why| {
                let file = file.display();
                NodeError::Unusable(format!(
                    "{file} is damaged: {why}; move it away to start as a new node"
                ))
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let id = rand::random();
                write_node_file(path, id, None)?;
                (id, None)
            }
            Err(error) => return Err(failed("read the data directory")(error)),
        };
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
            id: node.0,
            member: node.1,
        })
    }

    /// Returns the path of the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the random id that the directory got when it was created.
    pub(crate) const fn id(&self) -> [u8; 16] {
        self.id
    }

    /// Returns the node that the directory belongs to, or `None` before the first join.
    pub(crate) fn member(&self) -> Option<Membership> {
        self.member
    }

    /// Returns the key and certificate of the last join, or `None` before the first.
    ///
    /// # Errors
    /// Fails when the file cannot be read or is damaged.
    pub(crate) fn identity(&self) -> Result<Option<TlsIdentity>, NodeError> {
        Ok(TlsIdentity::load(&self.path)?)
    }

    /// Returns the path at which the last cluster view is kept.
    pub(crate) fn view_file(&self) -> PathBuf {
        self.path.join("view.json")
    }

    /// Stores the identity that a join granted.
    ///
    /// # Errors
    /// [`NodeError::Unusable`] if the directory belongs to another cluster. [`NodeError::Io`] if it cannot be
    /// written.
    pub(crate) fn save_join(
        &mut self,
        member: Membership,
        identity: &TlsIdentity,
    ) -> Result<(), NodeError> {
        if let Some(own) = self.member
            && own.cluster != member.cluster
        {
            return Err(NodeError::Unusable(format!(
                "data directory {} belongs to cluster {}, but the coordinator is of cluster {}; \
                 give another --data-dir, or --join the right coordinator",
                self.path.display(),
                own.cluster,
                member.cluster
            )));
        }
        match identity.save(&self.path) {
            Err(NetError::File { source, .. })
                if is_full(&source) && self.member == Some(member) =>
            {
                tracing::warn!(dir = %self.path.display(), "the disk is full: the next start uses the previous certificate");
            }
            saved => saved?,
        }
        if self.member != Some(member) {
            write_node_file(&self.path, self.id, Some(member))?;
            self.member = Some(member);
        }
        Ok(())
    }
}

const NODE_FILE: &str = "node.json";
const LOCK_FILE: &str = "lock";

/// Locks the directory with `flock` and writes this process's id into the lock file. The lock lasts while the returned
/// file is open.
fn lock(dir: &Path) -> Result<LockableFile, NodeError> {
    let failed = NodeError::io(dir, "lock the data directory");
    let mut file = LockableFile::open(&dir.join(LOCK_FILE), 0o666).map_err(&failed)?;
    // The kernel releases this lock when the process ends in any way. A lock file that only has to exist would stay
    // after a crash.
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let pid = file.read_pid().map(|pid| format!(" (pid {pid})"));
            return Err(NodeError::Unusable(format!(
                "data directory {} is in use by another cache-node{}; stop it, or give this one a \
                 directory of its own with --data-dir",
                dir.display(),
                pid.unwrap_or_default()
            )));
        }
        Err(TryLockError::Error(error)) => return Err(failed(error)),
    }
    match file.write_pid() {
        Err(error) if !is_full(&error) => Err(failed(error)),
        _ => Ok(file),
    }
}

/// Parses `node.json`. Returns the directory's id, and the node's place in its cluster if it has joined.
fn parse_node_file(text: &str) -> Result<([u8; 16], Option<Membership>), String> {
    let file: NodeFile = serde_json::from_str(text).map_err(|e| e.to_string())?;
    let member = match (file.cluster, file.node) {
        (Some(cluster), Some(node)) => Some(Membership {
            cluster: cluster.parse().map_err(|e| format!("cluster: {e}"))?,
            node,
        }),
        (None, None) => None,
        _ => return Err("cluster and node must be there both or not at all".to_owned()),
    };
    let mut id = [0; 16];
    hex::decode_to_slice(&file.data_dir_id, &mut id).map_err(|e| format!("data_dir_id: {e}"))?;
    Ok((id, member))
}

/// Replaces `node.json` by one with this id and membership.
fn write_node_file(dir: &Path, id: [u8; 16], member: Option<Membership>) -> Result<(), NodeError> {
    let file = NodeFile {
        data_dir_id: hex::encode(id),
        cluster: member.map(|m| m.cluster.to_string()),
        node: member.map(|m| m.node),
    };
    let path = dir.join(NODE_FILE);
    let write = || {
        millpond_disk::replace_private(&path, |out| Ok(serde_json::to_writer_pretty(out, &file)?))?;
        // The rename is a change of the directory, which has to be synced for itself.
        File::open(dir)?.sync_all()
    };
    write().map_err(NodeError::io(&path, "write the data directory"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> TlsIdentity {
        TlsIdentity::new("ca\n".into(), "cert\n".into(), "key\n".into())
    }

    fn member(cluster: u8) -> Membership {
        Membership {
            cluster: ClusterId([cluster; 16]),
            node: NodeId(4),
        }
    }

    #[test]
    fn the_id_and_the_membership_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = NodeDataDir::open(dir.path()).unwrap();
        assert_eq!(first.member(), None);
        let id = first.id();
        first.save_join(member(1), &identity()).unwrap();
        drop(first);
        let second = NodeDataDir::open(dir.path()).unwrap();
        assert_eq!(second.id(), id);
        assert_eq!(second.member(), Some(member(1)));
    }

    #[test]
    fn two_nodes_cannot_share_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let _first = NodeDataDir::open(dir.path()).unwrap();
        let error = NodeDataDir::open(dir.path()).unwrap_err();
        let text = error.to_string();
        assert!(matches!(error, NodeError::Unusable(_)), "{text}");
        assert!(
            text.contains(&format!("pid {}", std::process::id())),
            "{text}"
        );
        assert!(text.contains("in use by another cache-node"), "{text}");
    }

    #[test]
    fn a_directory_of_another_cluster_is_refused_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut data = NodeDataDir::open(dir.path()).unwrap();
        data.save_join(member(1), &identity()).unwrap();
        let error = data.save_join(member(2), &identity()).unwrap_err();
        assert!(error.to_string().contains("belongs to cluster"), "{error}");
        assert_eq!(data.member(), Some(member(1)));
    }

    #[test]
    fn an_error_names_the_damaged_file() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(NODE_FILE), "{\"data_dir_id\":").unwrap();
        let error = NodeDataDir::open(dir.path()).unwrap_err().to_string();
        assert!(error.contains(NODE_FILE), "{error}");
    }
}
