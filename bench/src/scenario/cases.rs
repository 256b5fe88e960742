//! The two things that all scenarios do with their cases: compare them with a limit, and say why one has no figure.

use anyhow::{Context as _, Error, Result};
use millpond_fuse::{MountError, preflight};
use millpond_process::UsageError;
use millpond_proto::ErrorKind;

use super::Context;
use crate::measure::{Arm, Sample, interleave, interrupt};
use crate::record::{Figure, Row, Status};

/// The error of a case that this machine or user cannot run. The message names what is missing.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Impossible(pub(crate) String);

/// Fails with [`Impossible`] if this process cannot mount.
pub(crate) fn need_fuse() -> Result<()> {
    let right = preflight::check_right().map_err(|why| Impossible(why.to_string()));
    Ok(right.map(drop)?)
}

/// The samples of a case and of its limit, which were measured in turn.
#[derive(Debug)]
pub(crate) struct Comparison {
    case: String,
    pub(crate) ours: Vec<Sample>,
    limit_name: String,
    pub(crate) limit: Vec<Sample>,
}

impl Comparison {
    /// Returns the row of the case with the quantity `figure`.
    pub(crate) fn row(&self, scenario: &str, figure: Figure) -> Row {
        let row = Row::measured(scenario, &self.case, figure, &self.ours);
        row.with_limit(&self.limit_name, figure, &self.limit)
    }
}

impl Context {
    /// Calls `run` if one of `figures` is wanted, and returns its wanted rows. Each of `figures` is a case with the name
    /// of a figure. If `run` fails, they get rows that say why, so that no goal is ever silently absent.
    ///
    /// # Errors
    /// A [`UsageError`] of `run`, or when interrupted.
    pub(crate) fn measure<'a>(
        &self,
        scenario: &str,
        figures: impl IntoIterator<Item = (impl Into<String>, &'a str)>,
        run: impl FnOnce() -> Result<Vec<Row>>,
    ) -> Result<Vec<Row>> {
        let figures = figures
            .into_iter()
            .map(|(case, figure)| (case.into(), figure));
        let figures: Vec<_> = figures
            .filter(|(case, _)| self.wanted.wants_any(case))
            .collect();
        if figures.is_empty() {
            return Ok(Vec::new());
        }
        let measured = run();
        // An interrupted case has not failed.
        interrupt::check()?;
        match measured {
            Ok(mut rows) => {
                rows.retain(|row| self.wanted.wants(&row.case));
                Ok(rows)
            }
            Err(error) if error.is::<UsageError>() => Err(error),
            Err(error) => {
                let (status, why) = (status_of(&error), millpond_process::run::chain(&error));
                let row = |(case, figure)| Row::unmeasured(scenario, case, figure, status, &why);
                Ok(figures.into_iter().map(row).collect())
            }
        }
    }

    /// Measures a case in turn with its limit. Each is a name, and a function that gets the number of the round.
    ///
    /// # Errors
    /// The first error of a run, or when interrupted.
    pub(crate) fn compare(
        &self,
        (case, mut ours): (&str, impl FnMut(usize) -> Result<Sample>),
        (limit_name, mut limit): (&str, impl FnMut(usize) -> Result<Sample>),
    ) -> Result<Comparison> {
        let arms = [
            (case, &mut ours as &mut dyn FnMut(usize) -> Result<Sample>),
            (limit_name, &mut limit),
        ];
        let mut arms = arms.map(|(name, run)| {
            Arm::new(name, move |round| {
                self.step(format!("{name}, run {}", round + 1));
                run(round)
            })
        });
        let samples = interleave(self.runs, &mut arms)?;
        let [ours, limit] = samples
            .try_into()
            .ok()
            .context("two arms have two results")?;
        let (case, limit_name) = (case.to_owned(), limit_name.to_owned());
        Ok(Comparison {
            case,
            ours,
            limit_name,
            limit,
        })
    }
}

/// Returns the status of a case that has ended with `error`.
fn status_of(error: &Error) -> Status {
    let is_impossible = error.chain().any(|cause| {
        // A user without the right to mount is no fault of this program.
        let refused = cause.downcast_ref::<MountError>().map(MountError::kind);
        cause.is::<Impossible>()
            || matches!(refused, Some(ErrorKind::Denied | ErrorKind::Unsupported))
    });
    if is_impossible {
        Status::Impossible
    } else {
        Status::Failed
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;
    use crate::scenario::{CaseFilter, CommonArgs};

    #[tokio::test]
    async fn wanted_cases_say_why_they_have_no_figure_and_others_do_not_run() {
        let mut context = Context::new(&CommonArgs::quick()).unwrap();
        context.wanted = CaseFilter::of(["a"]);
        let rows = |run: fn() -> Result<Vec<Row>>| {
            context.measure("s", [("a", "rate"), ("b", "rate")], run)
        };

        let failed = rows(|| bail!("the cable is out")).unwrap();
        assert_eq!(failed.iter().map(Row::id).collect::<Vec<_>>(), ["s/a/rate"]);
        assert_eq!(failed[0].status, Status::Failed);
        assert_eq!(failed[0].note.as_deref(), Some("the cable is out"));
        let impossible = rows(|| bail!(Impossible("no cable".into()))).unwrap();
        assert_eq!(impossible[0].status, Status::Impossible);
        assert!(rows(|| bail!(UsageError::new("--cable"))).is_err());
        let unwanted = context.measure("s", [("b", "rate")], || panic!("nobody wants it"));
        assert!(unwanted.unwrap().is_empty());
    }
}
