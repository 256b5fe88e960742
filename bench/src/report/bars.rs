//! Section with ratios as bars, the worst first. Goal and limit are marked.

use maud::{Html, html};

use super::number;
use super::scale::Scale;
use super::style::run_class;
use super::view::{FigureEntry, ReportView};

/// Maximum length of a bar if more is better, in multiples of the limit.
// A single long bar would make all others too short to compare.
const MOST_OF_HIGHER: f64 = 1.5;
/// Maximum length of a bar if less is better, in multiples of the limit.
const MOST_OF_LOWER: f64 = 4.0;

/// Returns the section: first the ratios of which more is better, then those of which less is better.
pub(super) fn section(view: &ReportView<'_>) -> Html {
    let (higher, lower): (Vec<_>, Vec<_>) = figures_with_ratios(view)
        .into_iter()
        .partition(|case| case.iter().flatten().any(|entry| entry.higher_is_better()));
    html! {
        @if higher.is_empty() && lower.is_empty() {
            p.muted { "No figure of these runs has a limit." }
        }
        @if !higher.is_empty() {
            h3 { "Share of the limit" }
            p.muted { "More is better. At 1 the figure equals its limit." }
            (groups(view, higher, MOST_OF_HIGHER))
        }
        @if !lower.is_empty() {
            h3 { "Times the limit" }
            p.muted { "Less is better. At 1 the figure equals its limit." }
            (groups(view, lower, MOST_OF_LOWER))
        }
    }
}

/// One figure in each run, or `None` for a run without it.
type CaseEntries<'v, 'a> = Vec<Option<&'v FigureEntry<'a>>>;

/// Returns all figures that have a ratio in some run, the worst first.
fn figures_with_ratios<'v, 'a>(view: &'v ReportView<'a>) -> Vec<CaseEntries<'v, 'a>> {
    let worst = |case: &CaseEntries<'_, '_>| {
        let scores = case.iter().flatten().filter_map(|entry| entry.score());
        scores.fold(f64::INFINITY, f64::min)
    };
    let mut cases: Vec<_> = view.by_id().into_iter().map(|(_, runs)| runs).collect();
    cases.retain(|case| case.iter().flatten().any(|entry| entry.ratio().is_some()));
    cases.sort_by(|a, b| worst(a).total_cmp(&worst(b)));
    cases
}

/// Returns the bars of the figures that decide a goal, followed by those of the others in a collapsed part. `most` is
/// the ratio at which bars are cut off.
fn groups(view: &ReportView<'_>, cases: Vec<CaseEntries<'_, '_>>, most: f64) -> Html {
    let has_goal = |case: &CaseEntries<'_, '_>| {
        case.iter()
            .flatten()
            .any(|entry| entry.goal_value().is_some())
    };
    let (goals, others): (Vec<_>, Vec<_>) = cases.into_iter().partition(has_goal);
    html! {
        @if goals.is_empty() {
            (group(view, &others, most))
        } @else {
            (group(view, &goals, most))
            @if !others.is_empty() {
                details {
                    summary { (others.len()) " more without a goal" }
                    (group(view, &others, most))
                }
            }
        }
    }
}

/// Returns the bars of `cases` on a common axis, which ends at `most`, or above the highest goal if that is higher.
fn group(view: &ReportView<'_>, cases: &[CaseEntries<'_, '_>], most: f64) -> Html {
    let entries = || cases.iter().flatten().flatten();
    let longest = entries()
        .filter_map(|entry| Some(entry.ratio()?.median))
        .fold(1.0, f64::max);
    let goal = entries()
        .filter_map(|entry| entry.goal_value())
        .fold(1.0, f64::max);
    let scale = Scale::from_zero((longest.min(most) * 1.04).max(goal * 1.1));
    html! {
        div.axis aria-hidden="true" {
            div.track {
                @for tick in scale.ticks(5) {
                    span style=(format!("left:{}", scale.percent(tick))) { (number::tick(tick)) }
                }
            }
        }
        ul.bars {
            @for case in cases {
                li style=(format!("--strips:{}", case.iter().flatten().count())) {
                    @if let Some(entry) = case.iter().flatten().next() { (name(entry)) }
                    @for (run, entry) in case.iter().enumerate() {
                        @if let Some(entry) = entry { (bar(view, run, entry, &scale)) }
                    }
                }
            }
        }
    }
}

/// Returns the text beside the bars of a figure: its case, its name and its limit.
fn name(entry: &FigureEntry<'_>) -> Html {
    let row = entry.row;
    html! {
        div.what {
            span.case { (row.scenario) " " (row.case) }
            span.of {
                (row.figure)
                @if let Some(limit) = entry.limit_name() { " ÷ " (limit) }
            }
        }
    }
}

/// Returns the bar of one figure in the run with the index `run`, or nothing if it has no ratio there.
fn bar(view: &ReportView<'_>, run: usize, entry: &FigureEntry<'_>, scale: &Scale) -> Html {
    let Some(ratio) = entry.ratio() else {
        return html! {};
    };
    let verdict = verdict(entry);
    // With several runs, the colour names the run and cannot show the verdict as well.
    let class = match (view.several(), entry.met()) {
        (true, _) => run_class(run),
        (false, Some(true)) => "met".to_owned(),
        (false, Some(false)) => "missed".to_owned(),
        (false, None) => "plain".to_owned(),
    };
    let label = &view.runs[run].label;
    let words = format!(
        "{label}, {} {}: {} {}{}",
        entry.row.case,
        entry.row.figure,
        number::ratio(ratio.median),
        number::noise(ratio),
        verdict
            .as_ref()
            .map_or_else(String::new, |verdict| format!(", {}", verdict.words)),
    );
    html! {
        svg.track role="img" aria-label=(words) {
            title { (words) }
            @for tick in scale.ticks(5) {
                @let x = scale.percent(tick);
                line.grid x1=(x) x2=(x) y1="0" y2="100%" {}
            }
            rect class=(format!("bar {class}")) x="0" y="20%" height="60%" rx="2"
                width=(scale.percent(ratio.median)) {}
            @if ratio.values.len() > 1 {
                line.spread x1=(scale.percent(ratio.min)) x2=(scale.percent(ratio.max))
                    y1="50%" y2="50%" {}
            }
            @if scale.at(ratio.median) >= 1.0 {
                // Marks a bar that is cut off.
                line.beyond x1="96%" x2="98%" y1="90%" y2="10%" {}
            }
            line.limit x1=(scale.percent(1.0)) x2=(scale.percent(1.0)) y1="0" y2="100%" {}
            @if let Some(goal) = entry.goal_value() {
                line.goal x1=(scale.percent(goal)) x2=(scale.percent(goal)) y1="0" y2="100%" {}
            }
        }
        div.figure {
            b { (number::ratio(ratio.median)) }
            @if let Some(verdict) = verdict {
                " " span class=(verdict.class) { (verdict.mark) " " (verdict.goal) }
            }
            @if view.several() { span.run { (label) } }
        }
    }
}

/// The mark beside a bar that shows whether its goal is met.
struct GoalMark {
    class: &'static str,
    mark: &'static str,
    goal: String,
    words: String,
}

/// Returns the mark for a figure, or `None` if no goal is about it.
fn verdict(entry: &FigureEntry<'_>) -> Option<GoalMark> {
    let (met, value) = (entry.met()?, entry.goal_value()?);
    let sign = if entry.higher_is_better() {
        "≥"
    } else {
        "≤"
    };
    let goal = format!("{sign} {value:.2}");
    let (class, mark, word) = if met {
        ("met", "✓", "meets")
    } else {
        ("missed", "✗", "misses")
    };
    Some(GoalMark {
        class,
        mark,
        words: format!("{word} the goal {goal}"),
        goal,
    })
}
