//! The `millpond fs mkdir`, `touch`, `write` and `append` commands.

use std::io::Read;

use anyhow::Context;
use bytes::Bytes;
use millpond_client::{Attributes, FileSystem, Writer};
use millpond_proto::ErrorKind;

use super::glob;
use super::local_files::blocking;
use super::tree_path::create_all_dirs;
use crate::connect::{ClusterArgs, StoreUriArgs};
use crate::output::{self, human};

/// Create directories
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  millpond fs mkdir -p /data/runs/7")]
pub(crate) struct MkdirArgs {
    /// Directories
    #[arg(required = true)]
    paths: Vec<String>,
    /// Create missing directories above them, too, and accept existing ones
    #[arg(short, long)]
    parents: bool,
    #[command(flatten)]
    target: StoreUriArgs,
}

/// Create empty files, or set the modification time of existing ones
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  millpond fs touch /data/runs/7/done")]
pub(crate) struct TouchArgs {
    /// Files
    #[arg(required = true)]
    paths: Vec<String>,
    #[command(flatten)]
    target: StoreUriArgs,
}

/// Write standard input to a file
///
/// `write` replaces the file's content, `append` adds to it.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  tar c src | millpond fs write /backup/src.tar
  date | millpond fs append /notes/log --uri s3://bucket")]
pub(crate) struct WriteArgs {
    /// File, which is created if it does not exist
    path: String,
    #[command(flatten)]
    target: StoreUriArgs,
}

/// Runs `millpond fs mkdir`.
pub(super) async fn mkdir(args: MkdirArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let make = async |fs: &FileSystem, paths: Vec<String>| {
        for path in &paths {
            match args.parents {
                true => create_all_dirs(fs, path).await?,
                false => drop(fs.mkdir(path, &Attributes::default()).await?),
            }
        }
        Ok(())
    };
    args.target.with_paths(cluster, &args.paths, make).await
}

/// Runs `millpond fs touch`.
pub(super) async fn touch(args: TouchArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let touch = async |fs: &FileSystem, texts: Vec<String>| {
        for text in texts.chunks(1) {
            for path in glob::expand_all(fs, text).await? {
                touch_one(fs, &path, path == text[0]).await?;
            }
        }
        Ok(())
    };
    args.target.with_paths(cluster, &args.paths, touch).await
}

/// Sets the modification time of `path` to now. If nothing exists there, and the path `is_named`
/// and no part of a pattern, creates an empty file.
async fn touch_one(fs: &FileSystem, path: &str, is_named: bool) -> anyhow::Result<()> {
    match fs.stat(path).await {
        Ok(_) => drop(fs.touch(path).await?),
        Err(error) if is_named && error.kind() == ErrorKind::NotFound => {
            fs.changing()
                .make_file(path, &Attributes::default())
                .await?;
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// The place of standard input in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InputPlacement {
    /// It replaces the present content.
    Replace,
    /// It follows the present content.
    Append,
}

/// Runs `millpond fs write` and `append`.
pub(super) async fn write(
    args: WriteArgs,
    placement: InputPlacement,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let texts = std::slice::from_ref(&args.path);
    let write = async |fs: &FileSystem, to: Vec<String>| write_to(fs, &to[0], placement).await;
    let bytes = args.target.with_paths(cluster, texts, write).await?;
    let path = &args.path;
    Ok(output::line(format!("wrote {} to {path}", human(bytes)))?)
}

/// Writes standard input to the file `path`. Returns the number of bytes.
async fn write_to(fs: &FileSystem, path: &str, placement: InputPlacement) -> anyhow::Result<u64> {
    let writer = fs.create(path, Attributes::default(), false).await?;
    match copy_input(&writer, placement).await {
        Ok(bytes) => {
            writer.close().await?;
            Ok(bytes)
        }
        Err(error) => {
            writer.abort().await;
            Err(error)
        }
    }
}

/// Copies standard input to `writer`. Returns the number of bytes.
async fn copy_input(writer: &Writer, placement: InputPlacement) -> anyhow::Result<u64> {
    match placement {
        InputPlacement::Replace => writer.truncate(0).await?,
        InputPlacement::Append => writer.make_log(),
    }
    let mut taken = 0;
    loop {
        let piece = blocking(|| {
            // One `read` returns at most what the pipe holds, 64 KiB by default. `read_to_end` fills the whole piece.
            let mut piece = Vec::with_capacity(INPUT_STEP);
            let input = std::io::stdin().lock();
            Read::read_to_end(&mut input.take(INPUT_STEP as u64), &mut piece)?;
            Ok(Bytes::from(piece))
        });
        let piece = piece.await.context("cannot read standard input")?;
        if piece.is_empty() {
            return Ok(taken);
        }
        taken += piece.len() as u64;
        writer.append(piece).await?;
    }
}

/// Bytes of standard input that are read and written in one step.
const INPUT_STEP: usize = 4 << 20;
