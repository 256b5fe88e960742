//! The `millpond coordinators` command: administration of the group of coordinators.

use std::time::Duration;

use clap::Subcommand;
use comfy_table::Table;
use millpond_net::control::{ControlClient, ControlConfig};
use millpond_process::UsageError;
use millpond_proto::wire::pb;
use serde::Serialize;

use crate::connect::ClusterArgs;
use crate::output::{self, PrintArgs};

/// Time that a new coordinator has to receive the log.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(65);

/// List and change the coordinators of the cluster
///
/// A coordinator that is started with `coordinator --join` joins the group by itself.
#[derive(Debug, clap::Args)]
pub(crate) struct CoordinatorsArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(subcommand)]
    command: CoordinatorsCommand,
}

#[derive(Debug, Subcommand)]
enum CoordinatorsCommand {
    /// List the coordinators and their roles
    #[command(after_help = "Examples:
  millpond coordinators ls
  millpond coordinators ls --coordinator 10.0.0.1:7000,10.0.0.2:7000 -o json")]
    Ls(PrintArgs),
    Add(CoordinatorsAddArgs),
    Rm(CoordinatorsRmArgs),
    Transfer(CoordinatorsTransferArgs),
}

/// Add a coordinator that was started with --wait
///
/// It must have the group's secret. The command returns when the new coordinator has copied the
/// cluster's state and is a voting member.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  coordinator --wait --advertise 10.0.0.4:7000 --secret-file group.secret     # on 10.0.0.4
  millpond coordinators add 10.0.0.4:7000")]
pub(crate) struct CoordinatorsAddArgs {
    /// Address of the coordinator, as its --advertise says
    #[arg(value_name = "HOST:PORT")]
    addr: String,
    #[command(flatten)]
    output: PrintArgs,
}

/// Remove a coordinator from the group for good
///
/// Use this for a coordinator that is dead, or is about to be stopped. A majority of the others must be alive. Never
/// start the coordinator again with the same --data-dir.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  millpond coordinators rm 10.0.0.3:7000")]
pub(crate) struct CoordinatorsRmArgs {
    /// Address or ID, as `millpond coordinators ls` shows them
    // Not named `coordinator`: the global flag of this name would get its value.
    #[arg(value_name = "HOST:PORT|ID")]
    member: String,
    #[command(flatten)]
    output: PrintArgs,
}

/// Make another coordinator the leader
///
/// Use this before maintenance on the leader's host. Changes to the cluster wait for a few seconds.
/// Reads are not affected.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  millpond coordinators transfer 10.0.0.2:7000")]
pub(crate) struct CoordinatorsTransferArgs {
    /// Address or ID of the next leader
    // Not named `coordinator`: the global flag of this name would get its value.
    #[arg(value_name = "HOST:PORT|ID")]
    member: String,
    #[command(flatten)]
    output: PrintArgs,
}

/// The state of the coordinator that leads.
const LEADER: &str = "leader";

/// A coordinator, as it is printed.
#[derive(Debug, Serialize)]
pub(crate) struct CoordinatorRow {
    id: u64,
    addr: String,
    leads: bool,
    votes: bool,
    /// Number of log entries that it still lacks. `None` if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    behind: Option<u64>,
    /// `leader`, `follower`, `catching up` or `dead`.
    state: &'static str,
    version: String,
}

/// Runs `millpond coordinators`.
pub(crate) async fn run(args: CoordinatorsArgs) -> anyhow::Result<()> {
    let control = args.cluster.control()?;
    // These calls return after an election, or when a new coordinator has received the whole log.
    let patient = control.with_patience(ControlConfig {
        call_timeout: ENTRY_TIMEOUT,
        ..ControlConfig::default()
    })?;
    let (output, group) = match args.command {
        CoordinatorsCommand::Ls(output) => (output, control.coordinators().await?),
        CoordinatorsCommand::Add(args) => (args.output, patient.add_coordinator(&args.addr).await?),
        CoordinatorsCommand::Rm(args) => {
            let id = find_id(&control, &args.member).await?;
            (args.output, patient.remove_coordinator(id).await?)
        }
        CoordinatorsCommand::Transfer(args) => {
            let id = find_id(&control, &args.member).await?;
            (args.output, patient.transfer_lead(id).await?)
        }
    };
    let rows: Vec<_> = group.into_iter().map(CoordinatorRow::from).collect();
    output.print(&rows, CoordinatorRow::table(&rows).trim_fmt())
}

/// Returns the ID of the coordinator that `text` names by its ID or its address.
async fn find_id(control: &ControlClient, text: &str) -> anyhow::Result<u64> {
    if let Ok(id) = text.parse() {
        return Ok(id);
    }
    let group = control.coordinators().await?;
    let found = group.iter().find(|coordinator| coordinator.addr == text);
    let found = found.ok_or_else(|| {
        let all: Vec<&str> = group.iter().map(|known| &*known.addr).collect();
        UsageError(format!(
            "no coordinator has the address {text:?}; the group has {}",
            all.join(", ")
        ))
    })?;
    Ok(found.id)
}

impl CoordinatorRow {
    /// Reports whether the coordinator leads and answers.
    pub(crate) fn is_leader(&self) -> bool {
        self.state == LEADER
    }

    /// Returns a table of coordinators.
    pub(crate) fn table(rows: &[Self]) -> Table {
        let mut table = output::table(&["id", "address", "role", "behind", "version"]);
        table.add_rows(rows.iter().map(|row| {
            let behind = row.behind.map_or_else(|| "-".to_owned(), |n| n.to_string());
            [
                row.id.to_string(),
                row.addr.clone(),
                row.state.to_owned(),
                behind,
                output::or_dash(&row.version),
            ]
        }));
        table
    }
}

impl From<pb::Coordinator> for CoordinatorRow {
    fn from(info: pb::Coordinator) -> Self {
        // A coordinator that has just died is recorded as the leader until the others have elected another one.
        let state = match (info.silent, info.leads, info.votes) {
            (true, ..) => "dead",
            (_, true, _) => LEADER,
            (_, _, true) => "follower",
            _ => "catching up",
        };
        Self {
            id: info.id,
            addr: info.addr,
            leads: info.leads,
            votes: info.votes,
            behind: info.behind,
            state,
            version: info.release,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_that_does_not_answer_is_dead_whatever_it_was() {
        let row = |leads, votes, silent| {
            CoordinatorRow::from(pb::Coordinator {
                id: 7,
                addr: "10.0.0.1:7000".to_owned(),
                leads,
                votes,
                behind: None,
                release: String::new(),
                silent,
            })
        };
        assert_eq!(row(true, true, false).state, "leader");
        assert_eq!(row(false, true, false).state, "follower");
        assert_eq!(row(false, false, false).state, "catching up");
        assert_eq!(row(false, true, true).state, "dead");
        assert_eq!(row(true, true, true).state, "dead");
    }
}
