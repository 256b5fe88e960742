//! The `millpond fs` commands, which read and change files without a mount.

mod cat;
mod change;
mod cp;
pub(crate) mod du;
mod entry;
mod find;
mod glob;
mod local_files;
mod ls;
mod mv;
mod overlap;
mod prefetch;
mod refresh;
mod rm;
mod stat;
mod sync;
mod transfer;
mod tree_path;

use clap::Subcommand;

use self::change::InputPlacement;
use crate::connect::ClusterArgs;

/// Read and change files without a mount
///
/// A PATH such as /data/x is in the cluster's namespace. With --uri, it is in that store instead. A
/// URI such as s3://BUCKET/KEY names a file directly in a store. For `cp` and `sync`, paths that do
/// not begin with / are on this host.
#[derive(Debug, clap::Args)]
pub(crate) struct FsArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(subcommand)]
    command: FsCommand,
}

#[derive(Debug, Subcommand)]
enum FsCommand {
    Ls(ls::FsLsArgs),
    Stat(stat::StatArgs),
    Cat(cat::CatArgs),
    Cp(Box<cp::CpArgs>),
    Get(Box<cp::GetArgs>),
    Put(Box<cp::PutArgs>),
    Sync(Box<sync::SyncArgs>),
    Rm(rm::FsRmArgs),
    Mv(mv::MvArgs),
    Mkdir(change::MkdirArgs),
    Touch(change::TouchArgs),
    /// Replace the content of a file by standard input
    Write(change::WriteArgs),
    /// Append standard input to a file
    Append(change::WriteArgs),
    Du(du::DuArgs),
    Find(find::FindArgs),
    Prefetch(prefetch::PrefetchArgs),
    Refresh(refresh::RefreshArgs),
}

impl FsArgs {
    /// Reports whether the command handles signals itself, to end in order.
    pub(crate) const fn handles_signals(&self) -> bool {
        use FsCommand::{Cp, Get, Mv, Put, Sync};
        matches!(self.command, Cp(_) | Get(_) | Put(_) | Sync(_) | Mv(_))
    }
}

/// Runs `millpond fs`.
pub(crate) async fn run(args: FsArgs) -> anyhow::Result<()> {
    let cluster = &args.cluster;
    match args.command {
        FsCommand::Ls(args) => ls::run(args, cluster).await,
        FsCommand::Stat(args) => stat::run(args, cluster).await,
        FsCommand::Cat(args) => cat::run(args, cluster).await,
        FsCommand::Cp(args) => cp::cp(*args, cluster).await,
        FsCommand::Get(args) => cp::get(*args, cluster).await,
        FsCommand::Put(args) => cp::put(*args, cluster).await,
        FsCommand::Sync(args) => sync::run(*args, cluster).await,
        FsCommand::Rm(args) => rm::run(args, cluster).await,
        FsCommand::Mv(args) => mv::run(args, cluster).await,
        FsCommand::Mkdir(args) => change::mkdir(args, cluster).await,
        FsCommand::Touch(args) => change::touch(args, cluster).await,
        FsCommand::Write(args) => change::write(args, InputPlacement::Replace, cluster).await,
        FsCommand::Append(args) => change::write(args, InputPlacement::Append, cluster).await,
        FsCommand::Du(args) => du::run(args, cluster).await,
        FsCommand::Find(args) => find::run(args, cluster).await,
        FsCommand::Prefetch(args) => prefetch::run(args, cluster).await,
        FsCommand::Refresh(args) => refresh::run(args, cluster).await,
    }
}
