//! The list of scenarios, and the run of all, one after the other, for `all` and `check`.

use std::time::Instant;

use anyhow::Result;
use clap::{CommandFactory as _, Parser};

use crate::goals::{Goal, judge};
use crate::measure::interrupt;
use crate::record::{GoalRow, Row, Status};
use crate::scenario::{CaseFilter, CommonArgs, Context};

/// Declares [`Scenario`], with a variant for each module and its arguments.
macro_rules! scenarios {
    ($($variant:ident($module:ident::$args:ident),)*) => {
        /// A scenario with its flags. Clap takes the help of each from its arguments.
        #[derive(Debug, Parser)]
        #[allow(missing_docs, reason = "a comment would replace that help")]
        pub enum Scenario {
            $($variant(crate::$module::$args),)*
        }

        impl Scenario {
            /// Returns the flags that all scenarios have.
            pub const fn common(&mut self) -> &mut CommonArgs {
                match self {
                    $(Self::$variant(args) => &mut args.common,)*
                }
            }

            /// Measures the selected cases and returns their rows.
            ///
            /// # Errors
            /// For flags that make no sense, if the scenario as a whole fails, or when interrupted.
            pub fn run(&self, context: &Context) -> Result<Vec<Row>> {
                match self {
                    $(Self::$variant(args) => crate::$module::run(context, args),)*
                }
            }
        }
    };
}

// In the order in which `all` runs them. The most important figures come first, so that an interrupted run has them.
scenarios! {
    Hosts(hosts::HostsArgs),
    Read(read::ReadArgs),
    SmallFiles(small_files::SmallFilesArgs),
    Gateway(gateway::GatewayBenchArgs),
    Herd(herd::HerdArgs),
    Epochs(epochs::EpochsArgs),
    Faults(faults::FaultsArgs),
    Accelerators(accelerators::AcceleratorsArgs),
    Checkpoint(checkpoint::CheckpointArgs),
    Mounts(mounts::MountsArgs),
    Python(python::PythonArgs),
    Scale(scale::ScaleArgs),
    Control(control::ControlArgs),
    Soak(soak::SoakArgs),
}

/// Returns the names of the scenarios that `all` runs. `read` needs a target. The soak has no
/// figures of speed, and takes long.
pub fn names() -> Vec<String> {
    let command = Scenario::command();
    let names = command.get_subcommands().map(|it| it.get_name().to_owned());
    names
        .filter(|name| name != "read" && name != "soak")
        .collect()
}

/// The cases that a run of all scenarios includes.
#[derive(Debug)]
pub enum Coverage {
    /// Every case of every scenario.
    Everything,
    /// Only the cases that goals need.
    Goals,
}

/// Runs the cases that `coverage` includes of the scenarios with these `names`, and judges `goals` by their figures. Returns all figures and the
/// verdicts on the goals. A scenario that fails leaves a row that describes the failure, and the next one runs. `save`
/// receives all results so far after each scenario.
///
/// # Errors
/// Fails when interrupted, when no working directory can be created, or when `save` fails.
pub fn run(
    names: &[String],
    context: &Context,
    common: &CommonArgs,
    coverage: &Coverage,
    goals: &[Goal],
    save: impl Fn(&[Row], &[GoalRow]) -> Result<()>,
) -> Result<(Vec<Row>, Vec<GoalRow>)> {
    let mut figures = Vec::new();
    let mut judged = Vec::new();
    for name in names.iter().map(String::as_str) {
        let cases = goals
            .iter()
            .filter(|goal| goal.scenario == name)
            .map(|goal| &goal.case);
        let wanted = match coverage {
            Coverage::Everything => CaseFilter::all(),
            Coverage::Goals => CaseFilter::of(cases),
        };
        // An empty filter would select all cases.
        if matches!(coverage, Coverage::Goals) && wanted.cases().is_empty() {
            continue;
        }
        interrupt::check()?;
        context.step(name);
        let begun = Instant::now();
        let mut scenario = Scenario::try_parse_from(["", name])?;
        *scenario.common() = common.clone();
        // Each scenario has a working directory of its own, so that its data is removed before the
        // next one needs the disk.
        let found = scenario.run(&context.with_wanted(wanted)?);
        // An interrupted scenario must not leave a row that says that it failed.
        interrupt::check()?;
        tracing::info!(
            scenario = name,
            seconds = begun.elapsed().as_secs_f64(),
            "measured"
        );
        match found {
            Ok(rows) => figures.extend(rows),
            Err(error) => {
                tracing::warn!(scenario = name, error = format!("{error:#}"), "failed");
                figures.push(Row::unmeasured(
                    name,
                    "",
                    "",
                    Status::Failed,
                    format!("{error:#}"),
                ));
            }
        }
        judged = goals.iter().map(|goal| judge(goal, &figures)).collect();
        save(&figures, &judged)?;
    }
    Ok((figures, judged))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::goals::Goals;

    #[test]
    fn every_goal_has_a_scenario() {
        for goal in Goals::built_in().unwrap().all() {
            let known = names().contains(&goal.scenario);
            assert!(known, "{} needs {}", goal.id, goal.scenario);
        }
    }
}
