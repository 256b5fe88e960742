//! JuiceFS and rclone. Each is measured without a cache and with an empty one, and its better
//! result counts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use millpond_process::Size;
use tempfile::TempDir;

use super::Host;
use crate::cluster::{ForeignMount, READY, foreign_command, run_to_end};
use crate::field::products::Product;
use crate::measure::{Arm, Sample, Spread};
use crate::record::Figure;
use crate::scenario::Context;
use crate::workload::{SeededFiles, pages};

pub(super) const PEERS: [Product; 2] = [Product::JuiceFs, Product::Rclone];

/// The server from which the peers read.
#[derive(Debug)]
pub(super) struct PeerStore<'a> {
    /// The host that mounts, unless it is this one.
    pub(super) reader: Option<&'a Host>,
    /// The server's certificate, if it speaks TLS.
    pub(super) certificate: Option<PathBuf>,
    /// The arguments of `juicefs format` that name the server.
    pub(super) juicefs_args: String,
    /// The arguments of `rclone mount` that name the files on it.
    pub(super) rclone_args: String,
}

/// The peers, which both have the same files.
#[derive(Debug)]
pub(super) struct Peers<'a> {
    store: PeerStore<'a>,
    data: &'a SeededFiles,
    /// The mounts without a cache, in the order of [`PEERS`]. They end before `dir` is removed.
    uncached: Vec<PeerMount>,
    dir: TempDir,
}

/// A mount, and the directory with its mount point, log and cache.
#[derive(Debug)]
struct PeerMount {
    mount: ForeignMount,
    _dir: TempDir,
}

impl<'a> Peers<'a> {
    /// Checks that both programs are installed. The error says how to install one that is not.
    pub(super) fn check_programs() -> Result<(), String> {
        PEERS.iter().try_for_each(|peer| peer.version().map(drop))
    }

    /// Mounts `store`, which has `data`. JuiceFS has a format of its own, so it gets a copy.
    pub(super) fn start(
        context: &Context,
        store: PeerStore<'a>,
        data: &'a SeededFiles,
    ) -> Result<Self> {
        let mut peers = Self {
            store,
            data,
            uncached: Vec::new(),
            dir: tempfile::tempdir_in(context.dir())?,
        };
        context.step("copying the files to JuiceFS");
        peers.format_juicefs()?;
        for peer in PEERS {
            let mount = peers.mount(peer, None)?;
            peers.uncached.push(mount);
        }
        for file in &**data.files() {
            let copy = peers.uncached[0].mount.path().join(&file.path);
            copy.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::copy(data.dir().join(&file.path), copy)?;
        }
        rustix::fs::sync();
        Ok(peers)
    }

    /// Returns each peer with its mount without a cache.
    pub(super) fn roots(&self) -> impl Iterator<Item = (Product, &Path)> {
        let roots = self.uncached.iter().map(|it| it.mount.path());
        PEERS.into_iter().zip(roots)
    }

    /// Returns two arms for each peer: without a cache, and with a new mount and a `cache` of this
    /// size for each pass. They call `read` with the mount point and the round, when all files have
    /// been looked up and the host has none of their bytes.
    pub(super) fn arms<'b>(
        &'b self,
        context: &'b Context,
        cache: Size,
        read: &'b dyn Fn(&Path, usize) -> Result<Sample>,
    ) -> impl Iterator<Item = Arm<'b>> {
        self.roots().flat_map(move |(peer, root)| {
            let uncached = move |round| {
                pages::drop_pages(root, self.data.files())?;
                read(root, round)
            };
            let cached = move |round| {
                let new = self.mount(peer, Some(cache))?;
                super::look_up(new.mount.path(), self.data)?;
                read(new.mount.path(), round)
            };
            [
                super::repeated(context, peer.name(), uncached),
                super::repeated(context, &format!("{} with a cache", peer.name()), cached),
            ]
        })
    }

    fn format_juicefs(&self) -> Result<()> {
        let mut format = self.command("juicefs", "--no-agent format");
        format.args(self.store.juicefs_args.split(' '));
        format.args([&self.juicefs_metadata(), "bench"]);
        // The check lists the bucket, which nginx cannot.
        format.env("JFS_NO_CHECK_OBJECT_STORAGE", "1");
        let output = self.on_reader(|| run_to_end(format, READY))?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "juicefs format: {}", stderr.trim());
        Ok(())
    }

    fn juicefs_metadata(&self) -> String {
        format!("sqlite3://{}", self.dir.path().join("juicefs.db").display())
    }

    fn mount(&self, peer: Product, cache: Option<Size>) -> Result<PeerMount> {
        let dir = tempfile::tempdir_in(self.dir.path())?;
        let mut command = match peer {
            Product::JuiceFs => self.juicefs_mount(cache),
            _ => self.rclone_mount(cache, &dir.path().join("cache")),
        };
        let root = dir.path().join("mnt");
        let log = dir.path().join("log");
        command.arg(&root);
        let mount = self.on_reader(|| ForeignMount::start(command, &root, &log))?;
        Ok(PeerMount { mount, _dir: dir })
    }

    /// Returns the command that mounts JuiceFS. Its cache is in memory, as Millpond's is.
    fn juicefs_mount(&self, cache: Option<Size>) -> Command {
        let flags = "--no-agent mount --no-usage-report --no-syslog --no-bgjob --backup-meta 0 \
                     --metrics 127.0.0.1:0 --cache-dir memory --cache-size";
        let mut command = self.command("juicefs", flags);
        command.arg(cache.map_or(0, |size| size.bytes() >> 20).to_string());
        command.arg(self.juicefs_metadata());
        command
    }

    /// Returns the command that mounts with rclone, which can cache only in a directory.
    fn rclone_mount(&self, cache: Option<Size>, cache_dir: &Path) -> Command {
        let mut command = self.command("rclone", "mount --read-only --config /dev/null");
        command.arg("--cache-dir").arg(cache_dir);
        if let Some(size) = cache {
            command.args(["--vfs-cache-mode", "full", "--vfs-fast-fingerprint"]);
            command.arg(format!("--vfs-cache-max-size={}B", size.bytes()));
        }
        command.args(self.store.rclone_args.split(' '));
        command
    }

    /// Returns a command that runs `program` with `args`, and trusts the server.
    fn command(&self, program: &str, args: &str) -> Command {
        let mut command = foreign_command(program);
        if let Some(certificate) = &self.store.certificate {
            command.env("SSL_CERT_FILE", certificate);
        }
        command.args(args.split(' '));
        command
    }

    fn on_reader<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        match self.store.reader {
            Some(host) => host.enter(work),
            None => work(),
        }
    }
}

/// The samples of a peer with the setting that suits it better.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerResult<'a> {
    pub(super) peer: Product,
    /// The setting, for the note of a row.
    pub(super) setting: &'static str,
    pub(super) samples: &'a [Sample],
}

impl<'a> PeerResult<'a> {
    /// Returns the result of each peer for `figure`, from the `samples` of [`Peers::arms`].
    pub(super) fn of_each(figure: Figure, samples: &'a [Vec<Sample>]) -> [Self; 2] {
        std::array::from_fn(|index| {
            let result = |setting, arm: usize| Self {
                peer: PEERS[index],
                setting,
                samples: &samples[2 * index + arm],
            };
            result("without a cache", 0).better(result("with an empty cache", 1), figure)
        })
    }

    /// Returns the result with the better median of `figure`.
    pub(super) fn better(self, other: Self, figure: Figure) -> Self {
        let median = |result: Self| {
            let spread = Spread::of(result.samples.iter().map(|sample| figure.of(sample)));
            spread.map_or(f64::NAN, |spread| spread.median)
        };
        let other_is_higher = median(other) > median(self);
        match other_is_higher == matches!(figure, Figure::Throughput) {
            true => other,
            false => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_peer_counts_with_the_setting_that_is_better_for_the_figure() {
        let samples = [(2, 1.0), (1, 5.0), (3, 4.0), (4, 0.5)].map(|(seconds, cpu_seconds)| {
            vec![Sample {
                elapsed: Duration::from_secs(seconds),
                cpu_seconds,
                bytes: 1 << 30,
                ..Sample::default()
            }]
        });
        let [juicefs, rclone] = PeerResult::of_each(Figure::Throughput, &samples);
        assert_eq!(juicefs.setting, "with an empty cache");
        assert_eq!(rclone.setting, "without a cache");
        let [juicefs, rclone] = PeerResult::of_each(Figure::CpuPerGb, &samples);
        assert_eq!(juicefs.setting, "without a cache");
        assert_eq!(
            juicefs.better(rclone, Figure::CpuPerGb).peer,
            Product::Rclone
        );
    }
}
