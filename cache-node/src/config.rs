//! The settings of a cache node. Flags override environment variables, which override the TOML file.

use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use millpond_net::address::all_addresses;
use millpond_net::block_client::Transport;
use millpond_net::block_server::ServerLimits;
use millpond_net::tcp::Encryption;
use millpond_process::config::{load, peek};
use millpond_process::limits::{default_memory, this_host};
use millpond_process::logging::{LogArgs, LogConfig};
use millpond_process::memory::SystemMemory;
use millpond_process::{Size, UsageError, admin_address, default_data_dir};
use millpond_proto::ring::MAX_WEIGHT;

use crate::memory::MIN_MEMORY;

/// Port of a coordinator whose address has none.
const COORDINATOR_PORT: u16 = 7000;

/// Upper bound of the default for `disk_capacity`.
pub(crate) const DEFAULT_DISK_CAPACITY: Size = Size::gib(20);

/// Default scrub rate per second. 20 GiB take 20 minutes, and any disk can read far more.
const DEFAULT_SCRUB_RATE: Size = Size::mib(16);

/// Smallest disk tier. A smaller value is most likely a mistake of unit.
const MIN_DISK: Size = Size::mib(64);

millpond_process::settings! {
    /// Flags of `cache-node`. Each overrides the key of the same name in the configuration file.
    pub struct NodeArgs;
    /// The settings as written in the configuration file. Each field is a key.
    pub struct NodeSettings;

    /// Coordinators of the cluster to join; the port defaults to 7000
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    join: Option<Vec<String>> => #[serde(deserialize_with = "list_or_text")] Vec<String> = Vec::new(),
    /// File with a node token, needed to join coordinators on other hosts
    ///
    /// Create the token with `millpond token create --role node`. The node needs it only the first
    /// time that it joins.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf> => Option<PathBuf> = None,
    /// TOML file with settings; flags override it
    ///
    /// --print-config shows the keys.
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    config: Option<PathBuf>,
    /// Directory for the node's identity and its copy of the cluster's state
    /// [default: depends on the user]
    ///
    /// The default is /var/lib/millpond/cache-node for root, else
    /// ~/.local/share/millpond/cache-node.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf> => PathBuf = default_data_dir("cache-node"),
    /// Address to serve blocks at; port 0 picks a free port [default: [::]:7100]
    ///
    /// The node answers QUIC over UDP, and TLS over TCP at the same port number. `[::]` includes IPv4. On a host
    /// without IPv6 the default is 0.0.0.0:7100.
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr> => SocketAddr = all_addresses(7100),
    /// Address at which clients and other nodes reach this node [default: derived from --listen]
    ///
    /// By default, this is the IP address from which the node reaches the coordinator, with the
    /// port of --listen.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String> => Option<String> = None,
    /// Address for metrics and health checks (HTTP), or none [default: 127.0.0.1:7101]
    ///
    /// Serves /metrics, /healthz and /readyz.
    #[arg(long, value_name = "HOST:PORT|none")]
    admin: Option<String> => String = "127.0.0.1:7101".to_owned(),
    /// Also run an S3 gateway at this address, as `millpond gateway` does [default: none]
    ///
    /// The gateway uses up to 416MiB in addition to --memory. Create its access keys with
    /// `millpond token create --role s3`.
    #[arg(long, value_name = "IP:PORT")]
    s3_listen: Option<SocketAddr> => Option<SocketAddr> = None,
    /// Serve this cluster directory as the bucket NAME at --s3-listen; may be repeated
    /// [default: all cluster mounts]
    #[arg(long, value_name = "NAME=/PATH")]
    s3_bucket: Option<Vec<String>> => Vec<String> = Vec::new(),
    /// File with the certificate for --s3-listen in PEM, for HTTPS
    #[arg(long, value_name = "FILE")]
    s3_tls_certificate: Option<PathBuf> => Option<PathBuf> = None,
    /// File with the private key of --s3-tls-certificate
    #[arg(long, value_name = "FILE")]
    s3_tls_key: Option<PathBuf> => Option<PathBuf> = None,
    /// Allow unencrypted --admin and --s3-listen addresses that other hosts can reach
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_plaintext: Option<bool> => bool = false,
    /// Memory for cached data [default: 1/4 of the host's memory, less on large hosts]
    ///
    /// The default stops at 8GiB, until 1/64 of the host's memory is more than that.
    /// Blocks that are being loaded or sent count too. The process uses up to 96MiB more for
    /// everything else. In a container or another cgroup, the default follows the cgroup's limits.
    /// More memory allows more requests at a time.
    #[arg(long, value_name = "SIZE")]
    memory: Option<Size> => Option<Size> = None,
    /// Directories for the disk cache, each on its own device [default: DATA_DIR/blocks]
    #[arg(long, value_name = "DIR,…", value_delimiter = ',')]
    disk: Option<Vec<PathBuf>> => #[serde(deserialize_with = "list_or_text")] Vec<PathBuf> = Vec::new(),
    /// Size limit of the disk cache in each directory; 0 turns the disk cache off
    /// [default: 20GiB, at most half of the free space]
    #[arg(long, value_name = "SIZE")]
    disk_capacity: Option<Size> => Option<Size> = None,
    /// Encrypt the disk cache with a key that only the coordinators store
    ///
    /// The node then cannot start without a coordinator. It also offers no Unix socket (see
    /// --local-socket). Turning this flag on or off empties the disk cache.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    encrypt_disks: Option<bool> => bool = false,
    /// Read rate of the check of the disk cache, in bytes per second; 0 turns it off
    /// [default: 16MiB]
    ///
    /// The node reads all blocks of its disk cache and removes damaged ones. A check begins once a
    /// day, if the last one has ended.
    #[arg(long, value_name = "SIZE")]
    scrub_rate: Option<Size> => Size = DEFAULT_SCRUB_RATE,
    /// Serve clients on this host through a Unix socket: auto or off [default: auto]
    ///
    /// These clients then read cached blocks directly from the node's cache files.
    #[arg(long, value_name = "auto|off")]
    local_socket: Option<String> => String = "auto".to_owned(),
    /// Users whose clients may use the Unix socket [default: none]
    ///
    /// Clients of root and of the node's own user may always use it.
    #[arg(long, value_name = "UID,…", value_delimiter = ',')]
    local_users: Option<Vec<u32>> => #[serde(deserialize_with = "list_or_text")] Vec<u32> = Vec::new(),
    /// Protocol for requests to other nodes: auto, quic or tcp [default: auto]
    ///
    /// With auto, the node uses QUIC, but fetches file data over TCP if the network has no jumbo
    /// frames, UDP buffers are small, or the host has over two CPUs for each QUIC endpoint. If UDP
    /// is blocked, it uses TCP for everything. The node always accepts requests over both protocols.
    #[arg(long, value_name = "auto|quic|tcp")]
    transport: Option<String> => String = "auto".to_owned(),
    /// Number of QUIC endpoints, each of which uses up to one CPU
    /// [default: one for every two CPUs, at most 16]
    #[arg(long, value_name = "N")]
    // 0 stands for as many as suit the host.
    quic_endpoints: Option<u8> => u8 = 0,
    /// Maximum number of connections from clients and other nodes, counted separately for QUIC and
    /// TCP [default: 100000]
    #[arg(long, value_name = "N")]
    max_connections: Option<u32> => u32 = ServerLimits::CONNECTIONS as u32,
    /// Encrypt file data that is sent over TCP: on or off [default: on]
    ///
    /// With off, the node sends unencrypted data to clients that also have --encryption off. With
    /// off and --transport tcp, it also reads from other such nodes without encryption. Anyone who
    /// can tap the network then sees the data. All other traffic stays encrypted.
    #[arg(long, value_name = "on|off")]
    encryption: Option<String> => String = "on".to_owned(),
    /// Failure domain of this node, such as a rack [default: none]
    ///
    /// Copies of a block are kept in different zones if possible.
    #[arg(long, value_name = "NAME")]
    zone: Option<String> => String = String::new(),
    /// On a cache miss, ask nodes in other zones too before reading the store [default: true]
    ///
    /// Set it to false if traffic between zones costs more than requests to the store.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    cross_zone_fills: Option<bool> => bool = true,
    /// Share of the cached data that this node gets, relative to other nodes: 1 to 10000
    /// [default: by capacity]
    ///
    /// An ordinary node has the weight 100. By default, nodes get blocks in proportion to their
    /// capacity.
    #[arg(long, value_name = "N")]
    weight: Option<u32> => Option<u32> = None,
    /// Move all cached blocks to the other nodes before stopping on a signal
    ///
    /// A second signal stops the node at once.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    drain_on_exit: Option<bool> => bool = false,
    /// Maximum rate at which a draining node moves its blocks to other nodes, in bytes per second
    /// [default: 32MiB for each CPU, from 512MiB to 8GiB]
    ///
    /// After a node joins or a weight changes, blocks move at half of this rate.
    #[arg(long, value_name = "SIZE")]
    drain_rate: Option<Size> => Size = this_host().drain_rate(),
    /// Directory for write-back data that is not uploaded to the store yet
    /// [default: DATA_DIR/shards]
    ///
    /// Unlike the cache, this data cannot be read from the store again. Put it on a disk that
    /// survives a restart of the host.
    #[arg(long, value_name = "DIR")]
    shard_dir: Option<PathBuf> => Option<PathBuf> = None,
    /// Size limit of --shard-dir [default: half of its file system]
    #[arg(long, value_name = "SIZE")]
    shard_size: Option<Size> => Option<Size> = None,
    /// Time limit for --drain-on-exit [default: unlimited]
    ///
    /// After this time, the node stops without moving its remaining blocks. The most often read
    /// blocks are moved first. Keep the limit below the time after which systemd or Kubernetes
    /// kills the node.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde")]
    drain_timeout: Option<Duration> => #[serde(with = "humantime_serde")] Option<Duration> = None,
    /// URL of an OpenTelemetry collector for traces and metrics [default: none]
    ///
    /// Millpond uses gRPC for port 4317, and HTTP for any other port. Set
    /// OTEL_EXPORTER_OTLP_PROTOCOL to choose the protocol yourself. The value `env` takes the URL
    /// from OTEL_EXPORTER_OTLP_ENDPOINT.
    #[arg(long, value_name = "URL")]
    otlp_endpoint: Option<String> => Option<String> = None,
    /// Print the settings in effect as TOML and exit
    #[arg(long)]
    #[serde(skip)]
    print_config: bool,
    /// Percentage of each disk that the cache leaves free, from 0 to 90 [default: none]
    ///
    /// The node evicts blocks when other programs need the space. Without --disk-capacity, the
    /// cache takes all other free space.
    #[arg(long, value_name = "PERCENT", value_parser = parse_reserve)]
    disk_reserve: Option<u8> => #[serde(deserialize_with = "reserve_in_file")] Option<u8> = None,
    #[allow(missing_docs, reason = "a doc comment here would become help text")]
    #[command(flatten)]
    log: LogArgs => LogConfig = LogConfig::default(),
}

/// Parses a percentage for `disk_reserve`, with or without its sign.
fn parse_reserve(text: &str) -> Result<u8, String> {
    let percent = text.trim_end_matches('%').trim().parse().ok();
    let percent = percent.filter(|percent| *percent <= 90);
    percent.ok_or_else(|| format!("{text} is not a whole percentage from 0 to 90, such as 20"))
}

/// Reads `disk_reserve` as a number or as text.
fn reserve_in_file<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<u8>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a percentage, such as 20")]
    enum Written {
        Number(i64),
        Text(String),
    }
    let percent = Option::deserialize(from)?.map(|written| match written {
        Written::Number(number) => parse_reserve(&number.to_string()),
        Written::Text(text) => parse_reserve(&text),
    });
    percent.transpose().map_err(serde::de::Error::custom)
}

impl NodeArgs {
    /// Returns the node's memory, if the settings can be read ahead of the command.
    pub fn memory(&self) -> Option<Size> {
        let settings = peek(self.config.as_deref(), || NodeSettings::load(self))?;
        Some(settings.memory.unwrap_or_else(|| default_memory().node))
    }
}

/// The checked settings of a node. Its own fields are derived, and hide settings of the same name.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeConfig {
    settings: Arc<NodeSettings>,
    /// Coordinators as `host:port`, at least one.
    pub coordinators: Vec<String>,
    /// Address of metrics and health. `None` for no endpoint.
    pub admin: Option<SocketAddr>,
    /// Limit of the memory for block data, including fills and replies.
    pub memory: Size,
    /// Directories of the disk tier. Empty for no disk tier.
    pub disks: Vec<PathBuf>,
    /// User ids that the Unix socket admits besides root and the node's own user. `None` for no socket.
    pub local_users: Option<Vec<u32>>,
    /// Transport for requests to other nodes.
    pub transport: Transport,
    /// [`Encryption::Off`] if clients may read without encryption, and this node reads so from others.
    pub encryption: Encryption,
    /// Directory of the shards of write-back mounts.
    pub shard_dir: PathBuf,
}

impl Deref for NodeConfig {
    type Target = NodeSettings;

    fn deref(&self) -> &NodeSettings {
        &self.settings
    }
}

impl NodeSettings {
    /// Combines `args` with the environment and the configuration file.
    ///
    /// # Errors
    /// [`UsageError`] for a file that cannot be read, an unknown key, or a malformed value.
    pub(crate) fn load(args: &NodeArgs) -> Result<Self, UsageError> {
        load(args.config.as_deref(), args)
    }

    /// Checks the settings and derives those that are absent.
    ///
    /// # Errors
    /// [`UsageError`] that names the setting, the mistake and the remedy.
    pub(crate) fn validate(self) -> Result<NodeConfig, UsageError> {
        if self.join.is_empty() {
            return Err(UsageError::new(
                "no coordinator to join; name at least one with --join HOST:7000",
            ));
        }
        let coordinators = self.join.iter().map(|text| with_default_port(text));
        let coordinators = coordinators.collect::<Result<_, _>>()?;
        if let Some(advertise) = &self.advertise {
            check_host_port("advertise", advertise)?;
        }
        let admin = admin_address(&self.admin, self.insecure_plaintext)
            .map_err(UsageError::in_flag("admin"))?;
        if let Some(weight) = self.weight
            && !(1..=MAX_WEIGHT).contains(&weight)
        {
            return Err(UsageError::new(format!(
                "weight {weight} is out of range; use 1 to {MAX_WEIGHT}, where 100 is an ordinary node"
            )));
        }
        let memory = self.memory.unwrap_or_else(|| default_memory().node);
        if memory < MIN_MEMORY {
            return Err(UsageError::new(format!(
                "memory of {memory} is too little: it must be at least {MIN_MEMORY}; raise \
                 --memory"
            )));
        }
        if let Some(machine) = SystemMemory::detect().limit()
            && memory.0 > machine
        {
            return Err(UsageError::new(format!(
                "memory of {memory} is more than this machine or its control group has ({}MiB); lower \
                 --memory",
                machine >> 20
            )));
        }
        let disks = match self.disk_capacity {
            Some(Size(0)) => Vec::new(),
            Some(capacity) if capacity < MIN_DISK => {
                return Err(UsageError::new(format!(
                    "disk capacity of {capacity} is too little: it must be at least {MIN_DISK}, \
                     or 0 for no disk tier; change --disk-capacity"
                )));
            }
            _ if self.disk.is_empty() => vec![self.data_dir.join("blocks")],
            _ => self.disk.clone(),
        };
        let local_users = match self.local_socket.as_str() {
            // Clients of the socket read the files of blocks themselves.
            "auto" if self.encrypt_disks => None,
            "auto" => Some(self.local_users.clone()),
            "off" => None,
            text => {
                return Err(UsageError::new(format!(
                    "--local-socket {text:?} is neither auto nor off"
                )));
            }
        };
        if self.max_connections == 0 {
            return Err(UsageError::new("--max-connections 0 would admit nobody"));
        }
        if self.drain_rate.0 == 0 {
            return Err(UsageError::new(
                "--drain-rate 0 would never end; without --drain-on-exit nothing is handed over",
            ));
        }
        let transport = self.transport.parse();
        let transport = transport.map_err(UsageError::in_flag("transport"))?;
        let encryption = self.encryption.parse();
        let encryption = encryption.map_err(UsageError::in_flag("encryption"))?;
        Ok(NodeConfig {
            local_users,
            transport,
            encryption,
            coordinators,
            shard_dir: self
                .shard_dir
                .clone()
                .unwrap_or_else(|| self.data_dir.join("shards")),
            admin,
            memory,
            disks,
            settings: Arc::new(self),
        })
    }
}

/// Returns the default limit of a disk tier: half of the space that the file system has without it, at most
/// [`DEFAULT_DISK_CAPACITY`]. `free` is the present free space, and `cached` the size of the tier's own blocks, in
/// bytes. Rounds down to whole mebibytes.
pub(crate) fn default_disk_capacity(free: u64, cached: u64) -> Size {
    let half = free.saturating_add(cached) / 2;
    Size(half.min(DEFAULT_DISK_CAPACITY.0) >> 20 << 20)
}

/// Returns a coordinator's address as `host:port`, with the default port if it has none. Fails if the address is
/// malformed.
fn with_default_port(text: &str) -> Result<String, UsageError> {
    let text = text.trim();
    // An IPv6 address has colons itself. Only one behind its brackets separates the port.
    let bracketed = text.starts_with('[');
    let has_port = match text.rsplit_once(':') {
        Some((host, _)) => !bracketed || host.ends_with(']'),
        None => false,
    };
    let full = if has_port {
        text.to_owned()
    } else {
        format!("{text}:{COORDINATOR_PORT}")
    };
    check_host_port("join", &full)?;
    Ok(full)
}

/// Checks that `text` has the form `host:port`. The error names the flag `key`.
fn check_host_port(key: &str, text: &str) -> Result<(), UsageError> {
    let wrong = |why: &str| {
        UsageError::new(format!(
            "--{key} {text:?} is not usable: {why}; write HOST:PORT like 10.0.0.5:7000"
        ))
    };
    let (host, port) = text
        .rsplit_once(':')
        .ok_or_else(|| wrong("it has no port"))?;
    match port.parse::<u16>() {
        Ok(0) | Err(_) => return Err(wrong("the port is not a number from 1 to 65535")),
        Ok(_) => {}
    }
    let bare_v6 = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    if bare_v6 {
        return Err(wrong("an IPv6 address needs brackets"));
    }
    if host.is_empty() || host.contains(|c: char| c.is_whitespace() || c == '/') {
        return Err(wrong("the host is malformed"));
    }
    Ok(())
}

/// Deserializes a list, a text with commas, or a single item. An environment variable contains one of the latter.
fn list_or_text<'de, D, T>(from: D) -> Result<Vec<T>, D::Error>
where
    D: serde::Deserializer<'de>,
    T: FromStr<Err: Display> + Deserialize<'de>,
{
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Items<T> {
        List(Vec<T>),
        Text(String),
        /// A number, because a text is always split.
        One(T),
    }
    match Items::deserialize(from)? {
        Items::List(list) => Ok(list),
        Items::One(item) => Ok(vec![item]),
        Items::Text(text) => {
            let items = text.split(',').map(str::trim);
            let items = items.filter(|item| !item.is_empty());
            let items = items.map(|item| item.parse().map_err(serde::de::Error::custom));
            items.collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: NodeArgs,
    }

    /// Returns the configuration with these flags and a coordinator.
    fn config_of(flags: &[&str]) -> Result<NodeConfig, UsageError> {
        let all = ["cache-node", "--join", "c:7000"];
        let cli = Cli::try_parse_from(all.iter().chain(flags)).unwrap();
        NodeSettings::load(&cli.args).unwrap().validate()
    }

    #[test]
    fn defaults_need_only_a_coordinator() {
        let config = config_of(&[]).unwrap();
        assert_eq!(config.coordinators, ["c:7000"]);
        assert_eq!(config.listen.port(), 7100);
        assert_eq!(config.memory, default_memory().node);
        assert_eq!(config.disks, [config.data_dir.join("blocks")]);
        assert_eq!(config.disk_capacity, None);
    }

    #[test]
    fn coordinators_may_leave_out_the_port() {
        for (text, full) in [
            ("host", "host:7000"),
            ("10.0.0.1:7", "10.0.0.1:7"),
            ("[::1]", "[::1]:7000"),
            ("[::1]:9", "[::1]:9"),
        ] {
            assert_eq!(with_default_port(text).as_deref(), Ok(full));
        }
        for wrong in [
            "",
            ":7000",
            "host:0",
            "host:x",
            "::1",
            "a b:7000",
            "http://h:7000",
        ] {
            let error = with_default_port(wrong).unwrap_err().to_string();
            assert!(error.contains("HOST:PORT"), "{wrong}: {error}");
        }
    }

    #[test]
    fn invalid_values_are_refused_with_the_flag_to_change() {
        for (flags, names) in [
            (&["--memory", "1MiB"][..], "--memory"),
            (&["--memory", "8000PiB"], "--memory"),
            (&["--disk-capacity", "1KiB"], "--disk-capacity"),
            (&["--weight", "0"], "weight"),
            (&["--admin", "nowhere"], "admin"),
            (&["--local-socket", "on"], "--local-socket"),
            (&["--transport", "udp"], "--transport"),
            (&["--encryption", "auto"], "--encryption"),
            (&["--advertise", "nowhere"], "--advertise"),
        ] {
            let error = config_of(flags).unwrap_err().to_string();
            assert!(error.contains(names), "{flags:?}: {error}");
        }
        let none = NodeSettings::default().validate().unwrap_err().to_string();
        assert!(none.contains("--join"), "{none}");
    }

    #[test]
    fn a_capacity_of_0_means_no_disk_tier() {
        let none = config_of(&["--disk", "/x", "--disk-capacity", "0"]).unwrap();
        assert!(none.disks.is_empty());
        let one = config_of(&["--disk", "/x", "--disk-capacity", "1GiB"]).unwrap();
        assert_eq!(one.disks, [PathBuf::from("/x")]);
        assert_eq!(one.disk_capacity, Some(Size::gib(1)));
    }

    #[test]
    fn a_disk_tier_may_have_several_directories() {
        let both = [PathBuf::from("/x"), PathBuf::from("/y")];
        for flags in [&["--disk", "/x,/y"][..], &["--disk", "/x", "--disk", "/y"]] {
            assert_eq!(config_of(flags).unwrap().disks, both, "{flags:?}");
        }
        for written in ["disk = [\"/x\", \"/y\"]", "disk = \"/x, /y\""] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), written).unwrap();
            let path = file.path().to_str().unwrap();
            assert_eq!(
                config_of(&["--config", path]).unwrap().disks,
                both,
                "{written}"
            );
        }
    }

    #[test]
    fn the_scrub_can_be_slowed_down_and_disabled() {
        assert_eq!(config_of(&[]).unwrap().scrub_rate, DEFAULT_SCRUB_RATE);
        for (text, rate) in [("1MiB", Size::mib(1)), ("0", Size(0))] {
            let config = config_of(&["--scrub-rate", text]).unwrap();
            assert_eq!(config.scrub_rate, rate);
        }
    }

    #[test]
    fn the_local_socket_admits_the_configured_users() {
        assert_eq!(config_of(&[]).unwrap().local_users, Some(Vec::new()));
        let users = config_of(&["--local-users", "7,1000"]).unwrap().local_users;
        assert_eq!(users, Some(vec![7, 1000]));
        assert_eq!(
            config_of(&["--local-socket", "off"]).unwrap().local_users,
            None
        );
    }

    #[test]
    fn users_may_be_a_list_a_number_or_a_text() {
        for (toml, expected) in [
            ("local_users = [7, 8]", vec![7, 8]),
            ("local_users = 7", vec![7]),
            ("local_users = \"7, 8\"", vec![7, 8]),
            ("local_users = \"\"", vec![]),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), toml).unwrap();
            let args = NodeArgs {
                config: Some(file.path().to_owned()),
                ..NodeArgs::default()
            };
            assert_eq!(
                NodeSettings::load(&args).unwrap().local_users,
                expected,
                "{toml}"
            );
        }
    }

    #[test]
    fn a_default_disk_tier_leaves_half_of_the_free_space() {
        assert_eq!(default_disk_capacity(1 << 40, 0), DEFAULT_DISK_CAPACITY);
        assert_eq!(default_disk_capacity(10 << 30, 0), Size::gib(5));
        // The tier's own blocks count as free space, or it would shrink with each restart.
        assert_eq!(default_disk_capacity(6 << 30, 4 << 30), Size::gib(5));
    }

    #[test]
    fn the_printed_configuration_can_be_loaded() {
        let printed = millpond_process::config::to_toml(&NodeSettings::default()).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), printed).unwrap();
        let args = NodeArgs {
            config: Some(file.path().to_owned()),
            ..NodeArgs::default()
        };
        assert_eq!(NodeSettings::load(&args).unwrap(), NodeSettings::default());
    }

    #[test]
    fn the_reserve_comes_from_the_flag_or_else_from_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let reserve = |text: &str, disk_reserve| {
            std::fs::write(file.path(), text).unwrap();
            let args = NodeArgs {
                config: Some(file.path().to_owned()),
                disk_reserve,
                ..NodeArgs::default()
            };
            NodeSettings::load(&args)
                .map(|it| it.disk_reserve)
                .map_err(|it| it.to_string())
        };
        assert_eq!(reserve("zone = 'a'", None), Ok(None));
        assert_eq!(reserve("zone = 'a'\nDisk_Reserve = 20", None), Ok(Some(20)));
        assert_eq!(reserve("disk_reserve = '20 %'", None), Ok(Some(20)));
        assert_eq!(reserve("disk_reserve = 20", Some(0)), Ok(Some(0)));
        for (text, cause) in [
            ("disk_reserve = 91", "from 0 to 90"),
            ("disk_reserve = 0.2", "such as 20"),
            ("disk_reserv = 20", "`disk_reserve`?"),
        ] {
            let error = reserve(text, None).unwrap_err();
            assert!(
                error.contains(cause) && error.contains("disk_reserve"),
                "{error}"
            );
        }
    }

    #[test]
    fn an_unknown_key_names_the_nearest_known_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "disk_capasity = \"1GiB\"\n").unwrap();
        let args = NodeArgs {
            config: Some(file.path().to_owned()),
            ..NodeArgs::default()
        };
        let error = NodeSettings::load(&args).unwrap_err().to_string();
        assert!(error.contains("disk_capacity"), "{error}");
    }
}
