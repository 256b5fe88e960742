//! `millpond-bench`: measures Millpond, and any other file system, in turn with the limits of the machine.

mod cli;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;
use millpond_bench::cluster::{AS_MILLPOND, declare_millpond_mode, exit_with_parent};
use millpond_bench::gateway::bare_server::{self, AS_BARE_SERVER};
use millpond_bench::verdict;

fn main() -> ExitCode {
    // Clusters and limits run as child processes of this same executable, so that there is only one file to install.
    let mut args: Vec<OsString> = std::env::args_os().collect();
    if args.get(1).is_some_and(|arg| arg == AS_MILLPOND) {
        args.remove(1);
        // A cluster must not outlive the program that measures it, even if that is killed.
        exit_with_parent();
        return millpond::main(args);
    }
    if let [_, role, objects] = &args[..]
        && role == AS_BARE_SERVER
    {
        exit_with_parent();
        return bare_server::main(objects.to_string_lossy().into_owned());
    }
    declare_millpond_mode();
    verdict::main(cli::run(cli::Cli::parse()))
}
