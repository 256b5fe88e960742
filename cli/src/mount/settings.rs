//! The settings of a mount: read in layers, checked, and converted for the client and the FUSE adapter.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use millpond_client::ClientConfig;
use millpond_fuse::MountOptions;
use millpond_fuse::settings::{LocksMode, MountSection};
use millpond_process::config::{self, invalid, to_toml};
use millpond_process::limits::usable_cpus;
use millpond_process::logging::LogConfig;
use millpond_process::memory::allocator;
use millpond_process::{UsageError, admin_address, default_data_dir};
use millpond_proto::sizing::Limits;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::source::MountSource;
use super::{MountArgs, memory, work_dirs};
use crate::options::option_map;

/// The settings as they are written: defaults, overridden by the file, the environment and the flags.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct MountSettings {
    /// URL of an OpenTelemetry collector. Outside of `[mount]`, so that all programs have the same key and variable.
    pub(super) otlp_endpoint: Option<String>,
    pub(super) mount: MountSection,
    pub(super) log: LogConfig,
    /// True if the user has set `locks`. Otherwise the kind of mount decides.
    #[serde(skip)]
    has_locks: bool,
}

/// The checked settings, in the types that the client and the FUSE adapter take.
#[derive(Debug, Clone)]
pub(super) struct MountSetup {
    pub(super) client: ClientConfig,
    pub(super) mount: MountOptions,
    pub(super) admin: Option<SocketAddr>,
    pub(super) options: BTreeMap<String, String>,
    /// True if the kernel may open files without asking the mount, if the mount turns out to be read-only.
    pub(super) opens_if_read_only: bool,
    /// True if another process supervises this one.
    pub(super) is_supervised: bool,
    /// The keeper of file locks, if the user has chosen one.
    pub(super) locks: Option<LocksMode>,
    state_dir: Option<PathBuf>,
}

impl MountSettings {
    /// Reads the settings from all layers.
    pub(super) fn load(args: &MountArgs) -> anyhow::Result<Self> {
        // A flag that is null leaves the value of the file or the environment.
        let options = option_map(args.budget.merge(&args.options))?;
        let mut mount = serde_json::to_value(&args.settings)?;
        mount["coordinators"] = json!(given_coordinators(args));
        mount["label"] = json!(args.label.joined());
        mount["options"] = json!((!options.is_empty()).then_some(options));
        let flags = json!({ "otlp_endpoint": args.otlp_endpoint, "mount": mount, "log": args.log });
        let (mut settings, has_locks): (Self, _) =
            config::load_and_find(args.config.as_deref(), &flags, "mount.locks")?;
        settings.has_locks = has_locks;
        settings.apply_source(args);
        // The output of `millpond run` is that of its command.
        if (args.job_keeper || args.job_dir.is_some()) && settings.log == LogConfig::default() {
            settings.log = args.log.config_or("warn");
        }
        Ok(settings)
    }

    /// Prints the settings as TOML on stdout.
    pub(super) fn print(&self) -> anyhow::Result<()> {
        let mut text = to_toml(self)?;
        if !self.has_locks {
            text = text.replacen("\nlocks = \"local\"\n", "\n# locks is not set\n", 1);
        }
        if let Ok(memory) = memory::data_limit(self.mount.memory_limit) {
            text += &Limits::for_memory(memory).describe_client();
        }
        std::io::stdout().lock().write_all(text.as_bytes())?;
        Ok(())
    }

    /// Checks the settings, as far as that is possible without contacting a store or coordinator, and converts them.
    pub(super) fn validate(&self) -> anyhow::Result<MountSetup> {
        let mount = &self.mount;
        let client = ClientConfig {
            coordinators: mount.coordinators.clone(),
            token_file: mount.token_file.clone(),
            metadata_memory: memory::names_limit(mount.memory_limit),
            disk: mount
                .cache_dir
                .clone()
                .map(|dir| (dir, mount.cache_size.bytes())),
            metadata_mode: mount.metadata,
            metadata_ttl: mount.metadata_ttl,
            local_socket: parse_auto("local-socket", &mount.local_socket)?,
            transport: parse_flag("transport", &mount.transport)?,
            encryption: parse_flag("encryption", &mount.encryption)?,
            nodes_only: mount.nodes_only,
            zone: mount.zone.clone(),
            label: mount.label.clone(),
            read_only: mount.read_only,
            staging_dir: mount.staging_dir.clone(),
            staging_size: mount.staging_size.bytes(),
            staging_reserve: mount.staging_reserve,
            if_match: mount.if_match,
            log_interval: mount.log_interval,
            rename_limit: mount.rename_limit,
            ..ClientConfig::for_memory(memory::data_limit(mount.memory_limit)?)
        };
        client
            .validate()
            .map_err(|error| UsageError(error.to_string()))?;
        if mount.staging_reserve > 100 {
            return Err(
                UsageError::new("--staging-reserve is a percentage: write 0 to 100").into(),
            );
        }
        let read_ahead_kb = u32::try_from(mount.read_ahead.bytes() >> 10)
            .map_err(|_| invalid("mount.read_ahead", "it must be below 4TiB"))?;
        if mount.locks == LocksMode::Cluster && mount.coordinators.is_empty() {
            return Err(UsageError::new(
                "--locks cluster needs a cluster, whose coordinators keep the locks: mount HOST:PORT/PATH \
                 instead of a store, or give --locks local if no other mount uses these files",
            )
            .into());
        }
        // Another host may have changed a file while it held the lock. So the mount must see each open, and the kernel
        // neither opens files by itself nor reads them directly from the cache directory.
        let asks = mount.locks == LocksMode::Cluster;
        let passthrough = parse_auto("passthrough", &mount.passthrough)? && !asks;
        // The mount must see each open to tell the kernel which cached file it may read from.
        let opens_if_read_only = (mount.cache_dir.is_none() || !passthrough) && !asks;
        let defaults = MountOptions::default();
        let options = MountOptions {
            uid: mount.uid.unwrap_or(defaults.uid),
            gid: mount.gid.unwrap_or(defaults.gid),
            file_mode: parse_octal("file-mode", &mount.file_mode)?,
            dir_mode: parse_octal("dir-mode", &mount.dir_mode)?,
            umask: parse_octal("umask", &mount.umask)?,
            allow_other: mount.allow_other,
            memory_limit: Some(mount.memory_limit.bytes()),
            allocated: Some(allocator::heap),
            threads: MountOptions::threads_for(usable_cpus(Some(mount.memory_limit))),
            read_ahead_kb,
            read_only: mount.read_only,
            flags: mount.mount_flags.clone(),
            // Where files can be written, the kernel must ask at each open which version is current.
            kernel_opens: mount.read_only && opens_if_read_only,
            passthrough,
            page_cache: parse_flag("page-cache", &mount.page_cache)?,
            send_killed: mount.send_killed,
            log_names: parse_flag("log-names", &mount.log_names)?,
            xattr: parse_auto("xattr", &mount.xattr)?,
            ..defaults
        };
        Ok(MountSetup {
            client,
            mount: options,
            admin: admin_address(&mount.admin, mount.insecure_plaintext)
                .map_err(UsageError::in_flag("admin"))?,
            options: mount.options.clone(),
            opens_if_read_only,
            is_supervised: false,
            locks: (self.has_locks || asks).then_some(mount.locks),
            state_dir: mount.state_dir.clone(),
        })
    }

    /// Sets the coordinators from SOURCE, which wins over all other layers.
    fn apply_source(&mut self, args: &MountArgs) {
        match &args.source {
            // No coordinators: a store is mounted without a cluster.
            Some(MountSource::Store(_)) => self.mount.coordinators.clear(),
            Some(MountSource::Cluster { coordinators, .. }) => {
                self.mount.coordinators.clone_from(coordinators);
            }
            None => {}
        }
    }
}

impl MountSetup {
    /// Takes the shown directory of the namespace and the role of this process from `args`.
    ///
    /// # Errors
    /// [`UsageError`] if flags for a store are given for a cluster.
    pub(super) fn apply_arguments(&mut self, args: &MountArgs) -> Result<(), UsageError> {
        self.is_supervised = args.supervised || args.supervised_again;
        self.mount.resend = !args.without_resend;
        if let Some(dir) = &args.job_dir {
            self.state_dir.get_or_insert_with(|| dir.clone());
            self.client.staging_dir = Some(dir.join(work_dirs::STAGING));
        }
        if !args.budget.is_empty() && !matches!(args.source, Some(MountSource::Store(_))) {
            return Err(UsageError::new(
                "--ufs-bandwidth and --ufs-requests need a store as SOURCE; for the stores of a cluster, \
                 use `millpond mounts update`",
            ));
        }
        if let Some(MountSource::Cluster {
            coordinators,
            subtree,
        }) = &args.source
        {
            if !args.options.is_empty() {
                return Err(UsageError::new(
                    "--option needs a store as SOURCE; for the stores of a cluster, use `millpond mounts \
                     update`",
                ));
            }
            self.mount.subtree.clone_from(subtree);
            self.mount.fs_name = format!("{}{subtree}", coordinators.join(","));
        }
        Ok(())
    }

    /// Returns the directory for the unfinished work of the mount at `dir`.
    pub(super) fn work_dir(&self, dir: &Path, is_takeover: bool) -> PathBuf {
        match self.state_dir.is_none() && config::ordinary_user().is_some() {
            true => work_dirs::of_this_host(&self.state_dir(dir), is_takeover),
            false => self.state_dir(dir),
        }
    }

    /// Returns the state directory of the mount at `dir`.
    pub(super) fn state_dir(&self, dir: &Path) -> PathBuf {
        // Each mount point has its own, so that mounts do not share a certificate and a restart finds the last view.
        self.state_dir.clone().unwrap_or_else(|| {
            let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
            let name = dir.to_string_lossy();
            // `-` is doubled, so that `/a-b` and `/a/b` get different names.
            let name = name.trim_matches('/').replace('-', "--").replace('/', "-");
            default_data_dir("mount").join(if name.is_empty() { "-" } else { &name })
        })
    }
}

/// Returns the coordinators of --coordinator, else those of the environment variable that all commands know.
fn given_coordinators(args: &MountArgs) -> Option<Vec<String>> {
    let given = [&args.coordinator, &args.coordinator_of_environment];
    given.into_iter().find(|list| !list.is_empty()).cloned()
}

/// Parses the value `auto` as `true` and `off` as `false`. `setting` is the flag's name, for the error.
fn parse_auto(setting: &str, text: &str) -> Result<bool, UsageError> {
    match text {
        "auto" => Ok(true),
        "off" => Ok(false),
        _ => Err(UsageError(format!(
            "--{setting} {text:?} is neither auto nor off"
        ))),
    }
}

/// Parses the value of a setting, and names its flag in the error.
fn parse_flag<T: FromStr<Err: Display>>(setting: &str, text: &str) -> Result<T, UsageError> {
    text.parse().map_err(UsageError::in_flag(setting))
}

/// Parses octal permission bits. `setting` is the flag's name, for the error.
fn parse_octal(setting: &str, text: &str) -> Result<u32, UsageError> {
    let digits = text.strip_prefix("0o").unwrap_or(text);
    u32::from_str_radix(digits, 8)
        .ok()
        .filter(|mode| *mode <= 0o7777)
        .ok_or_else(|| {
            UsageError(format!(
                "--{setting} {text:?} is not a mode: write octal digits, 0 to 7777, like 0644"
            ))
        })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use millpond_net::tcp::Encryption;
    use millpond_process::Size;
    use millpond_proto::MetadataMode;

    use super::*;

    #[test]
    fn modes_are_octal() {
        assert_eq!(parse_octal("umask", "022").unwrap(), 0o22);
        assert_eq!(parse_octal("umask", "0o755").unwrap(), 0o755);
        for bad in ["8", "rw-", "", "77777", "-1"] {
            let error = parse_octal("umask", bad).unwrap_err().to_string();
            assert!(error.contains("--umask"), "{error}");
        }
    }

    #[test]
    fn the_defaults_are_valid() {
        let setup = MountSettings::default().validate().unwrap();
        assert_eq!(setup.client.metadata_mode, MetadataMode::Ttl);
        assert_eq!(setup.client.metadata_ttl, Duration::from_secs(1));
        assert_eq!(setup.mount.file_mode, 0o644);
        assert_eq!(setup.admin, None);
    }

    #[test]
    fn errors_name_the_wrong_setting() {
        let mut settings = MountSettings::default();
        settings.mount.memory_limit = Size::mib(1);
        let error = settings.validate().unwrap_err().to_string();
        assert!(error.contains("memory"), "{error}");
        let mut settings = MountSettings::default();
        settings.mount.admin = "here".to_owned();
        let error = settings.validate().unwrap_err().to_string();
        assert!(error.contains("--admin"), "{error}");
        let mut settings = MountSettings::default();
        settings.mount.local_socket = "on".to_owned();
        let error = settings.validate().unwrap_err().to_string();
        assert!(error.contains("--local-socket"), "{error}");
    }

    #[test]
    fn data_without_encryption_need_tcp() {
        let mut settings = MountSettings::default();
        settings.mount.encryption = "off".to_owned();
        assert!(settings.validate().is_ok());
        settings.mount.transport = "quic".to_owned();
        let error = settings.validate().unwrap_err();
        assert!(error.is::<UsageError>(), "{error}");
        assert!(error.to_string().contains("--transport tcp"), "{error}");
        settings.mount.transport = "tcp".to_owned();
        let client = settings.validate().unwrap().client;
        assert_eq!(client.encryption, Encryption::Off);
        settings.mount.encryption = "none".to_owned();
        let error = settings.validate().unwrap_err().to_string();
        assert!(error.contains("--encryption"), "{error}");
    }

    #[test]
    fn the_kernel_opens_files_alone_only_on_read_only_mounts_without_passthrough() {
        let kernel_opens = |cache: bool, passthrough: &str| {
            let mut settings = MountSettings::default();
            settings.mount.read_only = true;
            settings.mount.cache_dir = cache.then(|| "/cache".into());
            settings.mount.passthrough = passthrough.to_owned();
            settings.validate().map(|setup| setup.mount.kernel_opens)
        };
        assert!(!kernel_opens(true, "auto").unwrap());
        assert!(kernel_opens(true, "off").unwrap());
        assert!(kernel_opens(false, "auto").unwrap());
        let setup = MountSettings::default().validate().unwrap();
        assert!(!setup.mount.read_only && !setup.mount.kernel_opens);
        let error = kernel_opens(true, "on").unwrap_err().to_string();
        assert!(error.contains("--passthrough"), "{error}");
    }

    #[test]
    fn cluster_locks_need_a_cluster_and_let_the_mount_see_each_open() {
        let mut settings = MountSettings::default();
        settings.mount.locks = LocksMode::Cluster;
        settings.mount.read_only = true;
        let setup = settings.validate().unwrap();
        assert!(!setup.mount.kernel_opens && !setup.mount.passthrough && !setup.opens_if_read_only);
        settings.mount.coordinators.clear();
        let error = settings.validate().unwrap_err().to_string();
        assert!(error.contains("--locks cluster"), "{error}");
    }

    #[test]
    fn each_mount_point_has_its_own_state_directory() {
        let setup = MountSettings::default().validate().unwrap();
        let state = |dir: &str| setup.state_dir(Path::new(dir));
        assert_ne!(state("/mnt/a-b"), state("/mnt/a/b"));
        assert!(state("/mnt/data").ends_with("mount/mnt-data"));
    }
}
