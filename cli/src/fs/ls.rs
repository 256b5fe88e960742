//! The `millpond fs ls` command.

use futures::TryStreamExt;
use millpond_client::{Attr, FileSystem, is_pattern};

use super::entry::FileRow;
use super::glob;
use crate::connect::{ClusterArgs, StoreUriArgs};
use crate::output::{self, JsonArray, PrintArgs};

/// List directories and files
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs ls /data
  millpond fs ls -l -R /data/train
  millpond fs ls 's3://bucket/logs/2026-*/*.gz'
  millpond fs ls / --uri s3://bucket/prefix --option region=eu-central-1 -o json")]
pub(crate) struct FsLsArgs {
    /// Directories and files
    ///
    /// Entries that match a pattern are listed themselves, not their contents.
    #[arg(default_value = "/", value_name = "PATH")]
    paths: Vec<String>,
    /// Print kind, mode, owner, size and time
    #[arg(short, long)]
    long: bool,
    /// List everything below, with full paths
    #[arg(short = 'R', long)]
    recursive: bool,
    #[command(flatten)]
    target: StoreUriArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// Runs `millpond fs ls`.
pub(super) async fn run(args: FsLsArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mut printer = EntryPrinter {
        long: args.long,
        json: args.output.is_json().then(JsonArray::default),
    };
    glob::with_matches(&args.target, cluster, &args.paths, async |fs, paths| {
        let has_wildcards = args.paths.iter().any(|text| is_pattern(text));
        let is_matched = has_wildcards || paths.len() > args.paths.len();
        for path in &paths {
            match is_matched && !args.recursive {
                true => printer.print(path, &fs.stat(path).await?)?,
                false => print_directory(fs, path, args.recursive, &mut printer).await?,
            }
        }
        Ok(())
    })
    .await?;
    printer.finish()
}

/// Prints the entries of a directory, or a file itself.
async fn print_directory(
    fs: &FileSystem,
    path: &str,
    recursive: bool,
    printer: &mut EntryPrinter,
) -> anyhow::Result<()> {
    if recursive {
        let mut entries = fs.walk_in_order(path);
        while let Some((found, attr)) = entries.try_next().await? {
            if found != path || !attr.is_dir() {
                printer.print(&found, &attr)?;
            }
        }
        return Ok(());
    }
    let attr = fs.stat(path).await?;
    if !attr.is_dir() {
        return printer.print(path, &attr);
    }
    let mut pages = fs.list(path);
    while let Some(page) = pages.try_next().await? {
        for entry in page {
            printer.print(&entry.name, &entry.attr)?;
        }
    }
    Ok(())
}

/// Prints directory entries as text or as one JSON array.
struct EntryPrinter {
    long: bool,
    json: Option<JsonArray>,
}

impl EntryPrinter {
    /// Prints one entry.
    fn print(&mut self, name: &str, attr: &Attr) -> anyhow::Result<()> {
        let row = FileRow::new(name, attr);
        match &mut self.json {
            Some(array) => array.push(&row)?,
            None if self.long => output::line(row.long_line())?,
            None => output::line(row.marked_name())?,
        }
        Ok(())
    }

    /// Ends the JSON array, if there is one.
    fn finish(self) -> anyhow::Result<()> {
        match self.json {
            Some(array) => Ok(array.finish()?),
            None => Ok(()),
        }
    }
}
