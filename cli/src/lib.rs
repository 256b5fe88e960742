//! The `millpond` program: its commands and their output.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! | module | holds |
//! |---|---|
//! | `cli`, `flag_order` | the list of commands; flags between their arguments |
//! | `reference` | shell completion scripts and man pages, generated from the command line |
//! | `connect` | flags and connections of commands that use a cluster or a store |
//! | `cluster_access` | the coordinators and credentials of a command that names none |
//! | `output` | everything that is printed |
//! | `mount` | `millpond mount`, `umount`, `run` and `upgrade` |
//! | `gateway` | the S3 endpoint for the files of a cluster |
//! | `csi` | the driver for Kubernetes |
//! | `local_mount` | access to mounts on this host through their control files |
//! | `stats`, `info` | activity of a mount; details of one file |
//! | `mounts` | the mount table |
//! | `fs` | commands that read and change files without a mount |
//! | `jobs`, `namespace_paths`, `path_list` | `load`, `free`, `pin`, `unpin` and `job`; their paths, which may be on a mount |
//! | `top`, `report`, `label` | usage and cost, now and in the past; the flag that names a client there |
//! | `explain` | the reason for slow reads |
//! | `look_up_cost` | the price of a mount's look-ups, and the option that saves them |
//! | `doctor`, `debug`, `access_log` | checks of host and cluster; support bundles; the requests of a mount |
//! | `format`, `fsck`, `volume`, `erasure` | making, checking and maintaining volumes and erasure-coded stores |
//! | `write_back` | changes that wait for the store |
//! | `snapshot` | fixed lists of the files of a data set |
//! | `gc` | unfinished uploads in a store |
//! | `status`, `ring`, `audit`, `locks` | the state of a cluster, its latest changes and its file locks |
//! | `nodes`, `coordinators`, `token`, `cert`, `backup` | administration of a cluster |
//! | `kubernetes` | the steps of the manifests that need the Kubernetes API |
//! | `dev` | a whole cluster on one host |
//! | `dev_process` | the processes that `dev` starts |
//! | `terminate` | the orderly end of a child process |

mod access_log;
mod audit;
mod backup;
mod cert;
mod cli;
mod cluster_access;
mod connect;
mod coordinators;
mod csi;
mod debug;
mod dev;
mod dev_process;
mod doctor;
mod erasure;
mod explain;
mod flag_order;
mod format;
mod fs;
mod fsck;
mod gateway;
mod gc;
mod help;
mod info;
mod jobs;
mod keys;
mod kubernetes;
mod label;
mod local_mount;
mod locks;
mod look_up_cost;
mod mistakes;
mod mount;
mod mounts;
mod namespace_paths;
mod node_transport;
mod nodes;
mod options;
mod output;
mod path_list;
mod reference;
mod report;
mod ring;
mod snapshot;
mod stats;
mod status;
mod terminate;
mod token;
mod top;
mod volume;
mod write_back;

/// Part of the memory limit of `millpond mount` that is not for data.
pub use mount::BESIDE_DATA as MEMORY_BESIDE_DATA;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};

/// Runs the program with the arguments `args`, of which the first is the program's name. Returns its exit code.
///
/// Other programs of this workspace call it to start mounts, coordinators and cache nodes from their own executable.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    run(args.into_iter().collect())
}

/// Returns the definition of the command line, with hidden commands and flags.
pub fn command_line() -> clap::Command {
    help::with_groups(cli::MillpondCli::command())
}

/// Runs the program with the arguments `args`.
// Separate from `main`, which is generic: the commands would otherwise be compiled again in each crate that calls it.
fn run(args: Vec<OsString>) -> ExitCode {
    if mount::helper::is_helper(args.first()) {
        return mount::helper::run(args.into_iter().skip(1));
    }
    if mount::job::witness::is_witness(args.first()) {
        return mount::job::witness::serve();
    }
    let (args, command) = mount::job::split_line(args);
    let matches = flag_order::parse(&args);
    let cli = matches.and_then(|matches| cli::MillpondCli::from_arg_matches(&matches));
    let cli = cli.unwrap_or_else(|error| mistakes::with_remedy(error, &args).exit());
    if let Some(run_args) = cli.run_args() {
        // Without the runtime's threads, with which no process can enter a namespace.
        return mount::job::run(run_args, &args, &command);
    }
    let mut differs = false;
    let code = millpond_process::run::main(cli.memory_limit(), cli.worker_threads(), async {
        let result = Box::pin(cli::run(cli)).await;
        differs = (result.as_ref()).is_err_and(|error| error.is::<snapshot::Differences>());
        if differs { Ok(()) } else { result }
    });
    if differs { ExitCode::FAILURE } else { code }
}
