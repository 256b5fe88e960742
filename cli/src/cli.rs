//! The command line of `millpond`: all commands, and the functions that run them.

use std::io;

use clap::{CommandFactory as _, Parser, Subcommand};
use millpond_process::logging::{self, LogArgs, LogConfig};
use millpond_process::{Size, shutdown, telemetry};

use crate::{
    access_log, audit, backup, cert, coordinators, csi, debug, dev, dev_process, doctor, explain,
    format, fs, fsck, gateway, gc, info, jobs, keys, kubernetes, locks, mount, mounts, nodes,
    reference, ring, snapshot, stats, status, token, top, volume, write_back,
};

/// A distributed block cache between object stores and GPU hosts
///
/// Start with `millpond dev`, which runs a whole cluster and a mount on this host.
///
/// A store is where your files are kept, such as an S3 bucket. `millpond mounts add` gives a store
/// a path in the cluster, such as /data. This is called a cluster mount, and all these paths form
/// the cluster's namespace. `millpond mount` shows the namespace, or a single store, as a directory
/// on this host.
#[derive(Debug, Parser)]
#[command(name = "millpond", version, propagate_version = true)]
#[command(max_term_width = 100, arg_required_else_help = true)]
pub(crate) struct MillpondCli {
    #[command(flatten)]
    log: LogArgs,
    #[command(subcommand)]
    command: MillpondCommand,
}

/// All commands. Each takes its help text from its arguments.
#[derive(Debug, Subcommand)]
enum MillpondCommand {
    Dev(Box<dev::DevArgs>),
    Mount(Box<mount::MountArgs>),
    Umount(mount::UmountArgs),
    Run(Box<mount::RunArgs>),
    Upgrade(mount::UpgradeArgs),
    Gateway(Box<gateway::GatewayArgs>),
    Csi(Box<csi::CsiArgs>),
    Stats(stats::StatsArgs),
    Info(info::InfoArgs),
    Load(jobs::LoadArgs),
    Free(jobs::FreeArgs),
    Pin(jobs::PinArgs),
    Unpin(jobs::UnpinArgs),
    Job(jobs::JobArgs),
    /// Sum up file sizes below a path, or show how much of it is cached
    Du {
        #[command(flatten)]
        cluster: crate::connect::ClusterArgs,
        #[command(flatten)]
        args: fs::du::DuArgs,
    },
    Top(top::TopArgs),
    Report(crate::report::ReportArgs),
    Explain(explain::ExplainArgs),
    Doctor(doctor::DoctorArgs),
    Debug(debug::DebugArgs),
    AccessLog(access_log::AccessLogArgs),
    Mounts(mounts::MountsArgs),
    Node(nodes::NodesArgs),
    Coordinators(coordinators::CoordinatorsArgs),
    Backup(backup::BackupArgs),
    Restore(backup::RestoreArgs),
    Token(token::TokenArgs),
    Keys(keys::KeysArgs),
    Cert(cert::CertArgs),
    Audit(audit::AuditArgs),
    Kubernetes(kubernetes::KubernetesArgs),
    Fs(fs::FsArgs),
    Snapshot(snapshot::SnapshotArgs),
    Gc(gc::GcArgs),
    Format(format::FormatArgs),
    Fsck(fsck::FsckArgs),
    Volume(volume::VolumeArgs),
    WriteBack(write_back::WriteBackArgs),
    Status(status::StatusArgs),
    Locks(locks::LocksArgs),
    Ring(ring::RingArgs),
    Completion(reference::CompletionArgs),
    Man(reference::ManArgs),
    #[command(hide = true)]
    DevCoordinator(Box<dev_process::DevCoordinatorArgs>),
    #[command(hide = true)]
    DevNode(Box<dev_process::DevNodeArgs>),
    #[command(hide = true)]
    ExamineMount(doctor::mount_facts::ExamineMountArgs),
    /// Print the version of the state that mounts pass to their next process
    #[command(hide = true)]
    TakeoverFormat,
}

impl MillpondCli {
    /// Returns the arguments of `millpond run`, if that is the command.
    pub(crate) fn run_args(&self) -> Option<&mount::RunArgs> {
        match &self.command {
            MillpondCommand::Run(args) => Some(args),
            _ => None,
        }
    }

    /// Returns the number of the runtime's threads; `None` for one for each CPU.
    pub(crate) fn worker_threads(&self) -> Option<usize> {
        // A thread for each CPU of a large host would be most of a supervisor's memory.
        let only_waits = matches!(&self.command, MillpondCommand::Mount(args) if args.only_waits());
        only_waits.then_some(2)
    }

    /// Returns the memory limit of this command. `None` if it has none, or if its settings are
    /// wrong, which the command then reports itself.
    pub(crate) fn memory_limit(&self) -> Option<Size> {
        match &self.command {
            MillpondCommand::Mount(args) => args.memory_limit(),
            MillpondCommand::Gateway(args) => args.memory_limit(&self.log),
            MillpondCommand::DevNode(args) => args.memory_limit(),
            _ => None,
        }
    }
}

/// Runs a command.
pub(crate) async fn run(cli: MillpondCli) -> anyhow::Result<()> {
    let MillpondCli { log, command } = cli;
    match command {
        // These run until a signal comes, and initialise their logs from their own settings.
        MillpondCommand::DevCoordinator(args) => Box::pin(dev_process::coordinator(*args)).await,
        MillpondCommand::DevNode(args) => dev_process::node(*args).await,
        MillpondCommand::Mount(args) => Box::pin(mount::run(*args)).await,
        MillpondCommand::Gateway(args) => gateway::run(*args, &log).await,
        MillpondCommand::Csi(args) => Box::pin(csi::run(*args, &log)).await,
        MillpondCommand::Dev(args) => {
            telemetry::init(
                &quiet_log(&log),
                "millpond-dev",
                args.otlp_endpoint.as_deref(),
            )?;
            dev::run(*args).await
        }
        // At a signal, it prints the last requests and switches the log off.
        MillpondCommand::AccessLog(args) => {
            init_log(&log)?;
            ignore_closed_pipe(access_log::run(args).await)
        }
        // Commands that copy files handle signals themselves: they abort uploads and keep partial downloads.
        MillpondCommand::Fs(args) if args.handles_signals() => {
            init_log(&log)?;
            ignore_closed_pipe(Box::pin(fs::run(args)).await)
        }
        short => {
            // Commands are cancelled by dropping them, so that their destructors remove temporary files and mounts.
            init_log(&log)?;
            let is_endless = matches!(short, MillpondCommand::Stats(_) | MillpondCommand::Top(_));
            tokio::select! {
                result = Box::pin(run_short(short)) => ignore_closed_pipe(result),
                () = shutdown::signal() => match is_endless {
                    true => Ok(()),
                    false => Err(anyhow::anyhow!("interrupted")),
                },
            }
        }
    }
}

/// Runs a command that ends by itself.
async fn run_short(command: MillpondCommand) -> anyhow::Result<()> {
    match command {
        MillpondCommand::Umount(args) => mount::run_umount(args).await,
        MillpondCommand::Upgrade(args) => mount::run_upgrade(args).await,
        MillpondCommand::TakeoverFormat => mount::print_takeover_format(),
        MillpondCommand::Stats(args) => stats::run(args).await,
        MillpondCommand::Info(args) => info::run(args).await,
        MillpondCommand::Load(args) => jobs::load(args).await,
        MillpondCommand::Free(args) => jobs::free(args).await,
        MillpondCommand::Pin(args) => jobs::pin(args).await,
        MillpondCommand::Unpin(args) => jobs::unpin(args).await,
        MillpondCommand::Job(args) => jobs::run(args).await,
        MillpondCommand::Du { cluster, args } => fs::du::run(args, &cluster).await,
        MillpondCommand::Top(args) => top::run(args).await,
        MillpondCommand::Report(args) => crate::report::run(args).await,
        MillpondCommand::Explain(args) => explain::run(args).await,
        MillpondCommand::Doctor(args) => doctor::run(args).await,
        MillpondCommand::ExamineMount(args) => doctor::mount_facts::run_child(args),
        MillpondCommand::Debug(args) => debug::run(args).await,
        MillpondCommand::Mounts(args) => mounts::run(args).await,
        MillpondCommand::Node(args) => nodes::run(args).await,
        MillpondCommand::Coordinators(args) => coordinators::run(args).await,
        MillpondCommand::Backup(args) => backup::backup(args).await,
        MillpondCommand::Restore(args) => backup::restore(args).await,
        MillpondCommand::Keys(args) => keys::run(args),
        MillpondCommand::Token(args) => token::run(args).await,
        MillpondCommand::Cert(args) => cert::run(args).await,
        MillpondCommand::Audit(args) => audit::run(args).await,
        MillpondCommand::Kubernetes(args) => kubernetes::run(args).await,
        MillpondCommand::Fs(args) => fs::run(args).await,
        MillpondCommand::Snapshot(args) => Box::pin(snapshot::run(args)).await,
        MillpondCommand::Gc(args) => gc::run(args).await,
        MillpondCommand::Format(args) => format::run(args).await,
        MillpondCommand::Fsck(args) => fsck::run(args).await,
        MillpondCommand::Volume(args) => volume::run(args).await,
        MillpondCommand::WriteBack(args) => Box::pin(write_back::run(args)).await,
        MillpondCommand::Status(args) => status::run(args).await,
        MillpondCommand::Locks(args) => locks::run(args).await,
        MillpondCommand::Ring(args) => ring::run(args).await,
        MillpondCommand::Completion(args) => {
            reference::print_completion(&args, &MillpondCli::command())
        }
        MillpondCommand::Man(args) => reference::write_man_pages(&args, MillpondCli::command()),
        MillpondCommand::Dev(_)
        | MillpondCommand::AccessLog(_)
        | MillpondCommand::Mount(_)
        | MillpondCommand::Run(_)
        | MillpondCommand::Gateway(_)
        | MillpondCommand::Csi(_)
        | MillpondCommand::DevCoordinator(_)
        | MillpondCommand::DevNode(_) => Ok(()),
    }
}

/// Initialises the log of a command that prints a result.
fn init_log(args: &LogArgs) -> anyhow::Result<()> {
    Ok(logging::init(&quiet_log(args))?)
}

/// Returns the log settings of a command that prints a result.
fn quiet_log(args: &LogArgs) -> LogConfig {
    // The result is what matters. Only what needs attention is logged beside it.
    args.config_or("warn")
}

/// Treats a closed output pipe as success.
fn ignore_closed_pipe(result: anyhow::Result<()>) -> anyhow::Result<()> {
    // A reader such as `head` closes the pipe when it has seen enough.
    match result {
        Err(error) if is_broken_pipe(&error) => Ok(()),
        other => other,
    }
}

/// Reports whether `error` was caused by a closed output pipe.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let pipe = |cause: &(dyn std::error::Error + 'static)| {
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        kind == Some(io::ErrorKind::BrokenPipe)
    };
    error.chain().any(pipe)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        MillpondCli::command().debug_assert();
    }

    /// clap gives a global flag the value of an argument that has its name in a subcommand.
    #[test]
    fn no_argument_of_a_subcommand_has_the_name_of_a_global_flag() {
        fn check(command: &clap::Command, above: &[&str]) {
            let flags: Vec<&str> = command
                .get_arguments()
                .filter_map(|a| a.get_long())
                .collect();
            for flag in above {
                let name = command.get_name();
                assert!(flags.contains(flag), "{name} does not accept --{flag}");
            }
            let global = command.get_arguments().filter(|arg| arg.is_global_set());
            let global: Vec<&str> = global.filter_map(|arg| arg.get_long()).collect();
            for sub in command.get_subcommands().filter(|c| c.get_name() != "help") {
                check(sub, &global);
            }
        }
        let mut program = MillpondCli::command();
        // Passes global flags on to subcommands.
        program.build();
        check(&program, &[]);
    }

    #[test]
    fn every_visible_command_shows_an_example() {
        fn check(command: &clap::Command, path: &str) {
            for sub in command.get_subcommands().filter(|c| !c.is_hide_set()) {
                let name = format!("{path} {}", sub.get_name());
                if sub.get_subcommands().next().is_some() {
                    check(sub, &name);
                } else {
                    let help = sub.clone().render_long_help().to_string();
                    assert!(help.contains("Example"), "{name} has no example:\n{help}");
                }
            }
        }
        check(&MillpondCli::command(), "millpond");
    }

    #[test]
    fn a_closed_output_pipe_is_no_error() {
        let closed = anyhow::Error::new(io::Error::from(io::ErrorKind::BrokenPipe));
        assert!(ignore_closed_pipe(Err(closed.context("cannot print"))).is_ok());
        assert!(ignore_closed_pipe(Err(anyhow::anyhow!("else"))).is_err());
    }
}
