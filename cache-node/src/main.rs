//! The `cache-node` command.

use std::process::ExitCode;

use clap::Parser;

use millpond_cache_node::{NodeArgs, run_command};

/// Run a cache node, which caches blocks of a cluster's files and serves them to clients
///
/// You can also give each setting in the --config file, or as an environment variable. For example,
/// MILLPOND_LISTEN sets `listen`, and MILLPOND_LOG__LEVEL sets `level` in the section `[log]`.
/// Flags override the environment, and the environment overrides the file.
#[derive(Debug, Parser)]
#[command(name = "cache-node", version)]
#[command(after_help = "Examples:
  cache-node --join 10.0.0.1:7000 --token-file node.token
  cache-node --join 10.0.0.1:7000 --disk /nvme0,/nvme1 --disk-capacity 900GiB")]
struct NodeCli {
    #[command(flatten)]
    args: NodeArgs,
}

fn main() -> ExitCode {
    let cli = NodeCli::parse();
    let memory = cli.args.memory();
    millpond_process::run::main(memory, None, run_command(cli.args))
}
