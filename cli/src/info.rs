//! The `millpond info` command: details of one file or directory.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use millpond_client::{Attr, LocationReport};
use millpond_proto::ErrorKind;
use serde::Serialize;

use crate::connect::{ClusterArgs, namespace_path};
use crate::local_mount::LocalMount;
use crate::output::{self, PrintArgs};
use crate::ring;

/// Show a file's version and blocks, and which nodes own and cache them
///
/// If PATH is on a mount of this host, the output also shows what that mount has in its own memory
/// and disk cache, under the name "here". Any other PATH is in the cluster's namespace.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond info /mnt/data/train/shard-00.tar
  millpond info /data/train/shard-00.tar --coordinator 10.0.0.1:7000 -o json")]
pub(crate) struct InfoArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// File or directory, on a mount of this host or in the namespace
    path: PathBuf,
    #[command(flatten)]
    output: PrintArgs,
}

/// The details of a file, as `millpond info` prints them.
#[derive(Debug, Serialize)]
struct InfoReport {
    /// Mount point of the mount that answered. `None` for a path of the namespace.
    mount: Option<PathBuf>,
    /// `file` or `directory`.
    kind: &'static str,
    #[serde(flatten)]
    // Directories have no blocks, so only their kind is known.
    location: Option<LocationReport>,
}

/// Runs `millpond info`.
pub(crate) async fn run(args: InfoArgs) -> anyhow::Result<()> {
    let report = match LocalMount::find(&args.path)? {
        Some((mount, _)) => ask_mount(&mount, &args.path)?,
        None => ask_cluster(&args).await?,
    };
    if args.output.is_json() {
        return output::json(&report);
    }
    if let Some(mount) = &report.mount {
        output::line(format!("mount {}", mount.display()))?;
    }
    match &report.location {
        Some(location) => ring::print(location),
        None => Ok(output::line(format!(
            "{}  {}",
            args.path.display(),
            report.kind
        ))?),
    }
}

/// Returns the printed kind of a file.
const fn kind_name(is_dir: bool) -> &'static str {
    if is_dir { "directory" } else { "file" }
}

/// Returns the details of `path`. Those of a file come from an extended attribute that its mount offers. Of a directory
/// only the kind is known.
fn ask_mount(mount: &LocalMount, path: &Path) -> anyhow::Result<InfoReport> {
    let metadata = path.metadata()?;
    let mut report = InfoReport {
        mount: Some(mount.dir().to_owned()),
        kind: kind_name(metadata.is_dir()),
        location: None,
    };
    if metadata.is_file() {
        let mut value = vec![0; MAX_XATTR];
        // The mount offers the report as an extended attribute. It includes the mount's own memory and disk, which no
        // cache node knows.
        let len = rustix::fs::getxattr(path, millpond_fuse::LOCATION_XATTR, &mut value)
            .with_context(|| format!("cannot ask the mount about {}", path.display()))?;
        report.location = Some(serde_json::from_slice(&value[..len])?);
    }
    Ok(report)
}

/// Asks the cluster about a path of the namespace.
async fn ask_cluster(args: &InfoArgs) -> anyhow::Result<InfoReport> {
    let path = namespace_path(&args.path)?;
    let session = args.cluster.file_system().await?;
    let report = session.run(async |fs| {
        let attr = fs.stat(&path).await;
        let attr: Attr = attr.map_err(|error| match error.kind() {
            ErrorKind::NotFound => anyhow::anyhow!(
                "{path} is on no mount of this host and not in the cluster's namespace"
            ),
            _ => error.into(),
        })?;
        let location = match attr.is_file() {
            true => Some(fs.reading().locate(&path, 0..ring::DEFAULT_BLOCKS).await?),
            false => None,
        };
        Ok(InfoReport {
            mount: None,
            kind: kind_name(attr.is_dir()),
            location,
        })
    });
    report.await
}

/// Largest value of an extended attribute that Linux allows, in bytes.
const MAX_XATTR: usize = 64 << 10;
