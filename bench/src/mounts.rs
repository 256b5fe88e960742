//! `millpond-bench mounts`: the same work on each kind of mount, in turn with its baseline.
//!
//! | module | contains |
//! |---|---|
//! | `kinds` | the table of mounts, and how each is started |
//! | `work` | the table of work that is done in a directory |

mod kinds;
mod work;

use anyhow::Result;
use clap::Args;

use crate::record::Row;
use crate::scenario::{CommonArgs, Context, need_fuse};
use crate::writing::FileData;
use kinds::{KINDS, Kind, Mounted};
use work::{Run, WORK};

const SCENARIO: &str = "mounts";

/// Write and read a checkpoint and small files on each kind of mount, in turn with its baseline.
///
/// A case is KIND/WORK. The kinds are disk-cache (a mount without a cluster) and volume, both beside
/// JuiceFS; write-back, beside a mount without it; and erasure, beside a `file://` store. The work is
/// checkpoint, read, small-files/write, small-files/read, appends and rename.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  All cases, with `juicefs` in PATH and PostgreSQL installed:
    millpond-bench mounts
  Only the gain of write-back for a long file:
    millpond-bench mounts --case write-back/checkpoint")]
pub struct MountsArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// Fails only if the run is interrupted.
pub fn run(context: &Context, _: &MountsArgs) -> Result<Vec<Row>> {
    let data = FileData::new();
    let mut rows = Vec::new();
    for kind in &KINDS {
        for work in &WORK {
            let case = format!("{}/{}", kind.name, work.name);
            rows.extend(
                context.measure(SCENARIO, [(&case, work.figure.name())], || {
                    Ok(vec![compare(context, &data, &case, kind, work)?])
                })?,
            );
        }
    }
    Ok(rows)
}

/// Starts the two mounts of `kind`, and does `work` on them in turn. Each case has new mounts, so
/// that none pays for the files of another.
fn compare(
    context: &Context,
    data: &FileData,
    case: &str,
    kind: &Kind,
    work: &work::Work,
) -> Result<Row> {
    need_fuse()?;
    let (ours, baseline) = (kind.start)(context)?;
    let measure = |mounted: &Mounted, round: usize| {
        let dir = mounted.root().join(round.to_string());
        std::fs::create_dir(&dir)?;
        // No run should pay for the data that the one before has left in the page cache.
        nix::unistd::sync();
        (work.measure)(&Run {
            context,
            data,
            mounted,
            dir,
        })
    };
    let compared = context.compare(
        (case, |round| measure(&ours, round)),
        (kind.baseline, |round| measure(&baseline, round)),
    )?;
    Ok(compared.row(SCENARIO, work.figure))
}
