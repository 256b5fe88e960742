//! `millpond-bench checkpoint`: writes through a mount, in turn with the same writes directly to the store, and reads
//! back through another mount.

mod fixture;

use anyhow::Result;
use clap::Args;
use millpond_process::{Size, UsageError};

use crate::measure::Spread;
use crate::record::{Better, Figure, FigureProof, Row};
use crate::scenario::{CommonArgs, Comparison, Context, need_fuse};
use crate::writing::SHAPE;
use crate::writing::data::LONGEST;

use fixture::CheckpointFixture;

const SCENARIO: &str = "checkpoint";
const SEQ: &str = "seq";
const SMALL: &str = "small";
const READ_BACK: &str = "read-back";
/// Explanation of the figures of writes, for the reader.
const NOTE: &str = "until close returned; the CPU time is that of writer, mount, nodes and store";
/// Name and figure of each case.
const FIGURES: [(&str, &str); 5] = [
    (SEQ, "throughput"),
    (SEQ, "cpu"),
    (SMALL, "rate"),
    (SMALL, "cpu"),
    (READ_BACK, "ufs-bytes"),
];

/// Write a checkpoint, close it, and read it through another mount.
///
/// seq: one large file, written in order and closed, in turn with a multipart upload of the same bytes. small: many
/// small files, created, written and closed by 16 workers, in turn with as many PUTs. read-back: bytes that the store
/// has to send when another mount reads the large file.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  millpond-bench checkpoint --quick
  millpond-bench checkpoint --case small --shape none
  millpond-bench checkpoint --size 4GiB --case seq --json")]
pub struct CheckpointArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
    /// Bytes of the large file [default: 1GiB, with --quick 256MiB]
    #[arg(long, value_name = "SIZE")]
    pub size: Option<Size>,
    /// Number of small files [default: 2000, with --quick 500]
    #[arg(long, value_name = "N")]
    pub files: Option<u64>,
    /// Bytes of a small file, at most 8MiB
    #[arg(long, value_name = "SIZE", default_value = "64KiB")]
    pub file_size: Size,
    /// Latency shape of the store, see "Shapes" in `docs/reference/settings.md`; with `none` it answers at once, and
    /// the figures show processor time
    #[arg(long, value_name = "PRESET", default_value = SHAPE)]
    pub shape: String,
}

impl CheckpointArgs {
    /// Refuses values that the parser accepts but that make no sense.
    fn validate(&self) -> Result<(), UsageError> {
        let zero = Some(Size(0));
        if self.size == zero || self.files == Some(0) || self.file_size == Size(0) {
            let wrong = "--size, --files and --file-size must not be 0";
            return Err(UsageError::new(wrong));
        }
        if self.file_size > Size(LONGEST as u64) {
            return Err(UsageError::new("--file-size is more than 8MiB"));
        }
        Ok(())
    }
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`] for flags that make no sense. Any other failure becomes a row that describes it.
pub fn run(context: &Context, args: &CheckpointArgs) -> Result<Vec<Row>> {
    args.validate()?;
    context.measure(SCENARIO, FIGURES, || {
        need_fuse()?;
        rows(context, &CheckpointFixture::start(context, args)?)
    })
}

/// Measures the wanted cases and returns their rows.
fn rows(context: &Context, fixture: &CheckpointFixture<'_>) -> Result<Vec<Row>> {
    let rows_of = |compared: Comparison, figure| {
        let proof = fixture.store.take_proof();
        let row = |figure| compared.row(SCENARIO, figure).with_proof(proof.clone());
        [figure, Figure::CpuPerGb].map(|figure| row(figure).with_note(NOTE))
    };
    let mut rows = Vec::new();
    if context.wanted.wants(SEQ) {
        let compared = context.compare(
            (SEQ, |run| fixture.write_large(run)),
            ("the same multipart upload done directly", |run| {
                fixture.upload_large(run)
            }),
        )?;
        rows.extend(rows_of(compared, Figure::Throughput));
    }
    if context.wanted.wants(SMALL) {
        let (compared, per_file) = fixture.small_files().compare(SMALL)?;
        let small = rows_of(compared, Figure::Ops("files/s"));
        rows.extend(small.map(|row| row.with_extra("requests_per_file", per_file)));
    }
    if context.wanted.wants(READ_BACK) {
        let ufs_bytes = fixture.read_back()?;
        let value = Spread::once(ufs_bytes as f64);
        let row = Row::computed(
            SCENARIO,
            READ_BACK,
            "ufs-bytes",
            "bytes",
            Better::Lower,
            value,
        );
        rows.push(row.with_proof(FigureProof {
            ufs_bytes: Some(ufs_bytes),
            ..fixture.store.take_proof()
        }));
    }
    Ok(rows)
}
