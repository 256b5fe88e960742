//! The `millpond top` command: usage and cost, live.

use std::cmp::Reverse;
use std::io::IsTerminal as _;
use std::time::Duration;

use millpond_proto::usage::{Usage, UsageRow, UsageTables};

use crate::connect::ClusterArgs;
use crate::output::{self, PrintArgs, human, printable};

/// Moves the cursor of a terminal to the top, and clears the screen.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";

/// Show who reads what, from which cache or store, and what the stores charge for it
///
/// On a terminal, the tables are updated until Ctrl-C. Otherwise they are printed once, unless you
/// give --count or --interval. Reads that the kernel answers from its page cache are not counted.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond top --count 1
  millpond top --by client --sort cost --count 1
  millpond top --json --count 1")]
pub(crate) struct TopArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Show only this table [default: all four]
    #[arg(long, value_enum)]
    by: Option<Table>,
    /// Column to sort the rows by
    #[arg(long, value_enum, default_value = "rate")]
    sort: Order,
    /// Maximum number of rows in each table [default: 10, or 50 with --by; all in JSON]
    #[arg(long, value_name = "N")]
    rows: Option<usize>,
    /// Time between two updates [default: 2s]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    interval: Option<Duration>,
    /// Exit after N updates
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    #[command(flatten)]
    output: PrintArgs,
}

/// A table of usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Table {
    /// By mount
    Mount,
    /// By the labels or the host name of clients
    Client,
    /// By cache node
    Node,
    /// By directory, at most two levels below a mount
    Prefix,
}

/// The order of rows. The largest comes first.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Order {
    /// Bytes read per second now
    Rate,
    /// Bytes read so far
    Bytes,
    /// Time that readers waited
    Wait,
    /// Requests to stores
    Requests,
    /// Price of the requests and bytes of stores
    Cost,
    /// Name, from A to Z
    Name,
}

/// Runs `millpond top`.
pub(crate) async fn run(args: TopArgs) -> anyhow::Result<()> {
    let control = args.cluster.control()?;
    let is_terminal = std::io::stdout().is_terminal();
    let is_live = is_terminal || args.interval.is_some();
    let count = args.count.unwrap_or(if is_live { u64::MAX } else { 1 });
    for update in 0..count {
        if update > 0 {
            tokio::time::sleep(args.interval.unwrap_or(Duration::from_secs(2))).await;
        }
        match control.usage().await {
            Ok(tables) => print(tables, &args, is_terminal && count > 1)?,
            // An election must not end a display that runs all day.
            Err(error) if update > 0 && error.kind() == millpond_proto::ErrorKind::Unavailable => {
                output::notice(error.to_string())
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Prints one update. JSON takes one line. Text `replaces` the last update, or follows it.
fn print(mut all: UsageTables, args: &TopArgs, replaces: bool) -> anyhow::Result<()> {
    let is_json = args.output.is_json();
    let text_rows = if args.by.is_some() { 50 } else { 10 };
    let most = args
        .rows
        .unwrap_or(if is_json { usize::MAX } else { text_rows });
    let mut text = Vec::new();
    for (table, name, rows) in [
        (Table::Mount, "mount", &mut all.mounts),
        (Table::Client, "client", &mut all.clients),
        (Table::Node, "node", &mut all.nodes),
        (Table::Prefix, "prefix", &mut all.prefixes),
    ] {
        let is_shown = args.by.is_none_or(|by| by == table);
        sort(rows, args.sort);
        rows.truncate(if is_shown { most } else { 0 });
        if is_shown && !is_json {
            text.push(render(name, rows));
        }
    }
    if is_json {
        all.scanning.clear();
        return Ok(output::line(serde_json::to_string(&all)?)?);
    }
    if replaces {
        output::bytes(CLEAR_SCREEN)?;
    }
    Ok(output::line(text.join("\n\n"))?)
}

/// Orders rows that come sorted by name.
fn sort(rows: &mut [UsageRow], order: Order) {
    rows.sort_by_key(|row| {
        Reverse(match order {
            Order::Rate => (row.per_minute.read_bytes, row.total.read_bytes),
            Order::Bytes => (row.total.read_bytes, 0),
            Order::Wait => (row.total.wait_us, 0),
            Order::Requests => (row.total.store_requests(), 0),
            // The bits of floats that are not negative sort like the floats.
            Order::Cost => (
                row.cost.unwrap_or_default().to_bits(),
                row.total.store_requests(),
            ),
            Order::Name => (0, 0),
        })
    });
}

/// Returns a table whose first column is called `name`.
fn render(name: &str, rows: &[UsageRow]) -> String {
    let mut table = output::table(&[
        name,
        ">now",
        ">read",
        ">client",
        ">node mem",
        ">node disk",
        ">store",
        ">waited",
        ">requests",
        ">from store",
        ">cost",
    ]);
    for UsageRow {
        name,
        total,
        per_minute,
        cost,
    } in rows
    {
        let share = |bytes| share(bytes, total);
        table.add_row([
            printable(name),
            format!("{}/s", human(per_minute.read_bytes / 60)),
            human(total.read_bytes),
            share(
                total
                    .client_memory_bytes
                    .saturating_add(total.client_disk_bytes),
            ),
            share(total.node_memory_bytes),
            share(total.node_disk_bytes),
            share(total.missed_bytes),
            format!("{:.1} s", total.wait_us as f64 / 1e6),
            total.store_requests().to_string(),
            human(total.store_read_bytes),
            cost.map_or_else(|| "-".to_owned(), |cost| format!("{cost:.4}")),
        ]);
    }
    table.to_string()
}

/// Returns the share of `bytes` in all that were read.
fn share(bytes: u64, total: &Usage) -> String {
    match total.read_bytes {
        0 => "-".to_owned(),
        all => format!("{:.0} %", 100.0 * bytes as f64 / all as f64),
    }
}
