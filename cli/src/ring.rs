//! The `millpond ring` command: the owners and the cached copies of a file's blocks.

use clap::Subcommand;
use millpond_client::{BlockReport, LocationReport};
use millpond_proto::wire::frame::Tier;

use crate::connect::{ClusterArgs, normalize_path};
use crate::output::{self, PrintArgs, human};

/// Show which nodes own and cache the blocks of a file
#[derive(Debug, clap::Args)]
pub(crate) struct RingArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(subcommand)]
    command: RingCommand,
}

#[derive(Debug, Subcommand)]
enum RingCommand {
    Show(RingShowArgs),
}

/// List the blocks of a file, with their owners and cached copies
///
/// The owner of a block is the node that is responsible for caching it. The command loads nothing:
/// the nodes only report what they have.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond ring show /data/train/shard-00.tar
  millpond ring show /data/big.bin --from 100 --blocks 20 -o json")]
pub(crate) struct RingShowArgs {
    /// File in the cluster's namespace
    path: String,
    /// First block to show, counted from 0
    #[arg(long, value_name = "N", default_value_t = 0)]
    from: u64,
    /// Maximum number of blocks to show
    #[arg(long, value_name = "N", default_value_t = DEFAULT_BLOCKS)]
    blocks: u64,
    #[command(flatten)]
    output: PrintArgs,
}

/// Number of blocks that are shown by default.
pub(crate) const DEFAULT_BLOCKS: u64 = 256;

/// Runs `millpond ring show`.
pub(crate) async fn run(args: RingArgs) -> anyhow::Result<()> {
    let RingArgs { cluster, command } = args;
    let RingCommand::Show(args) = command;
    let path = normalize_path(&args.path)?;
    let session = cluster.file_system().await?;
    let range = args.from..args.from.saturating_add(args.blocks);
    let report = session.fs().reading().locate(&path, range).await;
    session.close().await;
    let report = report?;
    if args.output.is_json() {
        return output::json(&report);
    }
    print(&report)
}

/// Prints `report` as text.
pub(crate) fn print(report: &LocationReport) -> anyhow::Result<()> {
    let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".to_owned());
    output::line(format!(
        "{}  {}  {}",
        report.path,
        human(report.size),
        text(&report.version)
    ))?;
    output::line(format!("object {}", report.ufs))?;
    output::line(format!(
        "file {}  epoch {}  {} blocks of {}",
        text(&report.file_id),
        report.epoch,
        report.block_count,
        human(report.block_size),
    ))?;
    let mut table = output::table(&[">block", ">bytes", "owners", "cached"]);
    table.add_rows(report.blocks.iter().map(cells));
    output::line(table.trim_fmt())?;
    let shown = report.blocks.len() as u64;
    if shown < report.block_count {
        let rest = report.block_count - shown;
        output::line(format!(
            "{rest} more blocks: `millpond ring show` has --from and --blocks to show them"
        ))?;
    }
    Ok(())
}

/// Returns the table cells for a block.
fn cells(block: &BlockReport) -> [String; 4] {
    // "here" is the mount or the client that made the report.
    let here = match block.here {
        Tier::None => None,
        tier => Some(format!("here:{}", tier.name())),
    };
    let nodes = block.cached.iter();
    let mut cached: Vec<_> = here
        .into_iter()
        .chain(nodes.map(|c| format!("{}:{}", c.node, c.tier.name())))
        .chain(block.silent.iter().map(|node| format!("{node}:no answer")))
        .collect();
    if cached.is_empty() {
        cached.push("nowhere".to_owned());
    }
    [
        block.index.to_string(),
        block.bytes.to_string(),
        block.owners.join(" "),
        cached.join(" "),
    ]
}
