//! Judgement of goals by the figures of a run.

use super::file::{Goal, Goals, is_main};
use crate::record::{GoalRow, Row, Status};

/// Finds the figure that `goal` is about among `figures`, and returns the verdict on the goal. A goal without a figure
/// is missed.
pub fn judge(goal: &Goal, figures: &[Row]) -> GoalRow {
    let found = figures.iter().find(|row| goal.is_about(row));
    // A case that could not be measured has a single row, whichever figures it would have had.
    let instead = || {
        figures.iter().find(|row| {
            row.scenario == goal.scenario
                && row.status != Status::Measured
                && goal.case.starts_with(&row.case)
        })
    };
    match found.filter(|row| row.status == Status::Measured) {
        Some(row) => judge_figure(goal, row),
        None => missed_row(goal, found.or_else(instead)),
    }
}

/// Returns the verdict on a goal whose figure was measured, in `row`.
fn judge_figure(goal: &Goal, row: &Row) -> GoalRow {
    let value = row.value.as_ref();
    let decisive = match goal.divided_by {
        Some(_) => row.ratio.as_ref(),
        None => value,
    };
    let ratio = decisive.map(|spread| spread.median);
    let mut notes = Vec::new();
    if let Some(spread) = decisive
        && spread.values.len() > 1
    {
        notes.push(format!("{:.3} to {:.3}", spread.min, spread.max));
    }
    if ratio.is_none() {
        notes.push("its limit was not measured".to_owned());
    }
    // A file system that returns wrong bytes quickly must not meet a goal.
    let failed = row.detail.errors > 0 || row.proof.mismatches.unwrap_or(0) > 0;
    if failed {
        notes.push("reads failed or differed, so the figure does not count".to_owned());
    }
    notes.extend(row.note.clone());
    GoalRow {
        id: goal.id.clone(),
        value: value.map(|value| value.median),
        unit: row.unit.clone(),
        limit: row.limit.as_ref().map(|limit| limit.value.median),
        ratio,
        goal: goal_text(goal),
        met: !failed && ratio.is_some_and(|ratio| goal.comparison.holds(ratio, goal.value)),
        note: notes.join("; "),
    }
}

/// Returns the verdict on a goal without a figure. `row` has the reason, if there is one.
fn missed_row(goal: &Goal, row: Option<&Row>) -> GoalRow {
    let why = row.and_then(|row| row.note.clone());
    let note = match row.map(|row| row.status) {
        Some(Status::NotBuilt) => why.unwrap_or_else(|| "not built yet".to_owned()),
        Some(Status::Impossible) => format!("impossible here: {}", why.unwrap_or_default()),
        Some(Status::Failed) => format!("failed: {}", why.unwrap_or_default()),
        Some(Status::Measured) | None => "not measured".to_owned(),
    };
    GoalRow {
        id: goal.id.clone(),
        value: None,
        unit: String::new(),
        limit: None,
        ratio: None,
        goal: goal_text(goal),
        met: false,
        note,
    }
}

/// Formats the demand of a goal: `>= 0.90`.
fn goal_text(goal: &Goal) -> String {
    format!("{} {:.2}", goal.comparison.sign(), goal.value)
}

/// Sorts verdicts for display: the goals that users feel before the others. Among both, missed goals come before met
/// ones, and in each group the one that is furthest below its goal first. Missed goals without a figure follow the
/// other missed ones.
pub(crate) fn sort_worst_first(rows: &mut [GoalRow]) {
    let goals = Goals::built_in().ok();
    let score = |row: &GoalRow| {
        let mut goals = goals.as_ref()?.all().iter();
        let goal = goals.find(|goal| goal.id == row.id)?;
        Some(goal.comparison.score(row.ratio?, goal.value))
    };
    let key = |row: &GoalRow| score(row).unwrap_or(f64::MAX);
    let group = |row: &GoalRow| (!is_main(&row.id), row.met);
    rows.sort_by(|a, b| group(a).cmp(&group(b)).then(key(a).total_cmp(&key(b))));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::Spread;
    use crate::record::Better;

    fn goal(divided: bool) -> Goal {
        let divided = if divided { "divided_by = \"x\"\n" } else { "" };
        let text = format!(
            "[[goal]]\nid = \"a.b\"\nscenario = \"s\"\ncase = \"c/d\"\nfigure = \"f\"\n\
             comparison = \">=\"\nvalue = 0.9\n{divided}"
        );
        Goals::parse(&text).unwrap().all()[0].clone()
    }

    fn row(value: f64) -> Row {
        Row::computed("s", "c/d", "f", "GB/s", Better::Higher, Spread::once(value))
    }

    #[test]
    fn the_ratio_decides_a_goal_with_a_limit_and_the_value_any_other() {
        let judged = judge(
            &goal(true),
            &[row(5.0).with_limit_value("limit", Spread::once(10.0))],
        );
        assert_eq!(
            (judged.value, judged.limit, judged.ratio),
            (Some(5.0), Some(10.0), Some(0.5))
        );
        assert!(!judged.met);
        assert!(
            judge(
                &goal(true),
                &[row(9.5).with_limit_value("x", Spread::once(10.0))]
            )
            .met
        );
        assert!(
            !judge(&goal(true), &[row(5.0)]).met,
            "without a limit nothing is met"
        );
        assert!(judge(&goal(false), &[row(5.0)]).met);
    }

    #[test]
    fn main_goals_come_first_and_then_the_worst_and_those_without_a_figure_before_the_met() {
        let row = |id: &str, ratio: Option<f64>, met: bool| GoalRow {
            id: id.to_owned(),
            value: ratio,
            unit: "GB/s".to_owned(),
            limit: None,
            ratio,
            goal: ">= 0.90".to_owned(),
            met,
            note: String::new(),
        };
        let mut rows = [
            row("herd.gets", Some(1.0), true),
            row("gateway.warm.1m", Some(0.6), false),
            row("write.small", None, false),
            row("herd.bytes", Some(1.0), true),
            row("gateway.warm.4k", Some(0.3), false),
        ];
        sort_worst_first(&mut rows);
        assert_eq!(
            rows.each_ref().map(|row| row.id.as_str()),
            [
                "herd.bytes",
                "gateway.warm.4k",
                "gateway.warm.1m",
                "write.small",
                "herd.gets"
            ]
        );
    }

    #[test]
    fn a_figure_with_errors_or_wrong_bytes_does_not_count() {
        let mut bad = row(5.0);
        bad.detail.errors = 1;
        assert!(!judge(&goal(false), &[bad]).met);
        let mut bad = row(5.0);
        bad.proof.mismatches = Some(1);
        assert!(!judge(&goal(false), &[bad]).met);
    }

    #[test]
    fn a_goal_without_a_figure_is_missed_and_its_note_has_the_reason() {
        let none = judge(&goal(false), &[]);
        assert!(!none.met && none.note == "not measured");
        let whole_group = Row::unmeasured("s", "c", "f", Status::NotBuilt, "no such thing yet");
        let not_built = judge(&goal(false), &[whole_group]);
        assert!(!not_built.met);
        assert_eq!(not_built.note, "no such thing yet");
    }
}
