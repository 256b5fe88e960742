//! The data of all models, a cluster that has it in memory, and a mount.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use millpond_client::ClientConfig;
use millpond_fuse::preflight;
use millpond_process::Size;

use super::loader::LoaderRun;
use super::model::{Model, ScaledModel};
use super::search::CapacitySearch;
use super::{AcceleratorsArgs, FIGURE, SCENARIO};
use crate::cluster::{Cluster, ClusterSpec, MountProcess};
use crate::measure::{Sample, Spread, interrupt};
use crate::record::{Better, FigureProof, Row, RunDetail};
use crate::scenario::{Comparison, Context};
use crate::workload::{DataSource, SeededFiles, verify};

/// Name of the limit in rows.
const LOCAL: &str = "the same files on the local disk, pages dropped after each read";
/// Path of the data in the namespace.
const MOUNT: &str = "/data";
/// Number of accelerators that the faster of both stores should keep busy.
const WISHED: f64 = 16.0;
/// Number of accelerators that load a store as much as possible.
const CALIBRATION: usize = 8;
/// Number of steps in a run.
// Fewer steps measure too little. More steps are so short that the delay of waking up matters.
const STEPS: f64 = 8.0;

/// Stores and data that all models use.
pub(super) struct AcceleratorFixture<'a> {
    context: &'a Context,
    args: &'a AcceleratorsArgs,
    // Order matters: the mount ends before the cluster.
    mount: Option<MountProcess>,
    cluster: Cluster,
    models: Vec<(&'static str, ScaledModel, SeededFiles)>,
    tier: DataSource,
    local: DataSource,
    /// Describes the way to the nodes.
    network: &'static str,
}

/// The measurement of one model.
struct ModelTrials<'a> {
    fixture: &'a AcceleratorFixture<'a>,
    model: &'a Model,
    work: &'a ScaledModel,
    data: &'a SeededFiles,
    slowdown: f64,
}

impl<'a> AcceleratorFixture<'a> {
    /// Writes the data of `models`, and starts a cluster that has room for it in memory, with a mount if that is
    /// possible.
    pub(super) fn start(
        context: &'a Context,
        args: &'a AcceleratorsArgs,
        models: &[&'static Model],
        network: &'static str,
    ) -> Result<Self> {
        let usual = Size::mib(context.pick(192, 48));
        let bytes = args.size.unwrap_or(usual).bytes();
        let dir = context.new_dir(SCENARIO)?;
        let mut written = Vec::new();
        for model in models {
            context.step(format!("writing samples of {}", model.name));
            let work = ScaledModel::new(model, args.accelerator, bytes, context.seed);
            let data = SeededFiles::write(&dir, Arc::clone(&work.files), context.seed)?;
            written.push((model.name, work, data));
        }
        // The memory tier is two thirds of a node's memory, and no node owns more than twice its share of the blocks.
        let total = (bytes * models.len() as u64) >> 20;
        let spec = ClusterSpec::measured(3, Size::mib((total * 3 / 2).max(128)));
        let cluster = Cluster::start_in(context, spec)?;
        cluster.add_ufs(
            MOUNT,
            &format!("file://{}", dir.display()),
            &BTreeMap::new(),
        )?;
        let through_mount = !args.library && preflight::check_right().is_ok();
        let (mount, tier) = if through_mount {
            // The mount itself has little memory, so that it reads from the nodes.
            let mount = cluster.new_mount(&["--memory-limit", "48MiB", "--metadata-ttl", "1h"])?;
            let root = mount.path().join(MOUNT.trim_start_matches('/'));
            (Some(mount), DataSource::Dir(root))
        } else {
            let config = ClientConfig {
                memory: ClientConfig::MIN_MEMORY,
                metadata_ttl: Duration::from_secs(3600),
                ..ClientConfig::default()
            };
            let client = cluster.client(context, config)?;
            (None, DataSource::library(&client, MOUNT, &context.runtime))
        };
        let local = DataSource::Dir(dir);
        Ok(Self {
            context,
            args,
            mount,
            cluster,
            models: written,
            tier,
            local,
            network,
        })
    }

    /// Measures how many accelerators of `model` the cluster keeps busy, in turn with the local disk, and returns the
    /// row.
    pub(super) fn measure(&self, model: &Model) -> Result<Row> {
        let Some((_, work, data)) = self.models.iter().find(|(name, ..)| *name == model.name)
        else {
            bail!("no data was written for the model {}", model.name);
        };
        let verified = self.cluster.warm_up(&self.mounts(), || {
            self.context.step("warming the nodes");
            self.tier.drop_pages(data.files())?;
            Ok(verify::compare_with_seed(&self.tier, data))
        })?;
        let before = self.cluster.ufs_usage(&self.mounts())?;
        let mut trials = ModelTrials {
            fixture: self,
            model,
            work,
            data,
            slowdown: 1.0,
        };
        let tier_speed = trials.measure_read_speed(&self.tier)?;
        let local_speed = trials.measure_read_speed(&self.local)?;
        // Returns the number of accelerators of full speed that this throughput keeps just busy enough.
        let fed = |speed: f64| speed / (work.demand() * model.threshold);
        let wished = WISHED / fed(tier_speed.max(local_speed)).max(1e-9);
        trials.slowdown = self.args.slowdown.unwrap_or(wished);
        // One more than expected. If that is too many and the expected number is not, the search
        // needs only two runs.
        let guess = |speed: f64| Cell::new((fed(speed) * trials.slowdown) as usize + 1);
        let (tier_guess, local_guess) = (guess(tier_speed), guess(local_speed));
        let (tier, local) = (RefCell::default(), RefCell::default());
        let compared = self.context.compare(
            (model.name, |_| {
                trials.search(&self.tier, &tier_guess, &tier)
            }),
            (LOCAL, |_| trials.search(&self.local, &local_guess, &local)),
        )?;
        let used = self.cluster.ufs_usage(&self.mounts())? - before;
        let proof = FigureProof::of_caches(used, self.tier.drop_pages(data.files())?);
        let mut row = trials.row(&tier.take(), &local.take(), &compared, proof)?;
        verify::add_to_rows(&verified, std::slice::from_mut(&mut row));
        Ok(row)
    }

    /// Returns the mount, or nothing if the samples are read through the library.
    fn mounts(&self) -> Vec<&MountProcess> {
        self.mount.iter().collect()
    }

    /// Returns the ids of all processes of cluster and mount.
    fn pids(&self) -> Vec<u32> {
        let mount = self.mount.iter().map(|mount| mount.pid());
        self.cluster.pids().into_iter().chain(mount).collect()
    }
}

impl ModelTrials<'_> {
    /// Measures how many bytes per second are read from `store` if the accelerators compute in no time.
    fn measure_read_speed(&self, store: &DataSource) -> Result<f64> {
        // Accelerators that compute in no time never let their readers wait.
        let (_, sample) = self.run(store, CALIBRATION, 1, Duration::ZERO)?;
        ensure!(
            sample.bytes > 0,
            "nothing was read: {}",
            sample.first_error.unwrap_or_default()
        );
        Ok(sample.bytes as f64 / sample.seconds())
    }

    /// Searches for the number of accelerators that `store` keeps busy, and adds it to `found`. The search begins with
    /// `guess`, which then becomes the number at which the next one begins.
    fn search(
        &self,
        store: &DataSource,
        guess: &Cell<usize>,
        found: &RefCell<Vec<f64>>,
    ) -> Result<Sample> {
        let batch = self.batch();
        let compute = self.work.sample_seconds * self.slowdown * batch as f64;
        let mut search = CapacitySearch::new(self.model.threshold, guess.get());
        let mut all = Sample::default();
        while let Some(accelerators) = search.next() {
            interrupt::check()?;
            let compute = Duration::from_secs_f64(compute);
            let (utilization, sample) = self.run(store, accelerators, batch, compute)?;
            search.record(accelerators, utilization);
            all.append(sample);
        }
        let sustained = search.sustained();
        guess.set(sustained as usize + 1);
        found.borrow_mut().push(sustained);
        Ok(all)
    }

    /// Runs `accelerators` accelerators once, with batches of `batch` samples that each take `compute`. Returns their
    /// utilisation, and the sample of their readers.
    fn run(
        &self,
        store: &DataSource,
        accelerators: usize,
        batch: u64,
        compute: Duration,
    ) -> Result<(f64, Sample)> {
        let Self { fixture, model, .. } = self;
        fixture
            .context
            .step(format!("{}: {accelerators} accelerators", model.name));
        store.drop_pages(self.data.files())?;
        let run = LoaderRun {
            store,
            work: self.work,
            data: self.data,
            accelerators,
            readers: model.readers,
            batch,
            compute,
            length: self.length(),
            others: &fixture.pids(),
        };
        run.run()
    }

    /// Returns the length of a run.
    const fn length(&self) -> Duration {
        self.fixture.context.duration
    }

    /// Returns the number of samples in a batch.
    fn batch(&self) -> u64 {
        self.work
            .batch(self.slowdown, self.length().as_secs_f64() / STEPS)
    }

    /// Returns the row of the model. `tier` and `local` are the numbers of busy accelerators in each run, and `samples`
    /// the samples of their readers in the same order.
    fn row(
        &self,
        tier: &[f64],
        local: &[f64],
        samples: &Comparison,
        proof: FigureProof,
    ) -> Result<Row> {
        let at_full_speed = |counts: &[f64]| Spread::of(counts.iter().map(|n| n / self.slowdown));
        let median = |counts: &[f64]| Spread::of(counts.iter().copied()).map(|of| of.median);
        let (Some(value), Some(limit)) = (at_full_speed(tier), at_full_speed(local)) else {
            bail!("nothing was measured");
        };
        let (mut row, model) = (
            Row::computed(
                SCENARIO,
                self.model.name,
                FIGURE,
                "accelerators",
                Better::Higher,
                value,
            ),
            self.model,
        );
        row = row.with_limit_value(LOCAL, limit).with_proof(proof);
        row.detail = RunDetail::of(&samples.ours);
        if let Some(limit) = &mut row.limit {
            limit.detail = RunDetail::of(&samples.limit);
        }
        let through = match self.fixture.tier {
            DataSource::Dir(_) => "a mount",
            DataSource::Library(_) => "the client library",
        };
        let network = self.fixture.network;
        let kind = format!("{:?}", self.fixture.args.accelerator);
        let row = row
            .with_extra("threshold", model.threshold)
            .with_extra("slowdown", self.slowdown)
            .with_extra("slowed_from_tier", median(tier).unwrap_or_default())
            .with_extra("slowed_from_local", median(local).unwrap_or_default())
            .with_extra("batch", self.batch() as f64)
            .with_extra("sample_bytes", self.work.mean_bytes)
            .with_extra("samples_shrunk", self.work.shrunk);
        Ok(row.with_note(format!(
            "{kind}s of full speed, busy for {:.0} % of the time; through {through} from three nodes \
             that hold all data in memory, {network}; kernel pages dropped on both sides",
            model.threshold * 100.0,
        )))
    }
}
