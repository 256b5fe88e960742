//! The `millpond fs cat` command.

use millpond_client::FileHandle;
use millpond_process::Size;

use super::glob;
use crate::connect::{ClusterArgs, StoreUriArgs};
use crate::output;

/// Bytes of one read request.
const READ_SIZE: u32 = 1 << 20;

/// Print the contents of files
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs cat /data/notes.txt
  millpond fs cat /data/big.bin --offset 1GiB --len 64KiB | xxd | head
  millpond fs cat /notes.txt --uri file:///srv/data")]
pub(crate) struct CatArgs {
    /// Files
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<String>,
    /// First byte to print of each file
    #[arg(long, value_name = "SIZE", default_value = "0")]
    offset: Size,
    /// Maximum number of bytes to print of each file [default: to its end]
    #[arg(long, value_name = "SIZE")]
    len: Option<Size>,
    #[command(flatten)]
    target: StoreUriArgs,
}

/// Runs `millpond fs cat`.
pub(super) async fn run(args: CatArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let end = match args.len {
        Some(len) => args.offset.bytes().saturating_add(len.bytes()),
        None => u64::MAX,
    };
    glob::with_matches(&args.target, cluster, &args.paths, async |fs, paths| {
        for path in &paths {
            print_range(&*fs.open(path).await?, args.offset.bytes(), end).await?;
        }
        Ok(())
    })
    .await
}

/// Prints the bytes of `file` from `start` to `end`.
async fn print_range(file: &FileHandle, start: u64, end: u64) -> anyhow::Result<()> {
    let end = end.min(file.attr().size);
    let mut at = start;
    while at < end {
        let len = u64::from(READ_SIZE).min(end - at) as u32;
        let data = file.read(at, len).await?;
        anyhow::ensure!(
            !data.is_empty(),
            "the file ended early, at {at} of {end} bytes"
        );
        output::bytes(&data)?;
        at += data.len() as u64;
    }
    Ok(output::flush()?)
}
