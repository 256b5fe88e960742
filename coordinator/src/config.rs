//! The coordinator's configuration: defaults, TOML file, `MILLPOND_…` environment, flags.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use millpond_net::address::{all_addresses, host_and_port};
use millpond_process::config::{invalid, load};
use millpond_process::logging::{LogArgs, LogConfig};
use millpond_process::{Size, UsageError, admin_address, default_data_dir};
use millpond_proto::BlockSize;
use millpond_proto::timeouts::Timeouts;

const MAX_PATIENCE: u8 = 8;

millpond_process::settings! {
    /// The flags of `coordinator`. They override the configuration file and the environment.
    pub struct CoordinatorArgs;
    /// The settings as the configuration file spells them. [`CoordinatorSettings::validate`] turns
    /// them into a [`CoordinatorConfig`].
    pub struct CoordinatorSettings;

    /// TOML file with settings; flags override it
    ///
    /// --print-config shows the keys.
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    config: Option<PathBuf>,
    /// Print the settings in effect as TOML and exit
    #[arg(long)]
    #[serde(skip)]
    print_config: bool,
    /// Make this coordinator the only one of its group, and exit
    ///
    /// Use this if most coordinators of the group have lost their disks for good. Stop this
    /// coordinator first. Changes that were only on the lost disks are lost. Never start another
    /// coordinator of the old group with its old data directory.
    #[arg(long)]
    #[serde(skip)]
    recover: bool,
    /// Directory for the cluster's state (the Raft log) and its keys [default: depends on the user]
    ///
    /// The default is /var/lib/millpond/coordinator for root, else
    /// ~/.local/share/millpond/coordinator.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf> => PathBuf = default_data_dir("coordinator"),
    /// Address for nodes, clients and commands (gRPC) [default: [::]:7000]
    ///
    /// `[::]` includes IPv4. On a host without IPv6 the default is 0.0.0.0:7000.
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<String> => String = all_addresses(7000).to_string(),
    /// Address at which the other coordinators reach this one [default: the address of --listen]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String> => Option<String> = None,
    /// Create a group of these coordinators; include this one's --advertise address
    ///
    /// Give each coordinator the same list. The group is created once all of them run. A
    /// coordinator that has lost its data rejoins the group.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    peers: Option<Vec<String>> => Vec<String> = Vec::new(),
    /// Join the running group of these coordinators
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    join: Option<Vec<String>> => Vec<String> = Vec::new(),
    /// Wait until `millpond coordinators add` adds this coordinator to a group
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    wait: Option<bool> => bool = false,
    /// File with the secret that all coordinators of a group share [default: group.secret in --data-dir]
    ///
    /// `openssl rand -hex 32` makes a secret. The default file is created at the first start.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf> => Option<PathBuf> = None,
    /// File with the previous secret, while you rotate the group's secret
    ///
    /// With it, the coordinator still reads data that was encrypted with the previous secret, and
    /// trusts coordinators that know only that secret. To rotate, restart each coordinator with the
    /// new --secret-file and this flag. Then restart each again without this flag.
    #[arg(long, value_name = "FILE")]
    old_secret_file: Option<PathBuf> => Option<PathBuf> = None,
    /// Address for metrics and health checks (HTTP), or none [default: 127.0.0.1:7001]
    ///
    /// Serves /metrics, /healthz and /readyz.
    #[arg(long, value_name = "HOST:PORT|none")]
    admin: Option<String> => String = "127.0.0.1:7001".to_owned(),
    /// Allow an --admin address that other hosts can reach, although it is not encrypted
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_plaintext: Option<bool> => bool = false,
    /// Size of the blocks in which files are cached: a power of two from 64KiB to 64MiB
    /// [default: 4MiB]
    ///
    /// It cannot be changed after the cluster's first start.
    #[arg(long, value_name = "SIZE")]
    block_size: Option<Size> => Option<Size> = None,
    /// Let every process that can reach the port join the cluster without a token
    ///
    /// Each such process gets a certificate. Without this flag, processes of other hosts and
    /// users need a token or a certificate.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    open_join: Option<bool> => bool = false,
    /// Of this host's users, serve only your own and root without a token [default: true]
    ///
    /// With --only-own-user=false, every user of this host can administer the cluster and get the
    /// keys of its stores.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    only_own_user: Option<bool> => bool = true,
    /// Interval of the nodes' heartbeats [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde")]
    heartbeat_interval: Option<Duration> => #[serde(with = "humantime_serde")] Duration = Duration::from_secs(1),
    /// Time without a heartbeat after which a cache node counts as dead [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde")]
    death_timeout: Option<Duration> => #[serde(with = "humantime_serde")] Duration = Duration::from_secs(5),
    /// Lifetime of the certificates of nodes and clients [default: 7d]
    ///
    /// Certificates are renewed after half of this time. If all coordinators are down, nodes and
    /// clients keep working until their certificates expire.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde")]
    certificate_ttl: Option<Duration> => #[serde(with = "humantime_serde")] Duration = Duration::from_secs(7 * 24 * 3600),
    /// Time after which a client that cannot reach the coordinators loses its file locks
    /// [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde")]
    // Longer than an election takes, and the restart of a single coordinator: neither may cost a
    // client its locks.
    lock_lease: Option<Duration> => #[serde(with = "humantime_serde")] Duration = Duration::from_secs(10),
    /// URL of an OpenTelemetry collector for traces and metrics [default: none]
    ///
    /// Millpond uses gRPC for port 4317, and HTTP for any other port. Set
    /// OTEL_EXPORTER_OTLP_PROTOCOL to choose the protocol yourself. The value `env` takes the URL
    /// from OTEL_EXPORTER_OTLP_ENDPOINT.
    #[arg(long, value_name = "URL")]
    otlp_endpoint: Option<String> => Option<String> = None,
    /// Multiply the times after which a late process counts as gone, by a whole number from 1 to 8 [default: 1]
    ///
    /// This is for hosts that stall, and for slow disks. It also multiplies --death-timeout and
    /// --lock-lease. Nodes and clients keep the factor of the cluster's first start.
    #[arg(long, value_name = "FACTOR")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_PATIENCE)))]
    patience: Option<u8> => Option<u8> = None,
    /// Remove nodes from the list once they have been dead or gone for this long [default: none]
    ///
    /// This is for hosts that an autoscaler replaces. A removed node can still come back, without
    /// its cordon and the weight that you gave it.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    #[serde(with = "humantime_serde")]
    forget_nodes_after: Option<Duration> => #[serde(with = "humantime_serde")] Option<Duration> = None,
    /// Level and format of the log.
    #[command(flatten)]
    log: LogArgs => LogConfig = LogConfig::default(),
}

/// The checked configuration of a coordinator.
#[derive(Debug, Clone, PartialEq)]
pub struct CoordinatorConfig {
    /// Directory for the replicated log and the cluster's keys.
    pub data_dir: PathBuf,
    /// Address for nodes, clients and the CLI. Port 0 lets the system choose one.
    pub listen: SocketAddr,
    /// Address at which the other coordinators reach this one. `None` means the address that it listens at.
    pub advertise: Option<String>,
    /// Action at the first start, when the log is empty.
    pub first_start: FirstStart,
    /// File with the group's secret. `None` means `group.secret` in the data directory.
    pub secret_file: Option<PathBuf>,
    /// File with the previous secret, while the group changes to that of `secret_file`.
    pub old_secret_file: Option<PathBuf>,
    /// Address for metrics and health. `None` turns them off.
    pub admin: Option<SocketAddr>,
    /// Block size that the user asked for. The first start uses it, or 4 MiB for `None`; a later start with a different
    /// size fails.
    pub block_size: Option<BlockSize>,
    /// `true`: serve and certify every process that reaches the port.
    pub open_join: bool,
    /// `false`: all users of this host need no token, and not only root and its own.
    pub only_own_user: bool,
    /// Interval of the nodes' heartbeats.
    pub heartbeat_interval: Duration,
    /// Time without a heartbeat after which a node is declared dead.
    pub death_timeout: Duration,
    /// Lifetime of the certificates of nodes and clients.
    pub certificate_ttl: Duration,
    /// Time without a call after which a client loses its file locks.
    pub lock_lease: Duration,
    /// The timeouts, which also scale the death timeout and the lease of locks. A new cluster keeps
    /// them for its nodes and clients. An existing one scales these two times by its own factor, if
    /// that is larger.
    pub timeouts: Timeouts,
    /// Time after which dead and gone nodes are removed from the list; `None` for never.
    pub forget_nodes_after: Option<Duration>,
}

/// The action of a coordinator at its first start. At later starts it continues in the group that its log names.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub enum FirstStart {
    /// Founds a group that has only this coordinator.
    #[default]
    Alone,
    /// Enters the group that one of the peers is in, or founds one with them.
    Together {
        /// Addresses of all coordinators, this one included, sorted and without duplicates.
        peers: Vec<String>,
        /// Index of this coordinator's own address in `peers`.
        own_index: usize,
    },
    /// Enters the running group of one of these coordinators.
    Enter(Vec<String>),
    /// Waits until a running group adds this coordinator.
    Wait,
}

impl CoordinatorArgs {
    /// Merges defaults, configuration file, environment and flags.
    ///
    /// # Errors
    /// [`UsageError`] names the key and the source of its value.
    pub fn settings(&self) -> Result<CoordinatorSettings, UsageError> {
        load(self.config.as_deref(), self)
    }
}

impl CoordinatorSettings {
    /// Checks all values, and converts them.
    ///
    /// # Errors
    /// [`UsageError`] names the wrong key and says why it is wrong.
    pub fn validate(&self) -> Result<CoordinatorConfig, UsageError> {
        let admin = admin_address(&self.admin, self.insecure_plaintext)
            .map_err(|why| invalid("admin", why))?;
        let block_size = self.block_size.map(|size| BlockSize::new(size.bytes()));
        let block_size = block_size.transpose();
        if self.heartbeat_interval < Duration::from_millis(10) {
            let why = "it must be at least 10ms";
            return Err(invalid("heartbeat_interval", why));
        }
        if self.death_timeout < self.heartbeat_interval * 2 {
            let why = format!(
                "{} is less than two heartbeat intervals of {}: one lost heartbeat would kill a \
                 node",
                humantime::format_duration(self.death_timeout),
                humantime::format_duration(self.heartbeat_interval)
            );
            return Err(invalid("death_timeout", why));
        }
        if self.death_timeout > Duration::from_secs(3600) {
            return Err(invalid("death_timeout", "it must be at most 1h"));
        }
        let leases = Duration::from_secs(1)..=Duration::from_secs(3600);
        if !leases.contains(&self.lock_lease) {
            return Err(invalid("lock_lease", "it must be 1s to 1h"));
        }
        let lifetimes = Duration::from_secs(10)..=Duration::from_secs(366 * 24 * 3600);
        if !lifetimes.contains(&self.certificate_ttl) {
            let why = "it must be 10s to 366d";
            return Err(invalid("certificate_ttl", why));
        }
        let patience = self.patience.unwrap_or(1);
        if !(1..=MAX_PATIENCE).contains(&patience) {
            let why = format!("use a factor from 1 to {MAX_PATIENCE}");
            return Err(invalid("patience", why));
        }
        if self.data_dir.as_os_str().is_empty() {
            return Err(invalid("data_dir", "it is empty"));
        }
        if self.old_secret_file.is_some() && self.secret_file.is_none() {
            let why = "it needs secret_file, which names the new secret";
            return Err(invalid("old_secret_file", why));
        }
        let listen = parse_listen_address("listen", &self.listen)?;
        if let Some(advertise) = &self.advertise {
            check_host_and_port("advertise", advertise)?;
        }
        Ok(CoordinatorConfig {
            data_dir: self.data_dir.clone(),
            listen,
            advertise: self.advertise.clone(),
            first_start: self.first_start(listen)?,
            secret_file: self.secret_file.clone(),
            old_secret_file: self.old_secret_file.clone(),
            admin,
            block_size: block_size.map_err(|e| invalid("block_size", e))?,
            open_join: self.open_join,
            only_own_user: self.only_own_user,
            heartbeat_interval: self.heartbeat_interval,
            death_timeout: self.death_timeout,
            certificate_ttl: self.certificate_ttl,
            lock_lease: self.lock_lease,
            timeouts: Timeouts::with_patience(patience),
            forget_nodes_after: self.forget_nodes_after,
        })
    }

    /// Derives the action at the first start from `peers`, `join` and `wait`.
    fn first_start(&self, listen: SocketAddr) -> Result<FirstStart, UsageError> {
        for (key, addrs) in [("peers", &self.peers), ("join", &self.join)] {
            for addr in addrs {
                check_host_and_port(key, addr)?;
            }
        }
        let given = [
            ("peers", !self.peers.is_empty()),
            ("join", !self.join.is_empty()),
            ("wait", self.wait),
        ];
        let mut given = given.iter().filter(|(_, is_given)| *is_given);
        let Some((key, _)) = given.next() else {
            return Ok(FirstStart::Alone);
        };
        if given.next().is_some() {
            let why = "peers founds a group, join enters one, and wait waits for one: give only \
                       one of these";
            return Err(invalid(key, why));
        }
        if self.secret_file.is_none() {
            let why = format!(
                "{key} needs the secret that the coordinators of the group share: make a file with \
                 `openssl rand -hex 32`, give it to each, and name it here (the secret of a \
                 coordinator that began alone is group.secret in its data directory)"
            );
            return Err(invalid("secret_file", why));
        }
        if self.advertise.is_none() && listen.ip().is_unspecified() {
            let why = format!("{key} needs it: the others cannot reach {listen}");
            return Err(invalid("advertise", why));
        }
        if self.wait {
            return Ok(FirstStart::Wait);
        }
        if !self.join.is_empty() {
            return Ok(FirstStart::Enter(self.join.clone()));
        }
        let own = self.advertise.clone().unwrap_or_else(|| listen.to_string());
        // Sorted, so that all coordinators agree on the first one, which founds the group.
        let peers: BTreeSet<String> = self.peers.iter().cloned().collect();
        let peers: Vec<String> = peers.into_iter().collect();
        match peers.iter().position(|peer| *peer == own) {
            Some(own_index) => Ok(FirstStart::Together { peers, own_index }),
            None => Err(invalid(
                "peers",
                format!("{own}, which is this coordinator, is not in the list of all"),
            )),
        }
    }
}

/// Checks that `text` has the form `HOST:PORT`. The host may be a name, which is not resolved.
fn check_host_and_port(key: &str, text: &str) -> Result<(), UsageError> {
    if host_and_port(text).is_some_and(|(_, port)| port != 0) {
        return Ok(());
    }
    let why = format!("{text:?} is not an address; write HOST:PORT, like 10.0.0.1:7000");
    Err(invalid(key, why))
}

/// Parses the `IP:PORT` of `text`, and names `key` in the error.
fn parse_listen_address(key: &str, text: &str) -> Result<SocketAddr, UsageError> {
    // `localhost` is the one name that needs no resolver.
    let numeric = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    numeric.parse().map_err(|_| {
        let why = format!("{text:?} is not an address; write IP:PORT, like 127.0.0.1:7000");
        invalid(key, why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the error of the default settings after `change`.
    fn error_after(change: impl FnOnce(&mut CoordinatorSettings)) -> String {
        let mut settings = CoordinatorSettings::default();
        change(&mut settings);
        settings.validate().unwrap_err().to_string()
    }

    #[test]
    fn the_defaults_are_valid_and_as_documented() {
        let config = CoordinatorSettings::default().validate().unwrap();
        assert!(config.listen.ip().is_unspecified() && config.listen.port() == 7000);
        assert_eq!(config.admin.unwrap().to_string(), "127.0.0.1:7001");
        assert_eq!(config.block_size, None);
        assert!(!config.open_join && config.only_own_user);
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        let error = error_after(|s| s.block_size = Some(Size(3 << 20)));
        assert!(
            error.contains("block_size") && error.contains("power of two"),
            "{error}"
        );
        let error = error_after(|s| s.listen = "here".into());
        assert!(
            error.contains("listen") && error.contains("IP:PORT"),
            "{error}"
        );
        let error = error_after(|s| s.death_timeout = Duration::from_millis(1500));
        assert!(
            error.contains("death_timeout") && error.contains("1s"),
            "{error}"
        );
        let error = error_after(|s| s.old_secret_file = Some("/old".into()));
        assert!(error.contains("secret_file"), "{error}");
        let error = error_after(|s| s.admin = "0.0.0.0:7001".into());
        assert!(error.contains("--insecure-plaintext"), "{error}");
        let error = error_after(|s| s.heartbeat_interval = Duration::ZERO);
        assert!(error.contains("heartbeat_interval"), "{error}");
    }

    #[test]
    fn a_group_needs_a_secret_a_reachable_address_and_itself_in_the_list() {
        let peers = |list: &[&str]| list.iter().map(|&p| p.to_owned()).collect::<Vec<_>>();
        let group = |settings: &mut CoordinatorSettings| {
            settings.listen = "10.0.0.2:7000".into();
            settings.secret_file = Some("/s".into());
            settings.peers = peers(&["10.0.0.3:7000", "10.0.0.2:7000", "10.0.0.1:7000"]);
        };
        let mut settings = CoordinatorSettings::default();
        group(&mut settings);
        let first = settings.validate().unwrap().first_start;
        let sorted = peers(&["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"]);
        assert_eq!(
            first,
            FirstStart::Together {
                peers: sorted,
                own_index: 1
            }
        );

        let error = |change: fn(&mut CoordinatorSettings)| {
            error_after(|s| {
                group(s);
                change(s);
            })
        };
        assert!(error(|s| s.secret_file = None).contains("openssl"));
        assert!(error(|s| s.listen = "0.0.0.0:7000".into()).contains("advertise"));
        assert!(error(|s| s.advertise = Some("10.0.0.9:7000".into())).contains("not in the list"));
        assert!(error(|s| s.join = vec!["10.0.0.9:7000".into()]).contains("only one"));
        assert!(error(|s| s.peers = vec!["10.0.0.9".into()]).contains("HOST:PORT"));
    }

    #[test]
    fn flags_override_only_their_own_settings() {
        let args = CoordinatorArgs {
            listen: Some("127.0.0.1:0".into()),
            admin: Some("none".into()),
            death_timeout: Some(Duration::from_secs(9)),
            ..CoordinatorArgs::default()
        };
        let config = args.settings().unwrap().validate().unwrap();
        assert_eq!(config.listen.to_string(), "127.0.0.1:0");
        assert_eq!(config.admin, None);
        assert_eq!(config.death_timeout, Duration::from_secs(9));
        assert_eq!(config.heartbeat_interval, Duration::from_secs(1));
    }
}
