//! `millpond-bench read`: measures how fast a directory, a store or a cluster is read, in turn with its *limit*: the
//! best that this machine can do.
//!
//! | module | contains |
//! |---|---|
//! | `args` | the flags |
//! | `target`, `target_cases` | a target that the user names, and its cases |

mod args;
mod target;
pub(crate) mod target_cases;

use anyhow::Result;

use crate::record::Row;
use crate::scenario::Context;

pub use crate::workload::ReadPattern;
pub use args::ReadArgs;

const SCENARIO: &str = "read";

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`](millpond_process::UsageError) for flags that make no sense, or the error of a target that cannot be
/// opened or listed. Failures of single reads are counted in the rows instead.
pub fn run(context: &Context, args: &ReadArgs) -> Result<Vec<Row>> {
    args.validate()?;
    target_cases::run(context, args, args.target())
}
