//! The flags of `millpond dev`.

use std::path::PathBuf;

use clap::builder::RangedU64ValueParser;
use millpond_process::Size;
use millpond_proto::BlockSize;

use crate::options::parse_option;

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
    pub(super) once: bool,
    /// Print the report as JSON
    #[arg(long)]
    pub(super) json: bool,
    /// URI of a store to read instead of the sample dataset
    ///
    /// The bytes that come through the cache are compared with those read directly from the store.
    #[arg(long, value_name = "URI")]
    pub(super) ufs: Option<String>,
    /// Option of the store, such as region=eu-central-1; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", requires = "ufs", value_parser = parse_option)]
    pub(super) options: Vec<(String, String)>,
    /// Mount point: an empty directory [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(super) mount: Option<PathBuf>,
    /// Do not mount; read through the client library
    #[arg(long, conflicts_with = "mount")]
    pub(super) no_mount: bool,
    /// Number of cache nodes, 1 to 64
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = up_to(64))]
    pub(super) nodes: usize,
    /// Block size: a power of two from 64KiB to 64MiB
    #[arg(long, value_name = "SIZE", default_value = "4MiB", value_parser = parse_block_size)]
    pub(super) block_size: BlockSize,
    /// Directory that keeps the sample dataset for later runs [default: a temporary directory]
    ///
    /// An intact dataset is used again. The command never removes it.
    #[arg(long, value_name = "DIR", conflicts_with = "ufs")]
    pub(super) dataset: Option<PathBuf>,
    /// Keep the dataset, the data directories and the logs, and print their path
    #[arg(long)]
    pub(super) keep: bool,
    /// Number of files to read at once [default: the number of CPUs, 2 to 8]
    #[arg(long, value_name = "N", value_parser = up_to(256))]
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
    pub(super) node_memory: Size,
    /// Disk cache of each node [default: twice the dataset]
    #[arg(long, value_name = "SIZE", hide = true)]
    pub(super) node_disk: Option<Size>,
    /// Memory limit of the client
    // Small, so that the nodes have something to do.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", hide = true)]
    pub(super) client_memory: Size,
    /// Approximate size of the sample dataset
    #[arg(long, value_name = "SIZE", default_value = "512MiB", hide = true, value_parser = parse_dataset_size)]
    pub(super) dataset_size: Size,
}

impl DevArgs {
    /// Returns the number of files that are read at once.
    pub(super) fn readers(&self) -> usize {
        let cpus = std::thread::available_parallelism().map_or(2, usize::from);
        self.readers.unwrap_or_else(|| cpus.clamp(2, 8))
    }
}

fn up_to(limit: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=limit)
}

fn parse_block_size(text: &str) -> anyhow::Result<BlockSize> {
    Ok(BlockSize::new(text.parse::<Size>()?.bytes())?)
}

fn parse_dataset_size(text: &str) -> anyhow::Result<Size> {
    let size = text.parse()?;
    anyhow::ensure!(size >= Size(64 << 10), "it must be at least 64KiB");
    Ok(size)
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

    fn parse(args: &[&str]) -> Result<DevArgs, clap::Error> {
        let args = std::iter::once(&"dev").chain(args);
        Ok(Cli::try_parse_from(args)?.args)
    }

    #[test]
    fn the_defaults_are_as_documented() {
        let args = parse(&[]).unwrap();
        assert_eq!((args.nodes, args.block_size), (3, BlockSize::DEFAULT));
        assert_eq!(args.dataset_size, Size::mib(512));
    }

    #[test]
    fn errors_name_the_wrong_flag() {
        for (args, name) in [
            (["--nodes", "0"], "--nodes"),
            (["--block-size", "3MiB"], "--block-size"),
            (["--readers", "0"], "--readers"),
            (["--dataset-size", "1"], "--dataset-size"),
        ] {
            let error = parse(&args).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
        }
    }
}
