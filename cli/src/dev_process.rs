//! The processes of `millpond dev`: a coordinator and cache nodes that run this executable.
//!
//! One program is thus enough to try a whole cluster.

use millpond_cache_node::NodeArgs;
use millpond_coordinator::CoordinatorArgs;
use millpond_process::{Size, UsageError};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getppid};

/// Arguments of a coordinator that ends with its parent process.
#[derive(Debug, clap::Args)]
pub(crate) struct DevCoordinatorArgs {
    #[command(flatten)]
    parent: ParentArgs,
    #[command(flatten)]
    args: CoordinatorArgs,
}

/// Arguments of a cache node that ends with its parent process.
#[derive(Debug, clap::Args)]
pub(crate) struct DevNodeArgs {
    #[command(flatten)]
    parent: ParentArgs,
    #[command(flatten)]
    args: NodeArgs,
}

/// The flag that ties a process to its parent.
#[derive(Debug, clap::Args)]
struct ParentArgs {
    /// Process ID of the parent, whose end also ends this process
    #[arg(long, value_name = "PID")]
    parent: Option<i32>,
}

/// Runs a coordinator.
pub(crate) async fn coordinator(args: DevCoordinatorArgs) -> anyhow::Result<()> {
    args.parent.end_with_parent()?;
    millpond_coordinator::run_command(args.args).await?;
    Ok(())
}

/// Runs a cache node.
pub(crate) async fn node(args: DevNodeArgs) -> anyhow::Result<()> {
    args.parent.end_with_parent()?;
    millpond_cache_node::run_command(args.args).await?;
    Ok(())
}

impl DevNodeArgs {
    pub(crate) fn memory_limit(&self) -> Option<Size> {
        self.args.memory()
    }
}

impl ParentArgs {
    /// Makes the kernel kill this process when its parent ends, even if the parent crashes.
    ///
    /// # Errors
    /// If the parent has ended already.
    fn end_with_parent(&self) -> anyhow::Result<()> {
        let Some(parent) = self.parent else {
            return Ok(());
        };
        set_pdeathsig(Signal::SIGKILL)?;
        // The parent may have ended before the call took effect. Then the kernel sends no signal any more.
        if getppid() != Pid::from_raw(parent) {
            return Err(UsageError(format!("process {parent} did not start this one")).into());
        }
        Ok(())
    }
}
