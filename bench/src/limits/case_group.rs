//! Measures cases that share a setup. If the setup has a *limit*, each case is measured in turn with it.

use std::time::Duration;

use anyhow::Result;

use super::SCENARIO;
use crate::measure::Sample;
use crate::record::{Figure, FigureProof, Row};
use crate::scenario::Context;

/// Runs groups of cases as often and as long as the context says.
pub(super) struct GroupRunner<'a>(pub(super) &'a Context);

/// Name of a case, and the quantity that it measures.
pub(super) type LimitCase = (&'static str, Figure);

/// Reads per second.
pub(super) const READS: Figure = Figure::Ops("reads/s");
/// Bytes per second.
pub(super) const BYTES: Figure = Figure::Throughput;

/// A setup that a group of cases shares.
pub(super) trait LimitBench {
    /// Runs the case with the name `case` once, for `duration`.
    ///
    /// # Errors
    /// If an operation fails.
    fn measure(&self, case: &str, duration: Duration) -> Result<Sample>;

    /// Returns name and setup of the limit that each case is divided by, or `None` if there is none.
    fn limit(&self) -> Option<(&str, &dyn LimitBench)> {
        None
    }

    /// Returns the results of the checks that were made during the setup and the runs.
    fn proof(&self) -> FigureProof;

    /// Returns the note for the rows, or `None` if they need no explanation.
    fn note(&self) -> Option<String> {
        None
    }
}

impl GroupRunner<'_> {
    /// Measures the wanted ones of `cases`, whose full names are `group/case`, on the setup that `set_up` returns.
    /// Returns a row for each. If none is wanted, `set_up` is not called.
    ///
    /// # Errors
    /// Fails when interrupted. Any other failure becomes a row that describes it.
    pub(super) fn group<B: LimitBench>(
        &self,
        group: &str,
        cases: &[LimitCase],
        set_up: impl FnOnce() -> Result<B>,
    ) -> Result<Vec<Row>> {
        let context = self.0;
        let figure = |(case, figure): &LimitCase| (format!("{group}/{case}"), figure.name());
        context.measure(SCENARIO, cases.iter().map(figure), || {
            context.step(group);
            let (bench, mut rows) = (set_up()?, Vec::new());
            for case in cases {
                let row = || Ok(vec![self.row(&bench, &figure(case).0, *case)?]);
                rows.extend(context.measure(SCENARIO, [figure(case)], row)?);
            }
            Ok(rows)
        })
    }

    /// Measures a case with the full name `name`.
    fn row(&self, bench: &dyn LimitBench, name: &str, (case, figure): LimitCase) -> Result<Row> {
        let context = self.0;
        let run = |bench: &dyn LimitBench| bench.measure(case, context.duration)?.without_errors();
        let mut row = if let Some((limit_name, limit)) = bench.limit() {
            let compared = context.compare((name, |_| run(bench)), (limit_name, |_| run(limit)))?;
            compared.row(SCENARIO, figure)
        } else {
            context.step(name);
            let samples = (0..context.runs).map(|_| run(bench));
            Row::measured(
                SCENARIO,
                name,
                figure,
                &samples.collect::<Result<Vec<_>>>()?,
            )
        };
        row.note = bench.note();
        Ok(row.with_proof(bench.proof()))
    }
}
