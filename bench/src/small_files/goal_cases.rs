//! The cases that `bench/goals.toml` names, on mounts that are started for them.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use millpond_process::Size;

use super::directory_cases::{CachedCase, warm_up};
use super::{SCENARIO, SmallFilesArgs};
use crate::cluster::{ClusterSpec, LONG_TTL, StoreMount, memory_limit_for};
use crate::measure::Spread;
use crate::record::{Better, Figure, FigureProof, Row};
use crate::scenario::{Context, need_fuse};
use crate::workload::gets::{GetWorkload, open_store};
use crate::workload::{FileTask, FileWork, SeededFiles, pages, total_bytes, tree, verify};
use crate::writing::data::LONGEST;
use crate::writing::{SHAPE, SmallFileWrites, WriteStore};

/// Number of readers when nothing is cached.
const COLD_WORKERS: usize = 32;
const PER_FILE: &str = "requests-per-file";
const FILES: Figure = Figure::Ops("files/s");

/// Measures the selected cases and returns their rows. Failed ones leave rows that describe the failure.
///
/// # Errors
/// Fails when interrupted.
pub(super) fn run(context: &Context, args: &SmallFilesArgs) -> Result<Vec<Row>> {
    let cases = GoalCases {
        context,
        args,
        prefix: if args.nodes == 0 { "fuse" } else { "cluster" },
        count: args.files.unwrap_or_else(|| context.pick(2000, 600)),
    };
    Ok([cases.writes()?, cases.cached()?, cases.cold()?].concat())
}

/// The cases, whose names and sizes depend on the flags.
#[derive(Debug)]
struct GoalCases<'a> {
    context: &'a Context,
    args: &'a SmallFilesArgs,
    prefix: &'static str,
    /// Number of files.
    count: usize,
}

impl GoalCases<'_> {
    /// Mounts a store with `flags`. Starts a cluster in between, with `memory` for each node, if the user asks for nodes.
    fn mount(
        &self,
        store: (&str, &BTreeMap<String, String>),
        memory: Size,
        flags: &[&str],
    ) -> Result<StoreMount> {
        need_fuse()?;
        let cluster = (self.args.nodes > 0).then(|| ClusterSpec::measured(self.args.nodes, memory));
        StoreMount::start(self.context, store, cluster, flags)
    }

    /// Writes the files, and mounts their directory as a store with `options`, with memory for all.
    fn mount_files(&self, options: &BTreeMap<String, String>) -> Result<(SeededFiles, StoreMount)> {
        let (context, count) = (self.context, self.count);
        let dirs = self.args.dirs.unwrap_or_else(|| count.div_ceil(100));
        let files = tree::files(count, self.args.size.bytes(), dirs);
        let memory = Size::mib(total_bytes(&files) / (512 << 10) + 64);
        context.step(format!("writing {count} files"));
        let data = SeededFiles::write(&context.new_dir("small")?, files, context.seed)?;
        let limit = memory_limit_for(memory);
        let flags = [&LONG_TTL, &["--read-only", "--memory-limit", &limit][..]].concat();
        let mount = self.mount((&data.uri(), options), memory, &flags)?;
        Ok((data, mount))
    }

    /// Measures how fast files are written, in turn with as many direct PUTs.
    fn writes(&self) -> Result<Vec<Row>> {
        let (context, size) = (self.context, self.args.size.bytes());
        if size > LONGEST as u64 {
            return Ok(Vec::new());
        }
        let case = format!("{}/write-16workers", self.prefix);
        context.measure(SCENARIO, ["rate", "cpu", PER_FILE].map(|it| (&case, it)), || {
            let store = WriteStore::start(context, SHAPE)?;
            let mount = self.mount((&WriteStore::uri(), &store.options()), Size::mib(128), &[])?;
            let writes = SmallFileWrites {
                context,
                store: &store,
                root: mount.root.clone(),
                pids: mount.pids(),
                count: self.count as u64,
                size,
            };
            let (compared, per_file) = writes.compare(&case)?;
            let note = "created, written and closed by 16 threads; the CPU time is that of writers, mount, nodes and store";
            let row = |figure| compared.row(SCENARIO, figure).with_note(note);
            let (rows, proof) = ([row(FILES), row(Figure::CpuPerGb), requests_row(&case, per_file)], store.take_proof());
            Ok(rows.map(|row| row.with_proof(proof.clone())).into())
        })
    }

    /// Measures `stat`, listings and reads, in turn with local files. The kernel or the client has cached everything
    /// before.
    fn cached(&self) -> Result<Vec<Row>> {
        let context = self.context;
        let mut cases = CachedCase::all(self.prefix, "-cached", self.args.workers());
        // Without a selection by the user, one in-order case is enough.
        let is_chosen = !self.args.workers.is_empty() || !context.wanted.cases().is_empty();
        cases.retain(|case| is_chosen || case.is_shuffled || case.workers == 1);
        cases.retain(|case| context.wanted.wants(&case.name));
        context.measure(SCENARIO, cases.iter().map(|it| (&it.name, "rate")), || {
            let (data, mount) = self.mount_files(&BTreeMap::new())?;
            let (source, mut rows) = (mount.source(), Vec::new());
            for source in [&source, &data.source()] {
                warm_up(context, source, data.files())?.without_errors()?;
            }
            for case in &cases {
                let before = mount.ufs_usage()?;
                let row = case.measure(context, (&source, data.files(), &mount.pids()), &data)?;
                rows.push(
                    row.with_proof(FigureProof::of_caches(mount.ufs_usage()? - before, None)),
                );
            }
            let kept = pages::kept_pages(&mount.root, data.files())?;
            for row in rows.iter_mut().filter(|row| row.case.contains("/warm/")) {
                row.proof.kernel_cache = Some(kept.clone());
            }
            context.step("comparing every byte");
            verify::add_to_rows(&verify::compare_with_seed(&source, &data), &mut rows);
            Ok(rows)
        })
    }

    /// Measures the first visit of a new mount of a store with the latencies of S3: all directories are listed, and all
    /// files read once.
    fn cold(&self) -> Result<Vec<Row>> {
        let (context, count) = (self.context, self.count);
        let requests = format!("{}/cold/ufs-requests", self.prefix);
        let reads = format!("{}/cold/in-order-{COLD_WORKERS}workers", self.prefix);
        context.measure(SCENARIO, [(&requests, PER_FILE), (&reads, "rate")], || {
            let options = BTreeMap::from([("shape".to_owned(), SHAPE.to_owned())]);
            let (data, mount) = self.mount_files(&options)?;
            let (source, before) = (mount.source(), mount.ufs_usage()?);
            context.step(&*requests);
            let found = source.files()?.len();
            ensure!(found == count, "{found} files were listed in place of {count}");
            let work = FileWork::new(FileTask::Read, &source, data.files());
            let cold = work.workers(COLD_WORKERS).pass(&mount.pids())?;
            let used = mount.ufs_usage()? - before;

            let mut per_file = requests_row(&requests, used.requests as f64 / count as f64);
            (per_file.detail.ops, per_file.detail.bytes) = (cold.ops, cold.bytes);
            let mut rows = vec![per_file.with_note(format!(
                "requests to the store while the tree of {count} files was walked from its root and each file read \
                 once, by number of files"
            ))];
            if context.wanted.wants(&reads) {
                let ufs = open_store(&context.runtime, &data.uri(), &options)?;
                let gets = GetWorkload::new(&context.runtime, &ufs, data.files(), self.args.size.bytes())?;
                let row = Row::measured(SCENARIO, &reads, FILES, &[cold]);
                let row = row.with_limit("32 parallel GETs of the same store", FILES, &[gets.pass(COLD_WORKERS)?]);
                rows.push(row.with_note(format!("store in the shape {SHAPE}; one pass")));
            }
            for row in &mut rows {
                row.proof = FigureProof::of_caches(used, None);
            }
            context.step("comparing every byte");
            verify::add_to_rows(&verify::compare_with_seed(&source, &data), &mut rows);
            Ok(rows)
        })
    }
}

/// Returns the row with the number of requests that the store got for each file.
fn requests_row(case: &str, per_file: f64) -> Row {
    Row::computed(
        SCENARIO,
        case,
        PER_FILE,
        "requests/file",
        Better::Lower,
        Spread::once(per_file),
    )
}
