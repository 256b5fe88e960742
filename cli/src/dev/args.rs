//! The flags of `millpond dev`, and their checked form.

use std::collections::BTreeMap;
use std::path::PathBuf;

use millpond_process::{Size, UsageError};
use millpond_proto::BlockSize;

use crate::options::{option_map, parse_option};

/// Try Millpond on this host: start a cluster and a mount, and check every byte read
///
/// The command starts a coordinator, cache nodes and a mount, and reads a dataset three times: from the store, from the
/// nodes, and while a node is killed. It then keeps everything running, with its metrics, until Ctrl-C. All files are
/// in one temporary directory (below TMPDIR), which takes about twice the dataset's size and is removed at the end.
///
/// Without --ufs, the command generates a sample dataset in a local directory, which serves as a store with the latency
/// of S3: 3 files of 128 MiB and 2000 files of 1 byte to 128 KiB, about 512 MiB. The bytes are pseudo-random and the
/// same each time.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond dev
  millpond dev --once --json
  millpond dev --nodes 5 --block-size 1MiB --mount /mnt/try
  millpond dev --ufs s3://bucket/prefix --option region=eu-central-1")]
pub(crate) struct DevArgs {
    /// Exit after the report, with code 1 if a file was unreadable or wrong
    #[arg(long)]
    once: bool,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// URI of a store to read instead of the sample dataset
    ///
    /// The bytes that come through the cache are compared with those read directly from the store.
    #[arg(long, value_name = "URI")]
    ufs: Option<String>,
    /// Option of the store, such as region=eu-central-1; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", requires = "ufs", value_parser = parse_option)]
    options: Vec<(String, String)>,
    /// Mount point: an empty directory [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    mount: Option<PathBuf>,
    /// Do not mount; read through the client library
    #[arg(long, conflicts_with = "mount")]
    no_mount: bool,
    /// Number of cache nodes, 1 to 64
    #[arg(long, value_name = "N", default_value_t = 3)]
    nodes: usize,
    /// Block size: a power of two from 64KiB to 64MiB
    #[arg(long, value_name = "SIZE", default_value = "4MiB")]
    block_size: Size,
    /// Directory that keeps the sample dataset for later runs [default: a temporary directory]
    ///
    /// An intact dataset is used again. The command never removes it.
    #[arg(long, value_name = "DIR", conflicts_with = "ufs")]
    dataset: Option<PathBuf>,
    /// Keep the dataset, the data directories and the logs, and print their path
    #[arg(long)]
    keep: bool,
    /// Number of files to read at once [default: the number of CPUs, 2 to 8]
    #[arg(long, value_name = "N")]
    readers: Option<usize>,
    /// URL of an OpenTelemetry collector for traces and metrics [default: none]
    ///
    /// Millpond uses gRPC for port 4317, and HTTP for any other port. Set
    /// OTEL_EXPORTER_OTLP_PROTOCOL to choose the protocol yourself. The value `env` takes the URL
    /// from OTEL_EXPORTER_OTLP_ENDPOINT.
    #[arg(long, value_name = "URL", env = "MILLPOND_OTLP_ENDPOINT")]
    pub(crate) otlp_endpoint: Option<String>,
    // The hidden flags below are for tests, which start small clusters.
    /// Memory cache of each node
    #[arg(long, value_name = "SIZE", default_value = "256MiB", hide = true)]
    node_memory: Size,
    /// Disk cache of each node [default: twice the dataset]
    #[arg(long, value_name = "SIZE", hide = true)]
    node_disk: Option<Size>,
    /// Memory limit of the client
    // Small, so that the nodes have something to do.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", hide = true)]
    client_memory: Size,
    /// Approximate size of the sample dataset
    #[arg(long, value_name = "SIZE", default_value = "512MiB", hide = true)]
    dataset_size: Size,
}

/// The checked flags.
#[derive(Debug, Clone)]
pub(crate) struct DevPlan {
    pub(crate) once: bool,
    pub(crate) json: bool,
    pub(crate) keep: bool,
    pub(crate) origin: DatasetOrigin,
    pub(crate) mount: MountPlan,
    pub(crate) nodes: usize,
    pub(crate) block_size: BlockSize,
    pub(crate) readers: usize,
    pub(crate) node_memory: Size,
    pub(crate) node_disk: Option<Size>,
    pub(crate) client_memory: Size,
}

/// The dataset that is read.
#[derive(Debug, Clone)]
pub(crate) enum DatasetOrigin {
    /// A generated dataset of about `size` bytes. It is kept in `dir` if that is not `None`.
    Sample { size: u64, dir: Option<PathBuf> },
    /// A store that the user named.
    Store {
        uri: String,
        options: BTreeMap<String, String>,
    },
}

/// The choice of a mount point.
#[derive(Debug, Clone)]
pub(crate) enum MountPlan {
    /// Do not mount.
    Skip,
    /// A temporary directory.
    Temporary,
    /// A directory that the user named.
    At(PathBuf),
}

impl DevArgs {
    /// Checks the flags.
    ///
    /// # Errors
    /// [`UsageError`] that names the flag and what is wrong with it.
    pub(crate) fn plan(self) -> Result<DevPlan, UsageError> {
        if !(1..=64).contains(&self.nodes) {
            return Err(UsageError(format!(
                "--nodes {} is not from 1 to 64",
                self.nodes
            )));
        }
        let readers = self.readers.unwrap_or_else(default_readers);
        if !(1..=256).contains(&readers) {
            return Err(UsageError(format!(
                "--readers {readers} is not from 1 to 256"
            )));
        }
        let block_size = BlockSize::new(self.block_size.bytes())
            .map_err(|error| UsageError(format!("--block-size: {error}")))?;
        let origin = match self.ufs {
            Some(uri) => DatasetOrigin::Store {
                uri,
                options: option_map(self.options)?,
            },
            None if self.dataset_size < Size(64 << 10) => {
                return Err(UsageError::new("--dataset-size must be at least 64KiB"));
            }
            None => DatasetOrigin::Sample {
                size: self.dataset_size.bytes(),
                dir: self.dataset,
            },
        };
        let mount = match self.mount {
            _ if self.no_mount => MountPlan::Skip,
            Some(dir) => MountPlan::At(dir),
            None => MountPlan::Temporary,
        };
        Ok(DevPlan {
            once: self.once,
            json: self.json,
            keep: self.keep,
            origin,
            mount,
            nodes: self.nodes,
            block_size,
            readers,
            node_memory: self.node_memory,
            node_disk: self.node_disk,
            client_memory: self.client_memory,
        })
    }
}

/// Returns the default number of files that are read at once.
fn default_readers() -> usize {
    std::thread::available_parallelism()
        .map_or(2, usize::from)
        .clamp(2, 8)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: DevArgs,
    }

    fn plan(args: &[&str]) -> Result<DevPlan, UsageError> {
        let args = std::iter::once(&"dev").chain(args);
        Cli::try_parse_from(args).unwrap().args.plan()
    }

    #[test]
    fn the_defaults_are_as_documented() {
        let plan = plan(&[]).unwrap();
        assert_eq!((plan.nodes, plan.block_size), (3, BlockSize::DEFAULT));
        assert!(
            matches!(plan.origin, DatasetOrigin::Sample { size, dir: None } if size == 512 << 20)
        );
        assert!(matches!(plan.mount, MountPlan::Temporary));
    }

    #[test]
    fn errors_name_the_wrong_flag() {
        for (args, name) in [
            (["--nodes", "0"], "--nodes"),
            (["--block-size", "3MiB"], "--block-size"),
            (["--readers", "0"], "--readers"),
            (["--dataset-size", "1"], "--dataset-size"),
        ] {
            let error = plan(&args).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
        }
    }
}
