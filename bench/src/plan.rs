//! Runs all scenarios, one after the other, for `all` and `check`.

use std::time::Instant;

use anyhow::Result;

use crate::goals::{Goal, judge};
use crate::measure::interrupt;
use crate::record::{GoalRow, Row, Status};
use crate::scenario::{CaseFilter, CommonArgs, Context};
use crate::{
    accelerators, checkpoint, control, epochs, faults, field, gateway, herd, hosts, limits, memory,
    peer, python, read, ring, scale, small_files, store,
};

/// Runs a scenario with its default flags.
type ScenarioFn = fn(&Context, CommonArgs) -> Result<Vec<Row>>;

/// All scenarios in the order in which they run. The most important figures come first, so that an interrupted run has
/// them.
const SCENARIOS: [(&str, ScenarioFn); 18] = [
    ("hosts", |c, a| {
        hosts::run(c, &hosts::HostsArgs::standard(a))
    }),
    ("read", |c, a| read::run(c, &read::ReadArgs::standard(a))),
    ("small-files", |c, a| {
        small_files::run(c, &small_files::SmallFilesArgs::standard(a))
    }),
    ("peer", |c, a| peer::run(c, &peer::PeerArgs::standard(a))),
    ("gateway", |c, common| {
        gateway::run(
            c,
            &gateway::GatewayBenchArgs {
                common,
                peers: false,
            },
        )
    }),
    ("herd", |c, a| herd::run(c, &herd::HerdArgs::standard(a))),
    ("epochs", |c, a| {
        epochs::run(c, &epochs::EpochsArgs::standard(a))
    }),
    ("faults", |c, a| {
        faults::run(c, &faults::FaultsArgs::standard(a))
    }),
    ("memory", |c, a| {
        memory::run(c, &memory::MemoryArgs::standard(a))
    }),
    ("accelerators", |c, a| {
        accelerators::run(c, &accelerators::AcceleratorsArgs::standard(a))
    }),
    ("checkpoint", |c, a| {
        checkpoint::run(c, &checkpoint::CheckpointArgs::standard(a))
    }),
    ("python", |c, a| {
        python::run(c, &python::PythonArgs::standard(a))
    }),
    ("store", |c, a| {
        store::run(c, &store::StoreArgs::standard(a))
    }),
    ("ring", |c, a| ring::run(c, &ring::RingArgs::standard(a))),
    ("scale", |c, a| {
        scale::run(c, &scale::ScaleArgs::standard(a))
    }),
    ("control", |c, a| {
        control::run(c, &control::ControlArgs::standard(a))
    }),
    ("field", |c, a| {
        field::run(c, &field::FieldArgs::standard(a))
    }),
    ("limits", |c, a| {
        limits::run(c, &limits::LimitsArgs::standard(a))
    }),
];

/// The cases that a run of all scenarios includes.
#[derive(Debug)]
pub enum Coverage {
    /// Every case of every scenario.
    Everything,
    /// Only the cases that goals need.
    Goals,
}

/// Runs the scenarios that `coverage` includes, and judges `goals` by their figures. Returns all figures and the
/// verdicts on the goals. A scenario that fails leaves a row that describes the failure, and the next one runs. `save`
/// receives all results so far after each scenario.
///
/// # Errors
/// Fails when interrupted, when no working directory can be created, or when `save` fails.
pub fn run(
    context: &Context,
    common: &CommonArgs,
    coverage: &Coverage,
    goals: &[Goal],
    save: impl Fn(&[Row], &[GoalRow]) -> Result<()>,
) -> Result<(Vec<Row>, Vec<GoalRow>)> {
    let mut figures = Vec::new();
    let mut judged = Vec::new();
    for (name, scenario) in SCENARIOS {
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
        // Each scenario has a working directory of its own, so that its data is removed before the
        // next one needs the disk.
        let found = scenario(&context.with_wanted(wanted)?, common.clone());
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
            let known = SCENARIOS.iter().any(|(name, _)| *name == goal.scenario);
            assert!(known, "{} needs {}", goal.id, goal.scenario);
        }
    }
}
