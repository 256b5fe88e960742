//! The commands `millpond mount`, `umount`, `run` and `upgrade`.
//!
//! A mount is one process. It checks the mount point, opens the cluster's namespace or one store, and only then mounts.
//! So a wrong address, key or bucket is an error message, and not a directory whose every use fails.

mod background;
mod ending;
pub(crate) mod helper;
pub(crate) mod job;
mod link;
mod locks;
mod memory;
mod process;
mod settings;
mod source;
mod supervised;
mod supervisor;
mod umount;
mod upgrade;
mod work_dirs;

use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use millpond_client::{ClientError, FileSystem};
use millpond_fuse::{MountError, dead, preflight};
use millpond_process::logging::LogArgs;
use millpond_process::{
    AdminServer, Readiness, SharedRegistry, Size, UsageError, config, logging, shared_registry,
    shutdown, telemetry,
};
use millpond_proto::ErrorKind;
use tokio_util::sync::CancellationToken;

use crate::options::{StoreLimitArgs, parse_option};
pub(crate) use job::RunArgs;
pub(crate) use locks::describe_locks;
pub use memory::BESIDE_DATA;
pub(crate) use memory::{MemoryCollector, data_limit, names_limit, shrink_under_pressure};
use process::MountProcess;
pub(crate) use settings::MountSettings;
use source::{MountSource, parse_source};
use supervised::SupervisorLink;
pub(crate) use umount::{UmountArgs, run_umount};
pub(crate) use upgrade::{UpgradeArgs, print_takeover_format, run_upgrade};

/// Mount a store, or the namespace of a cluster, as a directory
///
/// With the URI of a store as SOURCE, the mount reads that store directly, without a cluster. It
/// caches in its own memory and, with --cache-dir, on its own disk.
///
/// With HOST:PORT/PATH as SOURCE, the mount shows that directory of the cluster's namespace and
/// reads through the cache nodes. Without SOURCE, it shows the whole namespace: all stores that
/// were added with `millpond mounts add`.
#[derive(Debug, Clone, clap::Args)]
#[command(allow_missing_positional = true, after_long_help = EXAMPLES)]
pub(crate) struct MountArgs {
    /// URI of a store, or HOST:PORT[,HOST:PORT…][/PATH] of a cluster's coordinators
    ///
    /// A store's URI looks like s3://bucket/prefix or file:///dir. For a model on the Hugging Face
    /// Hub, it is hf://OWNER/NAME@COMMIT. PATH is the directory of the cluster's namespace to show.
    #[arg(value_name = "SOURCE", conflicts_with = "coordinator", value_parser = parse_source)]
    source: Option<MountSource>,
    /// Mount point: an empty directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Coordinators of the cluster [default: 127.0.0.1:7000]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    coordinator: Vec<String>,
    /// Coordinators from the environment
    // A flag of its own, because the variable applies to all commands. Unlike --coordinator, it must not conflict with
    // SOURCE.
    #[arg(long, hide = true, env = "MILLPOND_COORDINATOR", value_delimiter = ',')]
    coordinator_of_environment: Vec<String>,
    /// TOML file with a `[mount]` section; flags override it
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Option of the store, such as endpoint=http://host:9000; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", requires = "source", value_parser = parse_option)]
    options: Vec<(String, String)>,
    #[command(flatten)]
    budget: StoreLimitArgs,
    #[command(flatten)]
    settings: millpond_fuse::settings::SettingFlags,
    #[command(flatten)]
    label: crate::label::LabelArgs,
    /// Return once mounted, and keep the mount running in the background
    ///
    /// If the mount's process dies, it is restarted, as with --supervise.
    #[arg(long)]
    background: bool,

    /// Stay in the foreground, and restart the mount's process if it dies
    ///
    /// A second process serves the mount. Programs keep their open files if that process crashes,
    /// is killed, or is replaced by `millpond upgrade`.
    #[arg(long, conflicts_with = "background")]
    supervise: bool,
    /// URL of an OpenTelemetry collector for traces and metrics [default: none]
    ///
    /// Millpond uses gRPC for port 4317, and HTTP for any other port. Set
    /// OTEL_EXPORTER_OTLP_PROTOCOL to choose the protocol yourself. The value `env` takes the URL
    /// from OTEL_EXPORTER_OTLP_ENDPOINT.
    #[arg(long, value_name = "URL")]
    otlp_endpoint: Option<String>,
    /// Print the settings in effect as TOML and exit
    #[arg(long)]
    print_config: bool,
    /// Marks the process that supervises a background mount.
    #[arg(long, hide = true)]
    detached: bool,
    /// Marks the first mount process under a supervisor.
    #[arg(long, hide = true)]
    supervised: bool,
    /// Marks a mount process that replaces a dead one. It does not mount if the dead mount was removed meanwhile.
    #[arg(long, hide = true)]
    supervised_again: bool,

    /// Marks a supervisor that has replaced its own program. It reads its state from stdin.
    #[arg(long, hide = true)]
    continued: bool,

    /// Only checks that a process could start with these settings, before `millpond upgrade` ends the old one.
    #[arg(long, hide = true)]
    check_start: bool,

    /// Marks the process that keeps the mount of `millpond run` for its commands.
    #[arg(long, hide = true)]
    job_keeper: bool,

    /// Marks the processes of a mount of `millpond run`, and names the directory for their files.
    #[arg(long, hide = true, value_name = "DIR")]
    job_dir: Option<PathBuf>,

    /// Acts as if the kernel could not repeat requests, for tests of what happens before Linux 6.9.
    #[arg(long, hide = true)]
    without_resend: bool,
    #[command(flatten)]
    log: LogArgs,
}

const EXAMPLES: &str = "\
Examples:
  A bucket, without a cluster, cached in memory and on disk:
    millpond mount s3://bucket/prefix /mnt/data --option region=eu-central-1 \\
        --cache-dir /var/cache/millpond --cache-size 100GiB
  One commit of a model of the Hugging Face Hub:
    millpond mount hf://OWNER/NAME@COMMIT /mnt/model
  An S3-compatible store; keys come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY:
    millpond mount s3://bucket /mnt/data --option endpoint=http://minio:9000
  A local directory:
    millpond mount file:///srv/dataset /mnt/data
  A cluster's namespace, on a host that must not hold store credentials:
    millpond mount coord:7000/ /mnt/data --nodes-only
  The directory /train of a cluster's namespace:
    millpond mount coord:7000/train /mnt/train
  A cluster's namespace, for all users, in the background:
    millpond mount --coordinator coord:7000 /mnt/data --allow-other --background
  Unmount it:
    millpond umount /mnt/data";

impl MountArgs {
    /// Reports whether this process is the supervisor of the mount.
    const fn is_supervisor(&self) -> bool {
        self.detached || self.supervise
    }

    /// Reports whether this process only waits for others, which serve the mount.
    pub(crate) const fn only_waits(&self) -> bool {
        self.is_supervisor() || self.job_keeper
    }

    /// Returns a token that is cancelled when the mount is to end.
    fn stop_token(&self) -> CancellationToken {
        match &self.job_dir {
            Some(dir) => job::JobDir::at(dir).stop_token(),
            None => shutdown::token(),
        }
    }

    /// Returns the memory limit, if the settings can be read ahead of the command.
    pub(crate) fn memory_limit(&self) -> Option<Size> {
        let settings = config::peek(self.config.as_deref(), || MountSettings::load(self))?;
        Some(settings.mount.memory_limit)
    }

    /// Refuses a pipe or stdin as the settings file, for a caller whose later processes read that again.
    fn check_config_is_file(&self) -> Result<(), UsageError> {
        const STDIN: [&str; 3] = ["/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"];
        let is_pipe = |path: &&Path| {
            let kind = std::fs::metadata(path).map(|it| it.file_type());
            STDIN.map(Path::new).contains(path)
                || kind.is_ok_and(|it| it.is_fifo() || it.is_socket())
        };
        self.config
            .as_deref()
            .filter(is_pipe)
            .map_or(Ok(()), |pipe| {
                Err(UsageError::new(format!(
                    "--config {} is a pipe or stdin, but several processes of this mount have to read it: \
                 name a file",
                    pipe.display()
                )))
            })
    }

    /// Checks for common mistakes in SOURCE and DIR.
    fn check_order(&self) -> Result<(), UsageError> {
        // The checks look at DIR. A successor would wait there for the mount that it is to serve.
        if self.supervised_again || self.continued || self.check_start {
            return Ok(());
        }
        let store = match &self.source {
            Some(MountSource::Store(text)) => Some(text.as_str()),
            _ => None,
        };
        let dir = self.dir.to_string_lossy();
        let names_cluster = matches!(parse_source(&dir), Ok(MountSource::Cluster { .. }));
        crate::mistakes::check_mount(store, &self.dir, names_cluster || dir.contains("://"))
    }
}

/// Runs `millpond mount`: returns when the mount has ended, or with --background once it is up.
pub(crate) async fn run(args: MountArgs) -> anyhow::Result<()> {
    if args.supervised_again || args.continued {
        // A program whose file was replaced is started by its descriptor, and `ps` would show that number as its name.
        let _ = std::fs::write("/proc/self/comm", "millpond");
    }
    let supervisor = SupervisorLink::open(args.supervised || args.supervised_again)?;
    let result = Box::pin(run_in_role(&args, &supervisor)).await;
    if let Err(error) = &result {
        supervisor.report_failure(error).await;
    }
    result
}

/// Does the part of this process: starts a supervisor, is one, or serves the mount.
async fn run_in_role(args: &MountArgs, supervisor: &SupervisorLink) -> anyhow::Result<()> {
    args.check_order()?;
    if (args.background || args.is_supervisor()) && !args.print_config {
        args.check_config_is_file()?;
    }
    let settings = MountSettings::load(args)?;
    if args.print_config {
        return settings.print();
    }
    let mut setup = settings.validate()?;
    setup.apply_arguments(args)?;
    if args.check_start {
        return check_start(args, &setup).await;
    }
    if args.job_keeper {
        logging::init(&settings.log)?;
        return job::keeper::run(&args.dir, setup.client.staging_dir.as_deref()).await;
    }
    if args.background && !args.detached {
        return background::start(&args.dir, &setup.state_dir(&args.dir)).await;
    }
    if args.is_supervisor() {
        logging::init(&settings.log)?;
        return supervisor::run(args).await;
    }
    setup.mount.survives_process = supervisor.is_open();
    let collector = settings.otlp_endpoint.as_deref();
    telemetry::init(&settings.log, "millpond-mount", collector)?;
    let stop = args.stop_token();
    let takeover = supervisor.takeover().await?;
    let dir = match &takeover {
        Some(takeover) => takeover.dir().to_owned(),
        None => check_mount_point(&args.dir)?,
    };
    preflight::check_device().map_err(mount_error)?;

    let registry = shared_registry();
    telemetry::export_metrics(&registry);
    let readiness = Readiness::new("not mounted yet");
    // Started before the store is opened, which may take long: health checks are answered meanwhile, and /readyz says
    // that the mount is not ready.
    let admin = match setup.admin {
        Some(addr) => {
            let registry = Arc::clone(&registry);
            Some(AdminServer::start(addr, registry, readiness.clone(), Default::default()).await?)
        }
        None => None,
    };
    let fs = tokio::select! {
        fs = open_file_system(args, &setup, &dir, &registry, takeover.is_some()) => fs?,
        () = stop.cancelled() => anyhow::bail!("interrupted before the mount was made"),
    };
    let collector = MemoryCollector(fs.clone());
    registry.lock().register_collector(Box::new(collector));
    let mount = MountProcess {
        fs: &fs,
        setup: &setup,
        dir: &dir,
        registry: &registry,
        admin: admin.as_ref().map(AdminServer::addr),
        supervisor,
    };
    let is_writing_job = args.job_dir.is_some() && !setup.mount.read_only;
    if is_writing_job && args.supervised_again && takeover.is_none() {
        fs.note_unknown_losses("the mount's process has ended, and no other could take it over");
    }
    let mounted = match takeover {
        // After a failure the client is not shut down: its drafts belong to the next process.
        Some(takeover) => Ok(Some(mount.take_over(takeover).await?)),
        None => mount.mount(args).await,
    };
    let listener = ending::EndListener::new(&dir);
    let result = match mounted {
        Ok(Some(mounted)) => mount.serve(mounted, &readiness, &stop).await,
        other => other.map(drop),
    };
    readiness.set_not_ready("unmounted");
    let waiting = listener.map(ending::EndListener::announce);
    // After the unmount, during which programs still close files.
    match &args.job_dir {
        Some(job_dir) => job::JobDir::at(job_dir).finish(&fs).await?,
        None => fs.shutdown_after_uploads(stop).await,
    }
    if let Some(admin) = admin {
        admin.shutdown().await;
    }
    if let Some(waiting) = waiting {
        waiting.finish(&fs.not_stored());
    }
    result
}

/// Checks that the store of a mount without a cluster can be opened, beside the process that serves it.
async fn check_start(args: &MountArgs, setup: &settings::MountSetup) -> anyhow::Result<()> {
    // A mount of a cluster needs no such check: it can start from its last view.
    if let Some(MountSource::Store(source)) = &args.source {
        let mut client = setup.client.clone();
        // The running process has locked the cache directory.
        client.disk = None;
        let registry = shared_registry();
        let opened = FileSystem::standalone(source, setup.options.clone(), client, &registry).await;
        opened.map_err(|error| client_error(error, format!("cannot mount {source}")))?;
    }
    Ok(())
}

/// Checks that `dir` can be mounted on, and returns its resolved path.
fn check_mount_point(dir: &Path) -> anyhow::Result<PathBuf> {
    // A dead mount does not count as an obstacle. It is removed just before the new one is made, so that programs see
    // the empty directory below it for the shortest possible time.
    match dead::dead_mount(dir)? {
        Some(place) => Ok(place),
        None => preflight::check_mount_point(dir).map_err(mount_error),
    }
}

/// Opens the store or the cluster's namespace that `args` name. A takeover does not try the store:
/// the mount has to outlast its outage.
///
/// # Errors
/// A [`UsageError`] if a setting is wrong; otherwise the reason why the store or the cluster cannot be used.
async fn open_file_system(
    args: &MountArgs,
    setup: &settings::MountSetup,
    dir: &Path,
    registry: &SharedRegistry,
    is_takeover: bool,
) -> anyhow::Result<FileSystem> {
    let mut client = setup.client.clone();
    client.state_dir = setup.state_dir(dir);
    let work_dir = setup.work_dir(dir, is_takeover);
    // A directory rename in an object store takes many steps. If this process dies, the next mount at `dir` reads the
    // journal and completes the rename.
    client.rename_journal = Some(work_dir.join(work_dirs::RENAMES));
    if client.staging_dir.is_none() && !client.read_only {
        client.staging_dir = work_dirs::create_staging(&work_dir);
    }
    if let Some(MountSource::Store(source)) = &args.source {
        let options = setup.options.clone();
        let tried = (!is_takeover).then_some("/");
        return FileSystem::standalone_for(source, tried, options, client, registry)
            .await
            .map_err(|error| client_error(error, format!("cannot mount {source}")));
    }
    let coordinators = client.coordinators.join(", ");
    tracing::info!(coordinators, "joining the cluster");
    let connect = FileSystem::connect(client, registry);
    tokio::pin!(connect);
    let connected = tokio::select! {
        connected = &mut connect => connected,
        // A client that has a view on disk can start from it, but only after it has given up on the coordinators.
        () = tokio::time::sleep(COORDINATOR_TIMEOUT) => {
            tracing::warn!(
                coordinators,
                "no coordinator answers; falling back to the last view on disk, if there is one"
            );
            tokio::time::timeout(LAST_VIEW_TIMEOUT, connect).await.map_err(|_| {
                let waited = COORDINATOR_TIMEOUT + LAST_VIEW_TIMEOUT;
                anyhow::anyhow!("no coordinator of {coordinators} answered within {waited:?}")
            })?
        }
    };
    let fs = connected.map_err(|error| {
        client_error(error, format!("cannot join the cluster of {coordinators}"))
    })?;
    // The check also opens a volume, without which its inodes cannot be restored.
    if !is_takeover || fs.is_volume(&setup.mount.subtree) {
        check_subtree(&fs, &setup.mount.subtree).await?;
    }
    Ok(fs)
}

/// Checks that `subtree` is a directory of the namespace.
async fn check_subtree(fs: &FileSystem, subtree: &str) -> anyhow::Result<()> {
    if subtree == "/" {
        return Ok(());
    }
    let attr = fs.stat(subtree).await;
    let attr = attr.map_err(|error| client_error(error, format!("cannot mount {subtree}")))?;
    if !attr.is_dir() {
        return Err(UsageError(format!("cannot mount {subtree}: it is not a directory")).into());
    }
    Ok(())
}

/// Adds the failed action `doing` to `error`, and makes it a [`UsageError`] if a setting or URI was wrong.
pub(crate) fn client_error(error: ClientError, doing: String) -> anyhow::Error {
    let wrong_input = error.kind() == ErrorKind::Invalid;
    let error = anyhow::Error::new(error).context(doing);
    if wrong_input {
        UsageError(millpond_process::run::chain(&error)).into()
    } else {
        error
    }
}

/// Makes a wrong setting a [`UsageError`]. A mount point that cannot be used stays an ordinary failure.
fn mount_error(error: MountError) -> anyhow::Error {
    match error {
        MountError::Setting { .. } => UsageError(error.to_string()).into(),
        error => error.into(),
    }
}

/// Time that coordinators have to answer before a warning is logged.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Further time that the client has to start from its last view of the cluster, after [`COORDINATOR_TIMEOUT`].
const LAST_VIEW_TIMEOUT: Duration = Duration::from_secs(20);

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: MountArgs,
    }

    fn parse(line: &[&str]) -> Result<MountArgs, clap::Error> {
        let line = ["mount"].iter().chain(line);
        Line::try_parse_from(line).map(|line| line.args)
    }

    #[test]
    fn the_source_is_optional() {
        let alone = parse(&["s3://b/p", "/mnt"]).unwrap();
        let store = MountSource::Store("s3://b/p".to_owned());
        assert_eq!(alone.source, Some(store));
        assert_eq!(alone.dir, Path::new("/mnt"));
        let cluster = parse(&["--coordinator", "a:1,b:2", "/mnt"]).unwrap();
        assert_eq!((cluster.source, cluster.dir), (None, "/mnt".into()));
        assert_eq!(cluster.coordinator, ["a:1", "b:2"]);
    }

    #[test]
    fn a_source_and_a_cluster_exclude_each_other() {
        let error = parse(&["s3://b", "/mnt", "--coordinator", "a:1"]).unwrap_err();
        assert_eq!(error.kind(), clap::error::ErrorKind::ArgumentConflict);
        let error = parse(&["/mnt", "--option", "region=x"]).unwrap_err();
        assert_eq!(
            error.kind(),
            clap::error::ErrorKind::MissingRequiredArgument
        );
    }
}
