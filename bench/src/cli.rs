//! Command-line interface: parses the subcommand, runs it, and prints or saves the record.

use std::io::Write;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Parser, Subcommand};
use millpond_bench::goals::{Goal, Goals, judge};
use millpond_bench::measure::interrupt;
use millpond_bench::plan::{self, Coverage, Scenario};
use millpond_bench::record::{GoalRow, Row, RunRecord, RunRecorder, Status};
use millpond_bench::scenario::{CommonArgs, Context, OutputArgs};
use millpond_bench::verdict::Missed;
use millpond_bench::{compare, report, summary};
use millpond_process::shutdown;

/// Measures Millpond, or any other directory with the same code, in turn with the limits of this machine.
///
/// Each scenario starts the processes that it needs, runs the measured thing and its limit in turn, verifies bytes
/// during the run, and prints ratios.
#[derive(Debug, Parser)]
#[command(name = "millpond-bench", version, max_term_width = 100, after_help = EXAMPLES)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "\
Examples:
  Every goal, with little data; the worst ratios first:
    millpond-bench all --quick
  Everything, for a report to look at:
    millpond-bench all --out run.json && millpond-bench report run.json -o report.html
  Is this goal met?
    millpond-bench check hosts.loaders herd.bytes
  Another product's mount, by the same code:
    millpond-bench read --dir /mnt/other --pattern random --block-size 4KiB --jobs 4
  Did my change make anything worse?
    millpond-bench compare before.json after.json";

/// The subcommands. Clap takes the help of each from its arguments.
#[derive(Debug, Subcommand)]
enum Command {
    All(AllArgs),
    Check(CheckArgs),
    #[command(flatten)]
    Scenario(Box<Scenario>),
    Report(report::ReportArgs),
    Compare(compare::CompareArgs),
}

/// Run all scenarios and print one table of goals, the worst first.
///
/// With --quick it measures only the cases that goals need, with little data. Without it,
/// every case is measured, for hours on two cores. The file of --out is updated after each scenario.
#[derive(Debug, Clone, Args)]
struct AllArgs {
    /// Leave out these scenarios and their goals, separated by commas. `scale` takes longest
    #[arg(long, value_name = "SCENARIO", value_delimiter = ',', value_parser = parse_scenario)]
    skip: Vec<String>,
    #[command(flatten)]
    common: CommonArgs,
}

fn parse_scenario(name: &str) -> Result<String, String> {
    let names = plan::names();
    let found = names.iter().find(|known| *known == name).cloned();
    found.ok_or_else(|| format!("the scenarios are {}", names.join(", ")))
}

/// Measure the cases that some goals need, and exit with code 3 if a goal is missed.
#[derive(Debug, Clone, Args)]
struct CheckArgs {
    /// Goals, or families of goals like `hosts.far` [default: all]
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// List the goals without measuring
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the subcommand.
pub(crate) async fn run(cli: Cli) -> Result<()> {
    match cli.command {
        Command::All(args) => run_all(args).await,
        Command::Check(args) => run_check(args).await,
        Command::Scenario(scenario) => run_scenario(*scenario).await,
        Command::Report(args) => report::run(&args, &mut std::io::stdout().lock()),
        Command::Compare(args) => compare::run(&args, &mut std::io::stdout().lock()),
    }
}

/// Runs one scenario, judges the goals that its figures decide, and prints or saves the record.
async fn run_scenario(mut scenario: Scenario) -> Result<()> {
    let common = scenario.common().clone();
    let output = common.output.clone();
    let record = run_and_record(common, move |run| {
        let figures = scenario.run(&run.context)?;
        let decided = |goal: &&Goal| figures.iter().any(|row| goal.is_about(row));
        let goals = Goals::built_in()?;
        let rows = goals
            .all()
            .iter()
            .filter(decided)
            .map(|goal| judge(goal, &figures));
        Ok((rows.collect(), figures))
    })
    .await?;
    write_output(&record, &output)?;
    ensure_sound(&record)
}

/// Runs all scenarios, judges all goals, and prints or saves the record.
async fn run_all(args: AllArgs) -> Result<()> {
    let output = args.common.output.clone();
    let common = args.common.clone();
    let record = run_and_record(args.common, move |run| {
        let context = &run.context;
        let coverage = context.pick(Coverage::Everything, Coverage::Goals);
        let mut scenarios = plan::names();
        scenarios.retain(|name| !args.skip.contains(name));
        let mut goals = Goals::built_in()?.all().to_vec();
        goals.retain(|goal| scenarios.contains(&goal.scenario));
        let save = |figures: &[Row], rows: &[GoalRow]| run.save_progress(rows, figures);
        let (figures, rows) = plan::run(&scenarios, context, &common, &coverage, &goals, save)?;
        Ok((rows, figures))
    })
    .await?;
    write_output(&record, &output)?;
    ensure_sound(&record)
}

/// Measures what the selected goals need, prints or saves the record, and fails with [`Missed`] if a goal is missed.
/// With `--list`, only lists the goals.
async fn run_check(args: CheckArgs) -> Result<()> {
    let goals = Goals::built_in()?.select(&args.ids)?;
    if args.list {
        let mut out = std::io::stdout().lock();
        for goal in &goals {
            let by = goal
                .divided_by
                .as_ref()
                .map_or_else(String::new, |by| format!(" ÷ {by}"));
            let (sign, value) = (goal.comparison.sign(), goal.value);
            writeln!(
                out,
                "{:<28} {sign} {value:<5.2} {}/{} {}{by}",
                goal.id, goal.scenario, goal.case, goal.figure
            )?;
        }
        return Ok(());
    }
    let output = args.common.output.clone();
    let common = args.common.clone();
    let record = run_and_record(args.common, move |run| {
        let save = |figures: &[Row], rows: &[GoalRow]| run.save_progress(rows, figures);
        let (figures, rows) = plan::run(
            &plan::names(),
            &run.context,
            &common,
            &Coverage::Goals,
            &goals,
            save,
        )?;
        Ok((rows, figures))
    })
    .await?;
    write_output(&record, &output)?;
    ensure_sound(&record)?;
    let missed: Vec<&str> = record
        .goals
        .iter()
        .filter(|goal| !goal.met)
        .map(|goal| goal.id.as_str())
        .collect();
    if missed.is_empty() {
        return Ok(());
    }
    let count = record.goals.len();
    Err(Missed::new(format!(
        "{} of {count} goals missed: {}",
        missed.len(),
        missed.join(", ")
    ))
    .into())
}

/// A run in progress, of one scenario or of several.
struct ActiveRun {
    context: Context,
    recorder: RunRecorder,
    output: OutputArgs,
}

impl ActiveRun {
    /// Returns the record of the run with these results.
    fn record(&self, goals: Vec<GoalRow>, figures: Vec<Row>) -> RunRecord {
        let (label, settings) = (&self.output.label, self.context.settings());
        let record = self.recorder.record(label, settings, figures);
        RunRecord { goals, ..record }
    }

    /// Writes the results so far to the file of `--out`. Does nothing without that flag.
    fn save_progress(&self, goals: &[GoalRow], figures: &[Row]) -> Result<()> {
        match &self.output.out {
            Some(path) => self.record(goals.to_vec(), figures.to_vec()).save(path),
            None => Ok(()),
        }
    }
}

/// Runs `work` on a blocking thread, and returns its goals and figures as a record. SIGINT and SIGTERM end `work` at
/// its next interrupt check.
async fn run_and_record(
    common: CommonArgs,
    work: impl FnOnce(&ActiveRun) -> Result<(Vec<GoalRow>, Vec<Row>)> + Send + 'static,
) -> Result<RunRecord> {
    let mut working = tokio::task::spawn_blocking(move || -> Result<RunRecord> {
        let run = ActiveRun {
            context: Context::new(&common)?,
            recorder: RunRecorder::start(),
            output: common.output,
        };
        let (goals, figures) = work(&run)?;
        Ok(run.record(goals, figures))
    });
    let done = tokio::select! {
        done = &mut working => done,
        () = shutdown::signal() => {
            // The measurement ends by itself, so that its clusters and mounts are taken down.
            interrupt::interrupt();
            working.await
        }
    };
    done.context("the measurement panicked")?
}

/// Prints the record, as tables or with `--json` as JSON. With `--out`, also saves it to that file.
fn write_output(record: &RunRecord, output: &OutputArgs) -> Result<()> {
    if let Some(path) = &output.out {
        record.save(path)?;
    }
    let mut out = std::io::stdout().lock();
    if output.json {
        writeln!(out, "{}", serde_json::to_string(record)?)?;
    } else {
        write!(out, "{}", summary::tables(record))?;
    }
    Ok(())
}

/// Fails if operations of a measurement failed or returned wrong bytes, or a measurement as a whole has failed.
fn ensure_sound(record: &RunRecord) -> Result<()> {
    for row in &record.figures {
        let id = row.id();
        if let Some(mismatches) = row.proof.mismatches.filter(|count| *count > 0) {
            anyhow::bail!("{id}: {mismatches} bytes or files differ from their expected content");
        }
        let first = row.detail.first_error.as_deref().unwrap_or("unknown");
        ensure!(
            row.detail.errors == 0,
            "{id}: {} failed; the first: {first}",
            row.detail.errors
        );
        let why = row.note.as_deref().unwrap_or("unknown");
        ensure!(
            row.status != Status::Failed,
            "{id} could not be measured: {why}"
        );
    }
    Ok(())
}
