//! The `millpond dev` command: starts a whole cluster and a mount on this host, and checks that they work.

mod args;
mod cluster;
mod dataset;
mod environment;
mod passes;
mod report;
mod source;
mod store_load;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail};
use futures::{StreamExt, TryStreamExt};
use indicatif::{ProgressBar, ProgressStyle};
use millpond_client::FileSystem;
use millpond_fuse::{dead, preflight};
use millpond_process::{Size, shutdown};
use millpond_proto::NodeId;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

pub(crate) use args::DevArgs;
use dataset::Recipe;
use environment::{DevEnvironment, NAMESPACE_DIR};
use passes::{DevWorkload, ReadAccess};
use report::{DatasetSummary, DevReport};
use source::{DatasetSource, SourceFile, open_store};
use store_load::StoreMeter;

use crate::node_transport::NodeTransport;
use crate::output::notice;

/// Smallest disk cache of a node, in bytes.
const MIN_NODE_DISK: u64 = 1 << 30;

/// The store whose latency and speed the directory of the sample dataset is given.
const SAMPLE_SHAPE: &str = "s3-same-region";

/// Runs `millpond dev`.
pub(crate) async fn run(args: DevArgs) -> anyhow::Result<()> {
    if let Some(dir) = &args.mount {
        // Checked first: the dataset takes minutes, and a wrong mount point does not improve meanwhile.
        dead::clear(dir)?;
        preflight::check_mount_point(dir)?;
    }
    let stop = shutdown::token();
    let mut environment = DevEnvironment::new()?;
    let result = tokio::select! {
        // `start_and_measure` comes first. Once the report is printed, a signal is the ordinary end, and it returns
        // success.
        biased;
        result = Box::pin(start_and_measure(&args, &mut environment, &stop)) => result,
        () = stop.cancelled() => Err(anyhow::anyhow!("interrupted")),
    };
    if let Some(kept) = environment.tear_down(args.keep).await {
        notice(format!("kept: {}", kept.display()));
    }
    result
}

/// Starts everything, reads the dataset, and prints the report. Then waits for a signal, except with `--once`.
async fn start_and_measure(
    args: &DevArgs,
    environment: &mut DevEnvironment,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let dataset = SourceDataset::prepare(args, environment, stop).await?;
    let checksums = dataset.checksums(args.readers()).await?;
    let bytes: u64 = dataset.files.iter().map(|file| file.size).sum();
    notice(format!(
        "starting a coordinator and {} cache nodes",
        args.nodes
    ));
    // The remaining nodes must be able to hold the dataset after one was killed.
    let enough = Size((2 * bytes).max(MIN_NODE_DISK));
    let disk = args.node_disk.unwrap_or(enough);
    environment.start_cluster(args, disk).await?;
    let fs = environment
        .connect(args, &dataset.uri, dataset.options.clone())
        .await?;
    let mount = environment.mount(args).await?;
    let workload = Arc::new(dataset.workload(args, &fs, &mount, checksums, stop));
    let report = measure(
        args,
        environment,
        &workload,
        &dataset.uri,
        mount.as_ref().err(),
    )
    .await?;
    report.print(args.json)?;
    let (errors, mismatches) = report.faults();
    if args.once {
        anyhow::ensure!(
            errors + mismatches == 0,
            "{errors} files could not be read and {mismatches} were read wrong"
        );
        return Ok(());
    }
    wait_for_signal(environment, mount.ok(), stop).await
}

/// Reads the dataset three times: from the store, from the nodes, and while a node is killed.
async fn measure(
    args: &DevArgs,
    environment: &mut DevEnvironment,
    workload: &Arc<DevWorkload>,
    uri: &str,
    no_mount: Option<&String>,
) -> anyhow::Result<DevReport> {
    let mut store = StoreMeter::new(Arc::clone(&environment.registry))?;
    let cluster = environment.cluster()?;
    // Listing the dataset is no part of a pass.
    store.take(cluster.admins()).await?;
    let mut cold = workload.pass("cold", async { Ok(()) }).await?;
    workload.drop_page_cache().await?;
    cold.store = store.take(cluster.admins()).await?;
    let mut warm = workload.pass("warm", async { Ok(()) }).await?;
    let transports = NodeTransport::of_client(&workload.fs);
    let nodes: Vec<NodeId> = cluster.node_ids().collect();
    workload.drop_page_cache().await?;
    warm.store = store.take(cluster.admins()).await?;
    let victim = *nodes.last().context("there is no node")?;
    let kill = async {
        // A killed node cannot report its counters.
        store.read(cluster.admins()).await?;
        cluster.kill(victim).await
    };
    let mut node_loss = workload.pass("node loss", kill).await?;
    node_loss.store = store.take(cluster.admins()).await?;
    let ufs_bytes = cold.store.bytes + warm.store.bytes;
    Ok(DevReport {
        problems: [&*cold.problems, &warm.problems, &node_loss.problems].concat(),
        cold,
        warm,
        node_loss,
        ufs_amplification: DevReport::amplification(ufs_bytes, workload.bytes()),
        dataset: DatasetSummary {
            ufs: uri.to_owned(),
            files: workload.files.len(),
            bytes: workload.bytes(),
            shape: args.ufs.is_none().then_some(SAMPLE_SHAPE),
        },
        nodes: nodes.len(),
        block_size: args.block_size.bytes(),
        readers: workload.readers,
        access: if no_mount.is_none() {
            "mount"
        } else {
            "library"
        },
        no_mount: no_mount.cloned(),
        transports,
        killed: victim.to_string(),
    })
}

/// Prints the addresses and paths of everything that runs, and waits for a signal.
async fn wait_for_signal(
    environment: &mut DevEnvironment,
    mount: Option<PathBuf>,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let root = environment.root().to_owned();
    let cluster = environment.cluster()?;
    let coordinator = cluster.coordinator()?;
    match &mount {
        Some(dir) => notice(format!("\nmount        {}{NAMESPACE_DIR}", dir.display())),
        None => notice("\nmount        none"),
    }
    notice(format!("coordinator  {coordinator}"));
    if let Some((_, admin)) = cluster.admins().first() {
        notice(format!("dashboard    http://{admin}/"));
    }
    for (name, admin) in cluster.admins() {
        notice(format!("metrics      http://{admin}/metrics  ({name})"));
    }
    notice(format!("logs         {}", root.join("*.log").display()));
    notice(format!(
        "try          millpond status --coordinator {coordinator}\n\
         \x20            millpond ring show {NAMESPACE_DIR}/… --coordinator {coordinator}\n\
         Ctrl-C ends everything and cleans up."
    ));
    stop.cancelled().await;
    Ok(())
}

/// The dataset, and the way to read it without the cluster.
struct SourceDataset {
    source: DatasetSource,
    files: Vec<SourceFile>,
    uri: String,
    options: BTreeMap<String, String>,
}

impl SourceDataset {
    /// Lists the user's store, or generates the sample dataset.
    async fn prepare(
        args: &DevArgs,
        environment: &DevEnvironment,
        stop: &CancellationToken,
    ) -> anyhow::Result<Self> {
        let Some(uri) = &args.ufs else {
            let root = match &args.dataset {
                Some(dir) => std::path::absolute(dir)?,
                None => environment.root().join("dataset"),
            };
            let recipe = Recipe::of_size(args.dataset_size.bytes());
            return create_sample(recipe, root, environment, stop.clone()).await;
        };
        let options = crate::options::option_map(args.options.clone())?;
        notice(format!("listing {uri}"));
        let (source, files) = open_store(uri, &options).await?;
        Ok(Self {
            source,
            files,
            uri: uri.clone(),
            options,
        })
    }

    /// Reads all files from the source, `readers` at once, and returns their checksums. No pass then has to wait for
    /// the source.
    async fn checksums(&self, readers: usize) -> anyhow::Result<Vec<Vec<u32>>> {
        let of_file = |file: SourceFile| {
            let (source, runtime) = (self.source.clone(), Handle::current());
            let cannot = format!("cannot read {} from the source", file.path);
            let sum = move || source.checksums(&file, &runtime).context(cannot);
            async { tokio::task::spawn_blocking(sum).await? }
        };
        let files = futures::stream::iter(self.files.clone());
        files.map(of_file).buffered(readers).try_collect().await
    }

    /// Returns the reads to be made, through the mount if there is one.
    fn workload(
        &self,
        args: &DevArgs,
        fs: &FileSystem,
        mount: &Result<PathBuf, String>,
        checksums: Vec<Vec<u32>>,
        stop: &CancellationToken,
    ) -> DevWorkload {
        let access = match mount {
            Ok(dir) => ReadAccess::Mount(dir.join(NAMESPACE_DIR.trim_start_matches('/'))),
            Err(why) => {
                notice(format!(
                    "no mount, reading through the client library: {why}"
                ));
                ReadAccess::Library(fs.clone(), NAMESPACE_DIR.to_owned())
            }
        };
        DevWorkload {
            fs: fs.clone(),
            access,
            files: self.files.clone(),
            checksums,
            readers: args.readers(),
            stop: stop.clone(),
        }
    }
}

/// Generates the sample dataset in `root`, unless it is there.
async fn create_sample(
    recipe: Recipe,
    root: PathBuf,
    environment: &DevEnvironment,
    stop: CancellationToken,
) -> anyhow::Result<SourceDataset> {
    let files = recipe.files();
    let total = files.iter().map(|file| file.size).sum();
    let style = "{msg:>10} {bar:40} {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec}";
    let bar = ProgressBar::new(total).with_style(ProgressStyle::with_template(style)?);
    let bar = bar.with_message("dataset");
    let make = move || {
        let made = recipe.create(&root, |bytes| {
            bar.inc(bytes);
            !stop.is_cancelled()
        });
        bar.finish_and_clear();
        made
    };
    let (dir, _) = environment.spawn_writer(make).await??;
    let uri = match dir.to_str() {
        Some(path) => format!("file://{path}"),
        None => bail!("{} is not UTF-8; choose another directory", dir.display()),
    };
    Ok(SourceDataset {
        source: DatasetSource::Directory(dir),
        files,
        uri,
        options: BTreeMap::from([("shape".to_owned(), SAMPLE_SHAPE.to_owned())]),
    })
}
