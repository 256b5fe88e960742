//! Rows with the effects of faults on readers.

use super::fixture::{Fault, FaultRun};
use crate::measure::{Histogram, Sample, Spread};
use crate::record::{Better, FigureProof, Latency, Row, RunDetail};

const SCENARIO: &str = "faults";
/// Figures of each case.
pub(super) const FIGURES: [&str; 4] = ["errors", "stall", "p99", "recover"];

/// The runs of one fault.
#[derive(Debug)]
pub(super) struct FaultRuns {
    pub(super) fault: Fault,
    pub(super) runs: Vec<FaultRun>,
    /// Description of the reads, for the notes.
    pub(super) what: String,
}

impl FaultRuns {
    /// Returns one row for each figure of the fault.
    pub(super) fn rows(&self) -> Vec<Row> {
        let case = self.fault.name();
        vec![
            self.errors(case, &[self]),
            self.stall(case),
            self.p99(case),
            self.recover(case),
        ]
    }

    /// Returns the row with the number of failed reads in all of `all`.
    fn errors(&self, case: &str, all: &[&Self]) -> Row {
        let errors = all.iter().flat_map(|runs| &runs.runs);
        let total: u64 = errors.map(|run| run.outcome.errors).sum();
        let row = Row::computed(
            SCENARIO,
            case,
            "errors",
            "reads",
            Better::Lower,
            Spread::once(total as f64),
        );
        let mut row = row.with_proof(proof(all)).with_note(self.what.clone());
        row.detail = detail(all);
        row
    }

    /// Returns the row with the duration of the longest read, and with the throughput over time.
    fn stall(&self, case: &str) -> Row {
        let stalls = self.runs.iter().map(|run| run.timeline.stall());
        let mut row = Row::computed(
            SCENARIO,
            case,
            "stall",
            "s",
            Better::Lower,
            spread(stalls.map(|stall| stall.as_secs_f64())),
        );
        row.detail = detail(&[self]);
        let last = self.runs.last();
        row.detail.series = last.map(|run| run.timeline.series());
        let row = row.with_proof(proof(&[self])).with_note(self.what.clone());
        let Some(last) = last else { return row };
        let kept = last.timeline.throughput_kept();
        row.with_extra("fault_at_seconds", last.at.0)
            .with_extra("healed_at_seconds", last.at.1)
            .with_extra("throughput_during_over_before", kept)
            .with_extra("ufs_requests_before", last.ufs_requests_before as f64)
            .with_extra("ufs_requests_from_fault_on", last.ufs_requests_after as f64)
            .with_extra("ufs_bytes_from_fault_on", last.ufs_bytes_after as f64)
    }

    /// Returns the row with the p99 of the latencies during the fault, and that before the fault as its limit.
    fn p99(&self, case: &str) -> Row {
        let during = self.runs.iter().map(|run| p99(&run.timeline.during()));
        let before = self.runs.iter().map(|run| p99(&run.timeline.before()));
        let mut row = Row::computed(SCENARIO, case, "p99", "µs", Better::Lower, spread(during));
        row.detail = detail(&[self]);
        let mut row = row
            .with_limit_value("the p99 of the same reads before the fault", spread(before))
            .with_proof(proof(&[self]))
            .with_note(self.what.clone());
        if let Some(limit) = &mut row.limit {
            let before = merged(&self.runs, |run| run.timeline.before());
            limit.detail.latency = Some(latency(before));
        }
        row
    }

    /// Returns the row with the time from the fault to the recovery.
    fn recover(&self, case: &str) -> Row {
        let seconds = |run: &FaultRun| {
            let recovered = run.timeline.recovered_after();
            recovered
                // Without a recovery, the time until the end of the run is a lower bound. The note
                // says so.
                .unwrap_or_else(|| run.timeline.watched())
                .as_secs_f64()
        };
        let never = |run: &FaultRun| run.timeline.recovered_after().is_none();
        let mut note = "from the fault to the first second with throughput and p99 within 1.2x of \
                        the worst second before it"
            .to_owned();
        if self.runs.iter().any(never) {
            note.push_str("; AT LEAST this long: no second was so good while it was watched");
        }
        let value = spread(self.runs.iter().map(seconds));
        let row =
            Row::computed(SCENARIO, case, "recover", "s", Better::Lower, value).with_note(note);
        let healed = self.runs.last();
        match healed.and_then(|run| run.timeline.recovered_after_heal()) {
            Some(healed) => row.with_extra("after_heal_seconds", healed.as_secs_f64()),
            None => row,
        }
    }
}

/// Returns the rows of the case `case`, which combines the faults `all`: the sum of their errors, the longest stall,
/// and the worst p99.
pub(super) fn worst_of(case: &str, all: &[&FaultRuns]) -> Vec<Row> {
    let worst = |figure: fn(&FaultRuns, &str) -> Row, key: fn(&Row) -> f64| {
        let rows = all.iter().map(|runs| (runs, figure(runs, case)));
        let worst = rows.max_by(|a, b| key(&a.1).total_cmp(&key(&b.1)));
        worst.map(|(runs, row)| {
            let note = format!("worst of the faults: {}; {}", runs.fault.name(), runs.what);
            row.with_note(note).with_proof(proof(all))
        })
    };
    let errors = all.first().map(|first| first.errors(case, all));
    let stall = worst(FaultRuns::stall, |row| median_or_zero(row.value.as_ref()));
    let p99 = worst(FaultRuns::p99, |row| median_or_zero(row.ratio.as_ref()));
    [errors, stall, p99].into_iter().flatten().collect()
}

fn median_or_zero(spread: Option<&Spread>) -> f64 {
    spread.map_or(0.0, |spread| spread.median)
}

/// Returns the spread of `values`, or zero without values.
fn spread(values: impl IntoIterator<Item = f64>) -> Spread {
    Spread::of(values).unwrap_or_default()
}

/// Returns the 99th percentile in µs.
fn p99(histogram: &Histogram) -> f64 {
    histogram.quantile(0.99).as_nanos() as f64 / 1e3
}

/// Returns the latencies of all runs. `part` chooses those of one run.
fn merged<'a>(
    runs: impl IntoIterator<Item = &'a FaultRun>,
    part: impl Fn(&FaultRun) -> Histogram,
) -> Histogram {
    let mut all = Histogram::default();
    for run in runs {
        all.merge(&part(run));
    }
    all
}

/// Returns the percentiles of a histogram.
fn latency(histogram: Histogram) -> Latency {
    Latency::of(&Sample {
        latency: histogram,
        ..Sample::default()
    })
}

/// Returns the details of all runs of the faults `all`. The latencies are those during a fault.
fn detail(all: &[&FaultRuns]) -> RunDetail {
    let runs = || all.iter().flat_map(|runs| &runs.runs);
    let during = merged(runs(), |run| run.timeline.during());
    let sum = |figure: fn(&FaultRun) -> u64| runs().map(figure).sum();
    RunDetail {
        bytes: sum(|run| run.outcome.verified),
        ops: sum(|run| run.outcome.reads.len() as u64),
        errors: sum(|run| run.outcome.errors),
        first_error: runs().find_map(|run| run.outcome.first_error.clone()),
        latency: Some(latency(during)),
        ..RunDetail::default()
    }
}

/// Returns the number of verified and of wrong bytes in all runs of the faults `all`.
fn proof(all: &[&FaultRuns]) -> FigureProof {
    let runs = || all.iter().flat_map(|runs| &runs.runs);
    FigureProof {
        verified_bytes: Some(runs().map(|run| run.outcome.verified).sum()),
        mismatches: Some(runs().map(|run| run.outcome.mismatches).sum()),
        ..FigureProof::default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::read_load::LoadResult;
    use super::super::timeline::{TimedRead, Timeline};
    use super::*;

    fn runs(fault: Fault, hang_ms: u64, errors: u64) -> FaultRuns {
        let ms = Duration::from_millis;
        let read = |end, took| TimedRead {
            end: ms(end),
            took: ms(took),
            bytes: 1024,
        };
        let mut reads: Vec<TimedRead> = (1..=200).map(|n| read(n * 10, 10)).collect();
        reads.push(read(2000 + hang_ms, hang_ms));
        let outcome = LoadResult {
            reads: reads.clone(),
            verified: 1024 * 201,
            errors,
            ..LoadResult::default()
        };
        FaultRuns {
            fault,
            runs: vec![FaultRun {
                timeline: Timeline::new(reads, ms(2001), ms(4000), ms(6000)),
                outcome,
                ufs_requests_before: 0,
                ufs_requests_after: 3,
                ufs_bytes_after: 9,
                at: (2.0, 4.0),
            }],
            what: "x".to_owned(),
        }
    }

    #[test]
    fn combined_faults_have_the_sum_of_errors_and_the_worst_of_the_rest() {
        let (kill, stop) = (runs(Fault::Kill, 500, 2), runs(Fault::Stop, 1500, 1));
        let rows = worst_of("kill-stop-cut", &[&kill, &stop]);
        let figures: Vec<&str> = rows.iter().map(|row| row.figure.as_str()).collect();
        assert_eq!(figures, ["errors", "stall", "p99"]);
        assert_eq!(rows[0].value.as_ref().unwrap().median, 3.0);
        assert_eq!(rows[1].value.as_ref().unwrap().median, 1.5);
        assert!(rows[1].note.as_ref().unwrap().contains("stop"));
        let ratio = rows[2].ratio.as_ref().unwrap().median;
        assert!((ratio - 150.0).abs() < 5.0, "{ratio}");
        assert_eq!(rows[2].proof.verified_bytes, Some(2 * 1024 * 201));
    }

    #[test]
    fn a_fault_has_a_row_for_each_figure_even_if_it_never_ended() {
        let rows = runs(Fault::Kill, 500, 0).rows();
        let figures: Vec<&str> = rows.iter().map(|row| row.figure.as_str()).collect();
        assert_eq!(figures, FIGURES);
        assert_eq!(rows[3].value.as_ref().unwrap().median, 3.999);
        assert!(rows[3].note.as_ref().unwrap().contains("AT LEAST"));
        assert!(rows[1].detail.series.is_some());
    }
}
