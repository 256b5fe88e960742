//! Runs as the report presents them: with distinct names, and each figure with the goal that it decides.

use std::collections::BTreeMap;

use anyhow::Result;

use super::style::run_class;
use crate::goals::{Goal, GoalComparison, Goals, judge, sort_worst_first};
use crate::measure::Spread;
use crate::record::{Better, GoalRow, Row, RunRecord, Status};

/// All runs of a report.
#[derive(Debug)]
pub(super) struct ReportView<'a> {
    pub(super) runs: Vec<RunView<'a>>,
}

/// One run of a report.
#[derive(Debug)]
pub(super) struct RunView<'a> {
    pub(super) record: &'a RunRecord,
    /// Label of the run. A number follows if several runs have the same label.
    pub(super) label: String,
    /// Verdicts on the goals of the run, the worst first.
    pub(super) goals: Vec<GoalRow>,
    /// Figures in the order of the run.
    pub(super) entries: Vec<FigureEntry<'a>>,
}

/// A figure with the goal that it decides.
#[derive(Debug)]
pub(super) struct FigureEntry<'a> {
    pub(super) row: &'a Row,
    pub(super) goal: Option<Goal>,
}

impl<'a> ReportView<'a> {
    /// Prepares `records` for a report. Fails if the built-in goals are malformed.
    pub(super) fn of(records: &'a [RunRecord]) -> Result<Self> {
        let goals = Goals::built_in()?;
        let labels = labels(records);
        let runs = records.iter().zip(labels);
        Ok(Self {
            runs: runs
                .map(|(record, label)| RunView::of(record, label, goals.all()))
                .collect(),
        })
    }

    /// Reports whether there are several runs.
    pub(super) const fn several(&self) -> bool {
        self.runs.len() > 1
    }

    /// Returns the CSS class that colours `run`.
    pub(super) fn class(&self, run: &RunView<'_>) -> String {
        let index = self.runs.iter().position(|other| std::ptr::eq(other, run));
        run_class(index.unwrap_or_default())
    }

    /// Returns the figures of all runs by id, in the order of their first appearance. Each has one entry per run, which
    /// is `None` if the run lacks the figure.
    pub(super) fn by_id(&self) -> Vec<(String, Vec<Option<&FigureEntry<'a>>>)> {
        let mut index: BTreeMap<String, usize> = BTreeMap::new();
        let mut all: Vec<(String, Vec<Option<&FigureEntry<'a>>>)> = Vec::new();
        for (number, run) in self.runs.iter().enumerate() {
            for entry in &run.entries {
                let id = entry.row.id();
                let place = *index.entry(id.clone()).or_insert_with(|| {
                    all.push((id, vec![None; self.runs.len()]));
                    all.len() - 1
                });
                all[place].1[number].get_or_insert(entry);
            }
        }
        all
    }
}

impl<'a> RunView<'a> {
    /// Prepares one record. `goals` are all goals of the project.
    fn of(record: &'a RunRecord, label: String, goals: &[Goal]) -> Self {
        let goal_of = |row: &Row| goals.iter().find(|goal| goal.is_about(row)).cloned();
        let entries: Vec<FigureEntry<'_>> = record
            .figures
            .iter()
            .map(|row| FigureEntry {
                row,
                goal: goal_of(row),
            })
            .collect();
        let mut goals: Vec<GoalRow> = if record.goals.is_empty() {
            // A record of a single scenario has no verdicts, but its figures decide some goals.
            let decided = entries.iter().filter_map(|entry| entry.goal.as_ref());
            decided.map(|goal| judge(goal, &record.figures)).collect()
        } else {
            record.goals.clone()
        };
        sort_worst_first(&mut goals);
        Self {
            record,
            label,
            goals,
            entries,
        }
    }

    /// Returns the names of the scenarios that the run has figures of, in the order of the run.
    pub(super) fn scenarios(&self) -> Vec<&str> {
        let mut scenarios: Vec<&str> = Vec::new();
        for entry in &self.entries {
            if !scenarios.contains(&entry.row.scenario.as_str()) {
                scenarios.push(&entry.row.scenario);
            }
        }
        scenarios
    }

    /// Returns the number of goals that are met.
    pub(super) fn met(&self) -> usize {
        self.goals.iter().filter(|goal| goal.met).count()
    }

    /// Returns the number of goals that were measured and missed.
    pub(super) fn missed(&self) -> usize {
        self.goals
            .iter()
            .filter(|goal| !goal.met && goal.ratio.is_some())
            .count()
    }

    /// Returns the number of goals without a figure. They count as missed, too.
    pub(super) fn without_figure(&self) -> usize {
        self.goals.len() - self.met() - self.missed()
    }
}

impl FigureEntry<'_> {
    /// Returns the ratio that the goal is about. Without a goal, returns the ratio to the limit, or the figure itself
    /// if it is a ratio.
    pub(super) fn ratio(&self) -> Option<&Spread> {
        let undivided = self
            .goal
            .as_ref()
            .is_some_and(|goal| goal.divided_by.is_none());
        let value = self.row.value.as_ref().filter(|_| self.row.unit == "ratio");
        let ratio = self.row.ratio.as_ref();
        if undivided {
            value.or(ratio)
        } else {
            ratio.or(value)
        }
    }

    /// Reports whether a higher ratio is better.
    pub(super) fn higher_is_better(&self) -> bool {
        match &self.goal {
            Some(goal) => goal.comparison == GoalComparison::AtLeast,
            None => self.row.better == Better::Higher,
        }
    }

    /// Returns the value that the goal demands of [`ratio`](Self::ratio), or `None` if the goal is not about a ratio.
    pub(super) fn goal_value(&self) -> Option<f64> {
        let goal = self.goal.as_ref()?;
        (goal.divided_by.is_some() || self.row.unit == "ratio").then_some(goal.value)
    }

    /// Reports whether the goal of the figure is met. Returns `None` if no goal is about it, or it was not measured.
    pub(super) fn met(&self) -> Option<bool> {
        let goal = self.goal.as_ref()?;
        let ratio = self.ratio()?;
        let sound = self.row.detail.errors == 0 && self.row.proof.mismatches.unwrap_or(0) == 0;
        Some(sound && goal.comparison.holds(ratio.median, self.goal_value()?))
    }

    /// Returns the score by which figures are sorted: 1 if the ratio equals the goal, or the limit if there is no goal,
    /// and less if it is worse. Returns `None` for a figure without a ratio.
    pub(super) fn score(&self) -> Option<f64> {
        let ratio = self.ratio()?.median;
        let sense = if self.higher_is_better() {
            GoalComparison::AtLeast
        } else {
            GoalComparison::AtMost
        };
        Some(sense.score(ratio, self.goal_value().unwrap_or(1.0)))
    }

    /// Reports whether the row has a measured value.
    pub(super) fn is_measured(&self) -> bool {
        self.row.status == Status::Measured && self.row.value.is_some()
    }

    /// Returns the name of the limit.
    pub(super) fn limit_name(&self) -> Option<&str> {
        self.row.limit.as_ref().map(|limit| limit.name.as_str())
    }
}

/// Returns the labels of the runs, numbered where several are equal.
fn labels(records: &[RunRecord]) -> Vec<String> {
    let shared = |label: &str| {
        records
            .iter()
            .filter(|record| record.label == label)
            .count()
            > 1
    };
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    let mut labels = Vec::with_capacity(records.len());
    for RunRecord { label, .. } in records {
        let number = seen.entry(label).or_default();
        *number += 1;
        labels.push(if shared(label) {
            format!("{label} #{number}")
        } else {
            label.clone()
        });
    }
    labels
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::RunRecorder;

    fn record(label: &str, rows: Vec<Row>) -> RunRecord {
        RunRecorder::start().record(label, BTreeMap::new(), rows)
    }

    fn herd_bytes(value: f64) -> Row {
        let value = Spread::once(value);
        Row::computed("herd", "16-clients", "bytes", "ratio", Better::Lower, value)
    }

    #[test]
    fn equal_labels_are_numbered() {
        let records = [
            record("a", vec![]),
            record("b", vec![]),
            record("a", vec![]),
        ];
        assert_eq!(labels(&records), ["a #1", "b", "a #2"]);
    }

    #[test]
    fn the_figures_of_a_single_scenario_decide_its_goals() {
        let records = [
            record("a", vec![herd_bytes(1.0)]),
            record("b", vec![herd_bytes(1.5)]),
        ];
        let view = ReportView::of(&records).unwrap();
        assert_eq!((view.runs[0].met(), view.runs[0].missed()), (1, 0));
        assert_eq!((view.runs[1].met(), view.runs[1].missed()), (0, 1));
        assert_eq!(view.runs[1].entries[0].met(), Some(false));
        assert!(view.runs[0].entries[0].score() > view.runs[1].entries[0].score());
    }

    #[test]
    fn figures_of_several_runs_are_grouped_by_id() {
        let other = Row::computed("s", "c", "f", "GB/s", Better::Higher, Spread::once(1.0));
        let records = [
            record("a", vec![herd_bytes(1.0)]),
            record("b", vec![other, herd_bytes(1.0)]),
        ];
        let view = ReportView::of(&records).unwrap();
        let by_id = view.by_id();
        let shape: Vec<_> = by_id
            .iter()
            .map(|(id, runs)| (id.as_str(), runs[0].is_some(), runs[1].is_some()))
            .collect();
        assert_eq!(
            shape,
            [
                ("herd/16-clients/bytes", true, true),
                ("s/c/f", false, true)
            ]
        );
    }

    #[test]
    fn wrong_bytes_miss_every_goal() {
        let mut row = herd_bytes(1.0);
        row.proof.mismatches = Some(1);
        let records = [record("a", vec![row])];
        assert_eq!(
            ReportView::of(&records).unwrap().runs[0].entries[0].met(),
            Some(false)
        );
    }
}
