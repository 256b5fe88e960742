//! `millpond-bench accelerators`: counts the accelerators that Millpond keeps busy, in turn with a local disk.
//!
//! The method is that of MLPerf Storage. An accelerator is a thread that sleeps for the time that a batch would take to
//! compute, while a loader reads the next batches. It counts as busy if its utilisation reaches the minimum that the
//! benchmark demands for the model.
//!
//! | module | contains |
//! |---|---|
//! | `model` | the models with the figures of the public configurations, scaled to fit |
//! | `utilization` | the share of the time that accelerators compute; pure |
//! | `search` | search for the number of busy accelerators, in few runs; pure |
//! | `sample` | reads of single samples |
//! | `loader` | accelerators and their readers |
//! | `fixture` | data, a cluster that has all of it in memory, and a mount |

mod fixture;
mod loader;
mod model;
mod sample;
mod search;
mod utilization;

use anyhow::Result;
use clap::{Args, ValueEnum};
use millpond_process::{Size, UsageError};

use crate::hosts::Host;
use crate::record::Row;
use crate::scenario::{CommonArgs, Context};

use fixture::AcceleratorFixture;
use model::{MODELS, Model};

const SCENARIO: &str = "accelerators";
const FIGURE: &str = "accelerators";

/// Feed simulated accelerators by the method of MLPerf Storage.
///
/// Sample sizes, batch sizes, step times and the number of reader threads are those of the configurations of MLPerf
/// Storage. An accelerator is busy if it computes for at least 90 % of the time (70 % for CosmoFlow). The result is no
/// valid submission, because the dataset is small. Where it would contain too few samples, they are made smaller, and
/// step times are shortened accordingly. Accelerators are slowed down until about 16 of them load the machine, so that
/// differences of a few percent are visible. The figure counts accelerators of full speed. The kernel's pages of a
/// sample are dropped after each read, both on the mount and on the local disk, because the datasets of real trainings
/// do not fit into memory. As root, mount and nodes run in a network of their own with packets of 1,500 bytes.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  millpond-bench accelerators
  millpond-bench accelerators --case resnet50 --accelerator a100
  millpond-bench accelerators --case unet3d --size 2GiB --slowdown 8")]
pub struct AcceleratorsArgs {
    /// Accelerator whose step times are used
    #[arg(long, value_enum, default_value_t = Accelerator::H100)]
    pub accelerator: Accelerator,
    /// Slow accelerators down by this factor [default: enough for about 16 to be busy]
    #[arg(long, value_name = "FACTOR")]
    pub slowdown: Option<f64>,
    /// Size of each model's dataset [default: 192MiB, with --quick 48MiB]
    #[arg(long, value_name = "SIZE")]
    pub size: Option<Size>,
    /// Read through the client library even if a mount is possible
    #[arg(long)]
    pub library: bool,
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

/// A type of accelerator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Accelerator {
    /// NVIDIA A100.
    A100,
    /// NVIDIA H100.
    H100,
}

impl AcceleratorsArgs {
    /// Refuses values that the parser accepts but that make no sense.
    fn validate(&self) -> Result<(), UsageError> {
        if self
            .slowdown
            .is_some_and(|factor| !factor.is_finite() || factor <= 0.0)
        {
            return Err(UsageError::new("--slowdown takes a factor above 0"));
        }
        if self.size.is_some_and(|size| size.bytes() < 8 << 20) {
            return Err(UsageError::new("--size takes at least 8MiB"));
        }
        Ok(())
    }
}

/// Measures the selected cases and returns their rows. Failed ones leave rows that describe the failure.
///
/// # Errors
/// [`UsageError`] for flags that make no sense, or when interrupted.
pub fn run(context: &Context, args: &AcceleratorsArgs) -> Result<Vec<Row>> {
    args.validate()?;
    let models: Vec<_> = MODELS
        .iter()
        .filter(|model| context.wanted.wants(model.name))
        .collect();
    if models.is_empty() {
        return Ok(Vec::new());
    }
    // Loopback has larger packets than any network. Without root it has to do, and the rows say so.
    let Ok(host) = Host::with_small_packets() else {
        return measure(context, args, &models, "over loopback");
    };
    host.enter(|| {
        // Threads are in the network of the thread that starts them.
        let runtime = tokio::runtime::Runtime::new()?;
        let mut inside = context.with_wanted(context.wanted.clone())?;
        inside.runtime = runtime.handle().clone();
        let _current = runtime.enter();
        measure(&inside, args, &models, "with MTU 1500")
    })
}

/// Measures `models` and returns their rows. `network` describes the way to the nodes.
fn measure(
    context: &Context,
    args: &AcceleratorsArgs,
    models: &[&'static Model],
    network: &'static str,
) -> Result<Vec<Row>> {
    context.measure(SCENARIO, models.iter().map(|it| (it.name, FIGURE)), || {
        let (fixture, mut rows) = (
            AcceleratorFixture::start(context, args, models, network)?,
            Vec::new(),
        );
        for model in models {
            let row = || Ok(vec![fixture.measure(model)?]);
            rows.extend(context.measure(SCENARIO, [(model.name, FIGURE)], row)?);
        }
        Ok(rows)
    })
}
