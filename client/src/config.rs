//! Settings of a client.

use std::path::PathBuf;
use std::time::Duration;

use millpond_net::block_client::Transport;
use millpond_net::tcp::Encryption;
use millpond_proto::sizing::Limits;
use millpond_proto::usage::MAX_CLIENT_NAME;
use millpond_proto::{BlockSize, MetadataMode};

use crate::error::ClientError;

/// Settings of a [`FileSystem`](crate::FileSystem).
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Coordinators as `host:port`; empty for a standalone client.
    pub coordinators: Vec<String>,
    /// File with a token for the client's first certificate. Needed if the coordinators are on other hosts.
    pub token_file: Option<PathBuf>,
    /// Directory for the client's certificate and the last cluster view. Created if missing;
    /// not used by a standalone client.
    pub state_dir: PathBuf,
    /// Bytes of memory for data: the local memory tier together with all data in flight.
    /// At least [`ClientConfig::MIN_MEMORY`]. Above 1 GiB, more requests and parts are in flight.
    pub memory: u64,
    /// Directory and capacity in bytes of the local disk tier; none by default.
    pub disk: Option<(PathBuf, u64)>,
    /// Caching of attributes and listings on mounts without a mode of their own.
    pub metadata_mode: MetadataMode,
    /// Time for which attributes and listings are cached in mode `ttl`, on mounts that do not set it themselves.
    /// Absence is cached for half of it.
    pub metadata_ttl: Duration,
    /// Bytes of memory for attributes and listings, beside `memory`. At least 1 MiB. Half of it or more is for pages of
    /// listings, in which a name takes about 50 bytes.
    pub metadata_memory: u64,
    /// True if this client gets no credentials of stores. The cache nodes then make its calls. If `false`, the mounts
    /// or the client's token decide.
    pub nodes_only: bool,
    /// Time for which a cache node that owes an answer may send nothing, not even an acknowledgement, before it counts
    /// as dead.
    pub silence: Duration,
    /// Longest duration of one read or metadata call.
    pub deadline: Duration,
    /// Most bytes that are read ahead of one reader. The actual amount depends on the speed and latency of the source,
    /// and on the memory that all readers share.
    pub readahead: u64,
    /// Block size of a standalone client. A cluster has its own.
    pub block_size: BlockSize,
    /// True if blocks of cache nodes on this host are read through their Unix sockets, if those admit this user.
    pub local_socket: bool,
    /// Transport to cache nodes on other hosts.
    pub transport: Transport,
    /// [`Encryption::Off`] to read blocks without encryption from the nodes that permit it. Not with [`Transport::Quic`].
    pub encryption: Encryption,
    /// Failure domain of this client; empty for none. If one of a block's owners is in it, that one is asked first.
    pub zone: String,
    /// Name under which the coordinators count this client's usage, such as `job=train`; empty for the host name.
    pub label: String,
    /// True if all changes are refused, before a store is asked.
    pub read_only: bool,
    /// Directory for written bytes that are not in a store yet. If this client dies, the next one with the same
    /// directory [finishes](crate::ChangeService::finish_writes) its files. With `None` the bytes are in unnamed files in
    /// the system's directory for temporary files, and are lost then.
    pub staging_dir: Option<PathBuf>,
    /// Most bytes of all files in the staging directory.
    pub staging_size: u64,
    /// Percentage of its disk that the staging directory leaves free once it holds 256 MiB.
    pub staging_reserve: u8,
    /// True if closing a file fails with `Stale` if its store has got another version since it was opened for writing.
    /// If `false`, a whole save replaces that version, and appends and different ranges are merged with it.
    pub if_match: bool,
    /// Time between two uploads of a [log](crate::Writer::make_log) that is open and changes; longer for long logs.
    /// With zero it is not sent regularly.
    pub log_interval: Duration,
    /// Most files and directories in a directory that is renamed, where the store has to copy each of them. Larger
    /// directories are refused.
    pub rename_limit: u64,
    /// Directory for notes of such renames, by which the next client finishes an interrupted one. With `None` no notes
    /// are made.
    pub rename_journal: Option<PathBuf>,
}

impl ClientConfig {
    /// The least memory that a client can work with: 8 MiB.
    pub const MIN_MEMORY: u64 = 8 << 20;

    /// Returns the default settings with `memory` bytes for data, and the read-ahead that suits them.
    pub fn for_memory(memory: u64) -> Self {
        Self {
            memory,
            readahead: Limits::for_memory(memory).readahead,
            ..Self::default()
        }
    }

    /// Checks the limits that the types do not express.
    ///
    /// # Errors
    /// [`ClientError::Config`] that names the setting.
    pub fn validate(&self) -> Result<(), ClientError> {
        let wrong = |setting, why| Err(ClientError::Config { setting, why });
        if self.memory < Self::MIN_MEMORY {
            return wrong("memory", "it must be at least 8MiB".to_owned());
        }
        if self.metadata_memory < 1 << 20 {
            return wrong("metadata-memory", "it must be at least 1MiB".to_owned());
        }
        if self.label.len() > MAX_CLIENT_NAME || self.label.contains(char::is_control) {
            let why = format!(
                "all labels together may have {MAX_CLIENT_NAME} bytes, and no control character"
            );
            return wrong("label", why);
        }
        if self.deadline < Duration::from_millis(100) {
            return wrong("deadline", "it must be at least 100ms".to_owned());
        }
        if self.encryption == Encryption::Off && self.transport == Transport::Quic {
            let why = "off needs TCP, because QUIC always encrypts; use --transport tcp or auto";
            return wrong("encryption", why.to_owned());
        }
        if let Some((dir, capacity)) = &self.disk
            && *capacity < 4 * self.block_size.bytes()
        {
            let least = 4 * self.block_size.bytes();
            return wrong(
                "cache-size",
                format!(
                    "the disk tier in {} needs at least {least} bytes",
                    dir.display()
                ),
            );
        }
        Ok(())
    }
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            coordinators: Vec::new(),
            token_file: None,
            state_dir: PathBuf::new(),
            memory: 256 << 20,
            disk: None,
            metadata_mode: MetadataMode::Ttl,
            metadata_ttl: Duration::from_secs(1),
            metadata_memory: 32 << 20,
            nodes_only: false,
            silence: Duration::from_millis(500),
            deadline: Duration::from_secs(30),
            readahead: Limits::SMALL.readahead,
            block_size: BlockSize::DEFAULT,
            local_socket: true,
            transport: Transport::Auto,
            encryption: Encryption::On,
            zone: String::new(),
            label: String::new(),
            read_only: false,
            staging_dir: None,
            staging_size: 16 << 30,
            staging_reserve: 0,
            if_match: false,
            log_interval: Duration::from_secs(30),
            rename_limit: 100_000,
            rename_journal: None,
        }
    }
}
