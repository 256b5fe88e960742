//! The commands that change the cluster's state, as they are written to the replicated log.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::LazyLock;

use millpond_proto::credentials::is_secret_option;
use millpond_proto::{BlockSize, ClusterId, LockCall, MountPath, NodeId};
use serde::{Deserialize, Deserializer, Serialize};

use super::audit::CommandOrigin;
use super::backup::Backup;
use super::jobs::{JobOp, ORDER_FORMAT, OrderOp};
use super::write_back::LogChange;

/// Latest format of commands and snapshots that this release reads and writes.
const FORMAT: u32 = 10;

/// Latest format of 0.9.0, which every coordinator of a group reads.
pub(crate) const COMMON_FORMAT: u32 = 9;

/// First format in which the removal of a mount ends its pins.
pub(crate) const UNPINNING_FORMAT: u32 = 10;

/// First format with the logs of write-back mounts.
pub(crate) const WRITE_BACK_FORMAT: u32 = 5;

/// Environment variable that makes a debug build behave like the next release: its format is one higher, and
/// `UpdateMount` needs that format. A test upgrades a running group with it (`cli/tests/cli/cluster/upgrade.rs`). Release
/// builds ignore it.
const NEXT_RELEASE: &str = "MILLPOND_TEST_NEXT_RELEASE";

/// Returns the latest format of commands and snapshots that this process reads and writes.
pub(crate) fn latest_format() -> u32 {
    FORMAT + u32::from(simulates_next_release())
}

/// Reports whether this process behaves like the next release, for the upgrade test.
fn simulates_next_release() -> bool {
    static IS_SET: LazyLock<bool> = LazyLock::new(|| std::env::var_os(NEXT_RELEASE).is_some());
    cfg!(debug_assertions) && *IS_SET
}

/// One command in the replicated log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterCommand {
    /// The format that a coordinator must know to read the command. Reading a command with a format above
    /// [`latest_format`] fails.
    #[serde(rename = "v", deserialize_with = "known_format")]
    format: u32,
    /// The change to make.
    pub op: ClusterOp,
    /// A change that is made in place of `op`. Stored commands of format 9 have this form.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) order: Option<Box<OrderOp>>,
    /// The author. `None` keeps the command out of the audit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<CommandOrigin>,
}

/// Shows nothing of the change, which may hold credentials. The consensus needs this for its log lines.
impl fmt::Display for ClusterCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of format {}", self.format)
    }
}

impl ClusterCommand {
    /// Wraps `op` with the earliest format that has it, so that earlier releases can read as many commands as possible.
    pub(crate) fn new(op: ClusterOp) -> Self {
        Self {
            format: op.first_format(),
            op,
            order: None,
            origin: None,
        }
    }

    /// Returns the format that a coordinator must know to read the command.
    pub(crate) const fn format(&self) -> u32 {
        self.format
    }

    /// Adds the author, which puts the command into the audit.
    #[must_use]
    pub(crate) fn with_origin(mut self, origin: CommandOrigin) -> Self {
        self.origin = Some(origin);
        self
    }
}

impl From<ClusterOp> for ClusterCommand {
    fn from(op: ClusterOp) -> Self {
        Self::new(op)
    }
}

impl From<OrderOp> for ClusterCommand {
    fn from(op: OrderOp) -> Self {
        Self {
            format: ORDER_FORMAT,
            order: Some(Box::new(op)),
            ..Self::new(ClusterOp::AuditOnly)
        }
    }
}

/// Reads a format number. Numbers of later releases are an error.
pub(super) fn known_format<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    let format = u32::deserialize(from)?;
    let latest = latest_format();
    if (1..=latest).contains(&format) {
        return Ok(format);
    }
    Err(serde::de::Error::custom(format_args!(
        "format {format} was written by a later release (this one reads up to {latest}): \
         upgrade this coordinator"
    )))
}

/// A change of the cluster's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ClusterOp {
    /// Gives the cluster its id and its block size. Only the first one has an effect.
    Bootstrap {
        /// A random id, drawn by the proposer.
        cluster: ClusterId,
        /// The size of every block. It can never change.
        block_size: BlockSize,
    },
    /// Begins a new [history](millpond_proto::ClusterView::history), after changes were lost. Its views are later than all
    /// lost ones, and its mounts get other numbers.
    NewHistory {
        /// The present time, in milliseconds since 1970.
        now_ms: u64,
    },
    /// Makes the next mount's number one that no lost change can have given out.
    SkipMountNumbers {
        /// The present time, in milliseconds since 1970.
        now_ms: u64,
    },
    /// Records the certificate of the cluster's authority, without its key. Only the first one has an effect. Releases
    /// that kept the key in a file wrote it.
    Authority {
        /// The certificate as PEM.
        ca_pem: String,
    },
    /// Records the certificate and the key of the cluster's authority. Only the first one has an effect. If the
    /// certificate is recorded already, the key must belong to it.
    AuthorityKey {
        /// The certificate as PEM.
        ca_pem: String,
        /// The key as PEM.
        key_pem: SecretText,
    },
    /// Replaces the cluster's certificate authority. Certificates that the old one signed, and all tokens, become
    /// invalid.
    ReplaceAuthority {
        /// The new certificate as PEM.
        ca_pem: String,
        /// The new key as PEM.
        key_pem: SecretText,
    },
    /// Records the secret from which the keys of the nodes' disks are derived. Only the first one has an effect.
    DiskSecret(SecretText),
    /// Adds a cache node, or records that a known one is back.
    Join(NodeJoin),
    /// Makes a joined node the owner of blocks, because its first heartbeat showed that it serves.
    Activate {
        /// The node.
        node: NodeId,
        /// The process that sent the heartbeat.
        incarnation: u64,
    },
    /// Marks a node as left.
    Leave {
        /// The node.
        node: NodeId,
        /// The process that leaves.
        incarnation: u64,
    },
    /// Takes the ownership of blocks from a node that is about to leave. The node then hands its blocks over.
    Retire {
        /// The node.
        node: NodeId,
        /// The process that will leave. A later process of the node is not affected.
        incarnation: u64,
    },
    /// Marks a node as dead after it has been silent for too long.
    MarkDead {
        /// The node.
        node: NodeId,
        /// The silent process. A later process of the node is not affected.
        incarnation: u64,
    },
    /// Changes the settings that an operator makes for a node.
    ChangeNode {
        /// The node.
        node: NodeId,
        /// The new setting.
        change: OperatorChange,
    },
    /// Makes several changes in order, with one new version of the view and at most one new epoch. Refused ones are
    /// skipped.
    // The name in existing logs.
    #[serde(rename = "together")]
    Batch(Vec<Self>),
    /// Changes nothing in this state. It adds a change of the group of coordinators to the audit.
    // The name in existing logs.
    #[serde(rename = "note")]
    AuditOnly,
    /// Adds a token.
    CreateToken(NewToken),
    /// Records that a process has used a token.
    UseToken {
        /// The token's id.
        id: String,
        /// The SHA-256 of the secret that the process showed, in hexadecimal.
        secret_sha256: String,
        /// The role that the process asks for.
        role: TokenRole,
        /// An id of the process. With the same id it may use the token again, for example after a lost answer.
        by: String,
        /// The time at the proposer, in Unix milliseconds.
        now_ms: u64,
    },
    /// Revokes the certificates of one holder, and the token that admitted it.
    RevokeCertificates {
        /// The name in the certificates.
        name: String,
        /// The Unix time in seconds before which a certificate must have been signed to be revoked.
        before: u64,
    },
    /// Removes a token.
    RevokeToken {
        /// The token's id.
        id: String,
    },
    /// Opens the lock session of a client.
    OpenLocks {
        /// A random id, drawn by the client.
        session: u64,
        /// The client's name in lists of locks.
        client: String,
        /// The length of the client's lease, in milliseconds.
        lease_ms: u64,
    },
    /// Takes and releases file locks for a client.
    ChangeLocks {
        /// The client's lock session.
        session: u64,
        /// The number of this request: one more than that of the last request, or the same for a retry.
        number: u64,
        /// The calls, in the order in which they are carried out.
        calls: Vec<LockCall>,
    },
    /// Closes a client's lock session and releases its locks. The client ended, or its lease expired.
    CloseLocks {
        /// The session.
        session: u64,
    },
    /// Changes the cache jobs.
    Job(JobOp),
    /// Adds a mount.
    AddMount(NewMount),
    /// Changes the options of a mount.
    UpdateMount(MountChange),
    /// Removes a mount.
    RemoveMount {
        /// The path of the mount.
        path: MountPath,
    },
    /// Removes a mount, ends its pins, and cancels the jobs that load or pin in it.
    RemoveMountAndPins {
        /// The path of the mount.
        path: MountPath,
        /// The time at the proposer, in Unix milliseconds.
        now_ms: u64,
    },
    /// Returns the cluster to the state of a backup.
    Restore {
        /// The backup.
        backup: Box<Backup>,
        /// The time at the proposer, in Unix milliseconds.
        now_ms: u64,
    },
    /// Changes the logs of write-back mounts. Each change is made or refused by itself.
    WriteBack {
        /// The changes, in their order.
        changes: Vec<LogChange>,
        /// The time at the proposer, in Unix milliseconds.
        now_ms: u64,
    },
}

impl ClusterOp {
    /// Returns the first format that has this command as it is. A release that adds a command, or a value to one,
    /// returns a new number for it here.
    fn first_format(&self) -> u32 {
        match self {
            Self::Batch(all) => all.iter().map(Self::first_format).max().unwrap_or(1),
            // The upgrade test takes this command for one that the next release adds.
            Self::UpdateMount(_) if simulates_next_release() => FORMAT + 1,
            Self::RemoveMountAndPins { .. } => UNPINNING_FORMAT,
            Self::Restore { backup, .. } if backup.has_pinned_loads() => ORDER_FORMAT,
            Self::Restore { .. } => 5,
            Self::WriteBack { changes, .. } => {
                let formats = changes.iter().map(LogChange::first_format);
                formats.max().unwrap_or(WRITE_BACK_FORMAT)
            }
            Self::NewHistory { .. } | Self::SkipMountNumbers { .. } => 4,
            Self::Job(_) => 3,
            Self::DiskSecret(_) => 2,
            Self::CreateToken(token) if token.role == TokenRole::S3 => 2,
            _ => 1,
        }
    }

    /// Reports whether the command concerns only file locks or write-back logs.
    pub(super) const fn is_for_files(&self) -> bool {
        matches!(
            self,
            Self::OpenLocks { .. }
                | Self::ChangeLocks { .. }
                | Self::CloseLocks { .. }
                | Self::WriteBack { .. }
        )
    }
}

/// A setting that an operator makes for a node. It holds until an operator changes it, also when the node restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OperatorChange {
    /// The node owns no blocks, and serves those that it holds.
    Cordon,
    /// As `Cordon`; the node also hands over the blocks that it holds, and leaves.
    Drain,
    /// The node owns blocks again.
    Uncordon,
    /// The node's share of blocks. `None` restores the weight that the node requests.
    // The name in existing logs.
    #[serde(rename = "weigh")]
    SetWeight(Option<u32>),
    /// The node is removed from the list of members. It must be dead or have left.
    Remove,
}

impl fmt::Display for OperatorChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cordon => f.write_str("cordoned"),
            Self::Drain => f.write_str("is to drain"),
            Self::Uncordon => f.write_str("uncordoned"),
            Self::SetWeight(Some(weight)) => write!(f, "weighs {weight}"),
            Self::SetWeight(None) => f.write_str("has its own weight"),
            Self::Remove => f.write_str("removed"),
        }
    }
}

/// A token to be added. Except for an access key, it has only the hash of its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewToken {
    /// The token's id, drawn by the proposer.
    pub id: String,
    /// The SHA-256 of its secret, in hexadecimal.
    pub secret_sha256: String,
    /// The role that it gives to a process.
    pub role: TokenRole,
    /// The time at which it expires, in Unix milliseconds.
    pub expires_ms: u64,
    /// Largest number of processes that may use it. `None` means any number.
    #[serde(default)]
    pub uses: Option<u32>,
    /// The time at the proposer, in Unix milliseconds. Tokens that expired before it are removed.
    pub now_ms: u64,
    /// Paths of the mounts that its clients may use. Empty means all mounts.
    #[serde(default)]
    pub mounts: Vec<MountPath>,
    /// `true`: its clients get no credentials of stores, and reach the stores through cache nodes.
    #[serde(default)]
    pub nodes_only: bool,
    /// The secret and the limit of a token for the role `s3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_key: Option<AccessKeyRecord>,
}

/// The data that only tokens for the role `s3` have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AccessKeyRecord {
    /// The secret key.
    // A hash would not do: gateways need the secret itself to verify a signature.
    pub secret: SecretText,
    /// `true`: the key cannot change anything.
    pub read_only: bool,
}

millpond_proto::named_enum! {
    /// The role that a token gives to a process.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum TokenRole {
        /// A cache node.
        Node = "node",
        /// A client.
        Client = "client",
        /// An operator, who may change the cluster.
        Operator = "operator",
        /// A viewer, who sees everything except credentials, and changes nothing.
        Viewer = "viewer",
        /// A program that sends requests to gateways. Coordinators grant it nothing.
        S3 = "s3",
    }
}

impl fmt::Display for TokenRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl std::str::FromStr for TokenRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|role| role.name() == text)
            .ok_or_else(|| format!("{text:?} is not node, client, team, operator, viewer or s3"))
    }
}

/// A secret text. It is written to the sealed log; its `Debug` output is `***`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SecretText(pub String);

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// The data of a node that joins or comes back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeJoin {
    /// The identity in the node's data directory. `None` if the node never was in a cluster.
    #[serde(default)]
    pub identity: Option<JoinIdentity>,
    /// A random id of the data directory, in hexadecimal. It may be empty if there is an `identity`.
    #[serde(default)]
    pub data_dir: String,
    /// A number that grows with every start of the node's process.
    pub incarnation: u64,
    /// `host:port` at which the node answers block requests.
    pub addr: String,
    /// `http://host:port` of the node's metrics, or empty.
    #[serde(default)]
    pub admin: String,
    /// The node's failure domain, or empty.
    #[serde(default)]
    pub zone: String,
    /// The share of blocks that the node requests. 100 is normal.
    pub weight: u32,
    /// The bytes that the node can hold; 0 if it does not say.
    #[serde(default)]
    pub capacity: u64,
}

/// The cluster and the id that a node's data directory names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinIdentity {
    /// The cluster that gave the id.
    pub cluster: ClusterId,
    /// The node's id.
    pub node: NodeId,
}

/// A mount to be added. Its `Debug` output hides secret options.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewMount {
    /// The path in the namespace.
    pub path: MountPath,
    /// The URI of the store.
    pub ufs: String,
    /// The options of the store's driver.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
}

millpond_proto::debug_fields!(NewMount as it { path, ufs, options: RedactedOptions(&it.options) });

/// A change of a mount's options. Its `Debug` output hides secret options.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MountChange {
    /// The path of the mount.
    pub path: MountPath,
    /// The options to set.
    #[serde(default)]
    pub set: BTreeMap<String, String>,
    /// The options to remove. Each must be set.
    #[serde(default)]
    pub unset: BTreeSet<String>,
}

millpond_proto::debug_fields!(MountChange as it { path, set: RedactedOptions(&it.set), unset });

/// The options of a mount for `Debug` output, with `***` in place of secrets.
struct RedactedOptions<'a>(&'a BTreeMap<String, String>);

impl fmt::Debug for RedactedOptions<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.0.iter().map(|(key, value)| {
            let secret = is_secret_option(key);
            (key, if secret { "***" } else { value.as_str() })
        });
        f.debug_map().entries(shown).finish()
    }
}
