//! The `coordinator` binary.

use std::process::ExitCode;

use clap::Parser;
use millpond_coordinator::{CoordinatorArgs, run_command};

/// Run a coordinator, which keeps a cluster's list of nodes, mount table and certificates
///
/// A coordinator that is started alone creates a new cluster. Cache nodes join it with
/// `cache-node --join HOST:7000`.
///
/// For high availability, run a group of three or five coordinators that share a secret. The group
/// works while a majority of them runs. Start each with --peers, or add one to a running group with
/// --join. The cluster's state is kept in --data-dir. No acknowledged change is lost as long as
/// that directory exists.
///
/// You can also give each setting in the --config file, or as an environment variable. For example,
/// MILLPOND_LISTEN sets `listen`, and MILLPOND_LOG__LEVEL sets `level` in the section `[log]`.
/// Flags override the environment, and the environment overrides the file.
#[derive(Parser)]
#[command(name = "coordinator", version)]
#[command(after_help = "Examples:
  coordinator
  coordinator --advertise 10.0.0.1:7000 --secret-file group.secret \\
      --peers 10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000
  coordinator --advertise 10.0.0.4:7000 --secret-file group.secret --join 10.0.0.1:7000")]
struct CoordinatorCli {
    #[command(flatten)]
    args: CoordinatorArgs,
}

fn main() -> ExitCode {
    let cli = CoordinatorCli::parse();
    millpond_process::run::main(None, None, run_command(cli.args))
}
