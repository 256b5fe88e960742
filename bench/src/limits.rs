//! `millpond-bench limits`: measures the best that this machine can do. Other scenarios divide their measured values by
//! such *limits*, and use the same parts for them.
//!
//! | module | contains |
//! |---|---|
//! | [`null_fuse`] | [`NullFuse`]: a FUSE file system without any work to do |
//! | [`quinn`] | [`QuinnLimit`]: blocks over plain quinn |
//! | [`streams`] | [`StreamLimit`]: blocks over TCP and Unix sockets |
//! | [`child`] | the child processes in which servers of the limits run |
//! | `case_group` | measurement of cases that share a setup |
//! | `memory`, `local_file`, `fuse`, `net`, `ufs` | the cases |

mod case_group;
pub mod child;
mod fuse;
pub(crate) mod http;
mod local_file;
mod memory;
mod net;
pub mod null_fuse;
pub mod quinn;
pub mod streams;
mod ufs;

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use millpond_process::config::Size;

use crate::record::Row;
use crate::scenario::{CommonArgs, Context, key_value};

use case_group::GroupRunner;
use local_file::{CacheUse, FileBench};
use memory::MemoryCopyBench;
use net::{QuinnBench, StreamBench};
use ufs::{GetBench, StoreTarget};

pub use null_fuse::{NullFuse, NullFuseSettings, PassthroughFuse};
pub use quinn::QuinnLimit;
pub use streams::StreamLimit;

const SCENARIO: &str = "limits";

/// Measure the best that this machine can do: memory, page cache, disk, FUSE, loopback, and direct reads from a store.
#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct LimitsArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
    /// Store for direct ranged GETs [default: an S3 server in this process]
    #[arg(long, value_name = "URI")]
    pub uri: Option<String>,
    /// Option of that store; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", requires = "uri", value_parser = key_value)]
    pub options: Vec<(String, String)>,
    /// Object to read, below the URI [default: the largest at its root]
    #[arg(long, value_name = "PATH", requires = "uri")]
    pub path: Option<String>,
    /// Bytes of one GET
    #[arg(long, value_name = "SIZE", default_value_t = PART)]
    pub part: Size,
}

/// Default size of a GET in bytes: one block.
const PART: Size = Size(4 << 20);

const EXAMPLES: &str = "\
Examples:
  Everything, and a look at it:
    millpond-bench limits --quick
  FUSE alone, on the disk that caches will lie on:
    millpond-bench limits --case fuse --work-dir /var/cache
  A bucket, by 1, 8 and 32 GETs at a time:
    millpond-bench limits --case ufs --uri s3://bucket/prefix --option region=eu-central-1";

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// Fails when interrupted, or if no directory can be created. Any other failure becomes a row that describes it.
pub fn run(context: &Context, args: &LimitsArgs) -> Result<Vec<Row>> {
    let seed = context.seed;
    // There are many cases, so each gets fewer and shorter runs than in other scenarios, unless the flags say
    // otherwise.
    let mut context = context.with_wanted(context.wanted.clone())?;
    context.runs = args.common.runs.unwrap_or_else(|| context.pick(3, 2));
    let usual = Duration::from_millis(context.pick(900, 180));
    context.duration = args.common.duration.unwrap_or(usual);
    let runner = GroupRunner(&context);
    let dir = context.new_dir("limits")?;
    let (memory, size) = context.pick((256 << 20, 1 << 30), (64 << 20, 256 << 20));
    // Twice as many blocks as the 32 GETs in parallel ask for at once.
    let object = 256 << 20;
    let (cached, cold) = (dir.join("cached"), dir.join("cold"));
    let local = |path, cache| move || FileBench::local(path, size, cache, seed);
    let store = StoreTarget {
        uri: args.uri.clone(),
        options: args.options.iter().cloned().collect(),
        path: args.path.clone(),
        part: args.part.0,
        size: object,
        seed,
    };

    let mut rows = runner.group("memory", memory::CASES, || {
        MemoryCopyBench::new(memory, seed)
    })?;
    rows.extend(runner.group(
        "page-cache",
        local_file::PAGE_CACHE,
        local(&cached, CacheUse::Cached),
    )?);
    rows.extend(runner.group(
        "disk/buffered",
        local_file::DISK,
        local(&cold, CacheUse::Buffered),
    )?);
    rows.extend(runner.group(
        "disk/direct",
        local_file::DISK,
        local(&cold, CacheUse::Direct),
    )?);
    rows.extend(runner.group("fuse/null", fuse::NULL, || {
        fuse::null(&dir.join("null"), size, seed)
    })?);
    rows.extend(runner.group("fuse/passthrough", fuse::PASSTHROUGH, || {
        fuse::passthrough(&dir.join("through"), &cached, size, seed)
    })?);
    rows.extend(runner.group("net", net::STREAMS, || StreamBench::new(&dir, seed))?);
    rows.extend(runner.group("net", net::QUINN, || {
        QuinnBench::new(&context.runtime, seed)
    })?);
    rows.extend(runner.group("ufs", ufs::CASES, || {
        GetBench::new(&context.runtime, &store)
    })?);
    Ok(rows)
}
