//! `millpond-bench small-files`: lists, stats and reads many small files, in turn with the same files on the local file
//! system; and writes them, in turn with direct PUTs.
//!
//! | module | contains |
//! |---|---|
//! | `args` | the flags |
//! | `directory_cases` | the cases of a directory that the user names |
//! | `goal_cases` | the cases that `bench/goals.toml` names |

mod args;
mod directory_cases;
mod goal_cases;

use anyhow::Result;

use crate::record::Row;
use crate::scenario::Context;

pub use args::SmallFilesArgs;

const SCENARIO: &str = "small-files";

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`](millpond_process::UsageError) for flags that make no sense, or the error of a directory that cannot
/// be listed or written. Failures of single files are counted in the rows instead.
pub fn run(context: &Context, args: &SmallFilesArgs) -> Result<Vec<Row>> {
    args.validate()?;
    match &args.dir {
        Some(dir) => directory_cases::run(context, args, dir),
        None => goal_cases::run(context, args),
    }
}
