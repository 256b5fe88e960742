//! Cases of a target that the user names: each order, size and number of jobs, in turn with the same reads of local
//! files.

use std::sync::Arc;

use anyhow::Result;

use super::SCENARIO;
use super::args::{ReadArgs, TargetKind};
use super::target::{ReadTarget, non_empty_files};
use crate::measure::{Arm, Spread, interleave};
use crate::record::{Better, FigureProof, Row};
use crate::scenario::Context;
use crate::workload::verify::{self, VerifyResult};
use crate::workload::{
    DataSource, FileInfo, ReadPattern, ReadShape, ReadWorkload, RunLength, SeededFiles,
    first_bytes, pages, total_bytes,
};

/// Maximum size in bytes of the local files that the target is compared with.
pub(crate) const LOCAL_BYTES: u64 = 1 << 30;
/// Maximum number of files whose pages are counted when nothing is dropped.
const COUNTED_FILES: usize = 4096;
/// Name of the limit in rows.
const LIMIT: &str = "local files, read likewise";

/// Measures all cases of the target that the user names, and returns their rows.
///
/// # Errors
/// If it cannot be opened or listed, or the local files cannot be written.
pub(super) fn run(context: &Context, args: &ReadArgs, kind: TargetKind) -> Result<Vec<Row>> {
    let target = ReadTarget::open(context, args, kind)?;
    let files = non_empty_files(&target)?;
    context.step("writing the local files to compare with");
    let local = SeededFiles::write(
        &context.new_dir("local")?,
        first_bytes(&files, LOCAL_BYTES),
        context.seed,
    )?;
    let mut cases = TargetCases {
        context,
        args,
        local: local.source(),
        local_files: Arc::clone(local.files()),
        target,
        files,
    };
    let mut rows = cases.measure()?;
    if let Some(verified) = cases.verify() {
        verify::add_to_rows(&verified, &mut rows);
    }
    rows.extend(relation_rows(&rows, args, &cases.prefix()));
    Ok(rows)
}

/// Returns when a run ends, as the flags say.
fn run_length(args: &ReadArgs, context: &Context) -> RunLength {
    // A cold run ends after one pass at the latest, because everything is cached by then.
    match args.common.duration {
        _ if args.pass => RunLength::Pass,
        Some(time) if args.cold => RunLength::PassWithin(time),
        None if args.cold => RunLength::Pass,
        _ => RunLength::Time(context.duration),
    }
}

/// The target, and the local files that it is compared with.
struct TargetCases<'a> {
    context: &'a Context,
    args: &'a ReadArgs,
    target: ReadTarget<'a>,
    files: Arc<[FileInfo]>,
    local: DataSource,
    local_files: Arc<[FileInfo]>,
}

impl TargetCases<'_> {
    /// Returns the common beginning of the case names: `dir/warm`.
    fn prefix(&self) -> String {
        let state = if self.args.cold { "cold" } else { "warm" };
        format!("{}/{state}", self.target.name())
    }

    /// Measures the wanted cases, and returns their rows.
    fn measure(&mut self) -> Result<Vec<Row>> {
        if !self.args.cold {
            self.warm_up()?;
        }
        let mut rows = Vec::new();
        for shape in self.args.shapes() {
            let case = format!("{}/{}", self.prefix(), shape.name());
            if self.context.wanted.wants(&case) {
                rows.push(self.measure_case(case, shape)?);
            }
        }
        Ok(rows)
    }

    /// Empties the caches that can be emptied, then reads all files of the target and all local files once without
    /// measuring it.
    fn warm_up(&mut self) -> Result<()> {
        self.context.step("dropping caches");
        // Pages that a writer has left are read at another speed than those that a reader has left.
        self.target.drop_caches(&self.files)?;
        self.local.drop_pages(&self.local_files)?;
        let both = [
            (&self.local, &self.local_files),
            (self.target.source(), &self.files),
        ];
        for (source, files) in both {
            self.context.step("warming up");
            let all = ReadWorkload::new(files, ReadShape::SEQUENTIAL, self.context.seed);
            all.run(source, RunLength::Pass, &[])?;
        }
        Ok(())
    }

    /// Measures reads of the order and size `shape` in turn with the same reads of the local files. Returns the row of
    /// `case`.
    fn measure_case(&mut self, case: String, shape: ReadShape) -> Result<Row> {
        let Self {
            context,
            args,
            target,
            files,
            local,
            local_files,
        } = self;
        let (length, cold) = (run_length(args, context), args.cold);
        let workload = |files| {
            let mut workload = ReadWorkload::new(files, shape, context.seed);
            workload.stride = args.stride.unwrap_or(workload.stride);
            workload
        };
        let (ours, theirs) = (workload(files), workload(local_files));
        let pids = target.pids();
        let before = target.ufs_usage()?;
        let mut kernel_cache = None;
        let local_run = |round: usize, what: &str| {
            context.step(format!("{case}, run {}, {what}", round + 1));
            if cold {
                local.drop_pages(local_files)?;
            }
            theirs.run(local, length, &[])
        };
        let samples = interleave(
            context.runs,
            &mut [
                Arm::new(LIMIT, |round| local_run(round, LIMIT)),
                Arm::new(case.clone(), |round| {
                    if cold {
                        context.step(format!("{case}, run {}, dropping caches", round + 1));
                        kernel_cache = target.drop_caches(files)?;
                    }
                    context.step(format!("{case}, run {}", round + 1));
                    ours.run(target.source(), length, &pids)
                }),
                // The same local files once more. The ratio of two equal things shows the error of the method.
                Arm::new("the instrument", |round| local_run(round, "once more")),
            ],
        )?;
        // Counting the pages opens and maps every file.
        if let (false, Some(dir), true) =
            (cold, target.source().dir(), files.len() <= COUNTED_FILES)
        {
            kernel_cache = Some(pages::kept_pages(dir, files)?);
        }
        let after = target.ufs_usage()?;
        let figure = shape.figure();
        let [limit, ours, again] = &samples[..] else {
            anyhow::bail!("three arms make three lists of samples");
        };
        let used = before.zip(after).map(|(before, after)| after - before);
        let row = Row::measured(SCENARIO, case, figure, ours)
            .with_limit(LIMIT, figure, limit)
            .with_proof(FigureProof {
                ufs_requests: used.map(|used| used.requests),
                ufs_bytes: used.map(|used| used.bytes),
                kernel_cache,
                ..FigureProof::default()
            });
        let mut notes = Vec::new();
        let itself = Row::measured(SCENARIO, "", figure, again).with_limit(LIMIT, figure, limit);
        if let Some(itself) = itself.ratio {
            notes.push(format!(
                "the instrument's own error: the local files against themselves, in the same \
                 rounds, {:.3} ({:.3} to {:.3})",
                itself.median, itself.min, itself.max
            ));
        }
        if cold {
            notes.push(target.cache_note().to_owned());
        }
        if local_files.len() != files.len() || total_bytes(local_files) != total_bytes(files) {
            notes.push(format!(
                "compared with the first {} MiB only",
                total_bytes(local_files) >> 20
            ));
        }
        Ok(row.with_note(notes.join("; ")))
    }

    /// Compares every byte of the target with the directory that the user names, or returns `None` if there is none.
    fn verify(&self) -> Option<VerifyResult> {
        let dir = self.args.verify_against.as_ref()?;
        self.context.step("comparing every byte");
        Some(verify::compare_with_dir(
            self.target.source(),
            &self.files,
            dir,
        ))
    }
}

/// Returns additional rows that compare cases in `rows` with each other, as far as both were measured: one job with the
/// best number of jobs, and other orders with sequential reads.
fn relation_rows(rows: &[Row], args: &ReadArgs, prefix: &str) -> Vec<Row> {
    let throughput = |shape: ReadShape| {
        let case = format!("{prefix}/{}", shape.name());
        let row = rows.iter().find(|row| row.case == case)?;
        row.detail.gb_per_second.clone()
    };
    let ratio = |case: String, figure: &str, value: &Spread, of: &Spread, name: &str| {
        let ratio = Spread::ratio(value, of)?;
        let row = Row::computed(SCENARIO, case, figure, "ratio", Better::Higher, ratio);
        Some(row.with_note(format!("{name}, in GB/s")))
    };
    let shapes = args.shapes();
    let mut found = Vec::new();
    for shape in &shapes {
        let reads = shape.name_without_jobs();
        let case = format!("{prefix}/{reads}");
        if shape.jobs == 1 {
            let all = shapes
                .iter()
                .filter(|other| other.name_without_jobs() == reads);
            let all: Vec<_> = all.filter_map(|other| throughput(*other)).collect();
            let best = best_per_round(&all);
            if let (Some(one), Some(best), true) = (throughput(*shape), best, all.len() > 1) {
                let name = "1 job against the best number of jobs";
                found.extend(ratio(case, "one-thread", &one, &best, name));
            }
        }
        let sequential = ReadShape {
            pattern: ReadPattern::Sequential,
            ..*shape
        };
        if *shape != sequential
            && let (Some(value), Some(of)) = (throughput(*shape), throughput(sequential))
        {
            let case = format!("{prefix}/{}", shape.name());
            let name = "against sequential reads of the same size";
            found.extend(ratio(case, "over-sequential", &value, &of, name));
        }
    }
    found
}

/// Returns the spread of the highest values: for each round, the highest one of all spreads. Returns `None` if there is
/// none.
pub(super) fn best_per_round(all: &[Spread]) -> Option<Spread> {
    let rounds = all.iter().map(|one| one.values.len()).min()?;
    Spread::of((0..rounds).map(|round| {
        let values = all.iter().map(|one| one.values[round]);
        values.fold(0.0, f64::max)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_is_taken_round_by_round() {
        let all = [[1.0, 5.0], [2.0, 4.0]].map(|values| Spread::of(values).unwrap());
        assert_eq!(best_per_round(&all).unwrap().values, [2.0, 5.0]);
        assert_eq!(best_per_round(&[]), None);
    }
}
