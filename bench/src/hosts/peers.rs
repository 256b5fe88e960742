//! JuiceFS and rclone. Each is measured with several settings, and its best result counts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use millpond_process::Size;
use millpond_s3_fixture::S3Fixture;
use tempfile::TempDir;

use super::Host;
use crate::cluster::Product;
use crate::cluster::{ForeignMount, JuiceFsVolume, rclone};
use crate::measure::{Arm, Sample, Spread};
use crate::record::Figure;
use crate::scenario::Context;
use crate::workload::{SeededFiles, pages};

pub(super) const PEERS: [Product; 2] = [Product::JuiceFs, Product::Rclone];

/// The bucket or directory of the server that has the files.
pub(super) const DATA: &str = "data";
/// The bucket or directory in which JuiceFS keeps its copy of them.
pub(super) const JUICEFS_DATA: &str = "objects";

/// A way to mount a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Setting {
    NoCache,
    Cache,
    /// More parallel requests, as the peers' manuals advise for large files in a slow store.
    Parallel,
    ParallelWithCache,
    /// Names are trusted for a second, as by Millpond's default. Only for rclone.
    FreshNames,
    /// Read-only, and names are trusted for minutes, as by Millpond for a dataset.
    DataSet,
    DataSetWithCache,
}

impl Setting {
    pub(super) const WITH_AND_WITHOUT_CACHE: &[Self] = &[Self::NoCache, Self::Cache];

    const fn has_cache(self) -> bool {
        matches!(
            self,
            Self::Cache | Self::ParallelWithCache | Self::DataSetWithCache
        )
    }

    const fn is_data_set(self) -> bool {
        matches!(self, Self::DataSet | Self::DataSetWithCache)
    }

    const fn is_parallel(self) -> bool {
        matches!(self, Self::Parallel | Self::ParallelWithCache)
    }

    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::NoCache => "without a cache",
            Self::Cache => "with an empty cache",
            Self::Parallel => "with more parallel requests",
            Self::ParallelWithCache => "with an empty cache and more parallel requests",
            Self::FreshNames => "with --dir-cache-time 1s",
            Self::DataSet => "read-only, with lasting names",
            Self::DataSetWithCache => "read-only, with lasting names and an empty cache",
        }
    }
}

/// The server from which the peers read.
pub(super) enum PeerStore<'a> {
    /// A web server with TLS. The peers run on the host `reader`.
    Web {
        url: String,
        certificate: PathBuf,
        reader: &'a Host,
    },
    /// An S3 server on this host.
    S3(&'a S3Fixture),
}

impl PeerStore<'_> {
    /// Formats a volume of JuiceFS on this server, with its database in `dir`.
    fn format_juicefs(&self, dir: &Path) -> Result<JuiceFsVolume> {
        let database = format!("sqlite3://{}", dir.join("juicefs.db").display());
        match self {
            Self::Web {
                url,
                certificate,
                reader,
            } => {
                let url = format!("{url}/{JUICEFS_DATA}/");
                reader.enter(|| JuiceFsVolume::on_web_server(database, &url, certificate))
            }
            Self::S3(store) => {
                store.create_bucket(JUICEFS_DATA);
                JuiceFsVolume::in_bucket(database, store, JUICEFS_DATA)
            }
        }
    }

    fn rclone_command(&self, root: &Path) -> Command {
        match self {
            Self::Web { url, .. } => rclone::mount_url(&format!("{url}/{DATA}/"), root),
            Self::S3(store) => rclone::mount_bucket(store, DATA, root),
        }
    }

    /// Runs `command`, which mounts this server at `root`, on the reading host.
    fn start_mount(&self, mut command: Command, root: &Path, log: &Path) -> Result<ForeignMount> {
        match self {
            Self::Web {
                certificate,
                reader,
                ..
            } => {
                command.env("SSL_CERT_FILE", certificate);
                reader.enter(|| ForeignMount::start(command, root, log))
            }
            Self::S3(_) => ForeignMount::start(command, root, log),
        }
    }
}

/// The peers, which both have the same files.
pub(super) struct Peers<'a> {
    store: PeerStore<'a>,
    juicefs: JuiceFsVolume,
    data: &'a SeededFiles,
    /// The mounts without a cache, in the order of [`PEERS`]. They end before `dir` is removed.
    uncached: Vec<PeerMount>,
    dir: TempDir,
}

/// A mount, and the directory with its mount point, log and cache.
#[derive(Debug)]
pub(super) struct PeerMount {
    pub(super) mount: ForeignMount,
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
        let dir = tempfile::tempdir_in(context.dir())?;
        let mut peers = Self {
            juicefs: store.format_juicefs(dir.path())?,
            store,
            data,
            uncached: Vec::new(),
            dir,
        };
        context.step("copying the files to JuiceFS");
        for peer in PEERS {
            let mount = peers.mount(peer, Setting::NoCache, Size(0))?;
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

    /// Returns an arm for each peer and each of `settings`. A cache has the size `cache`.
    ///
    /// The arms call `read` with the mount point and the round, when all files have been looked up
    /// and the host has none of their bytes.
    pub(super) fn arms<'b>(
        &'b self,
        context: &'b Context,
        settings: &'b [Setting],
        cache: Size,
        read: &'b dyn Fn(&Path, usize) -> Result<Sample>,
    ) -> impl Iterator<Item = Arm<'b>> {
        self.roots().flat_map(move |(peer, root)| {
            let arm = move |&setting| self.arm(context, (peer, root), (setting, cache), read);
            settings.iter().map(arm)
        })
    }

    /// Returns one of these arms. `root` is the mount of `peer` without a cache.
    pub(super) fn arm<'b>(
        &'b self,
        context: &'b Context,
        (peer, root): (Product, &'b Path),
        (setting, cache): (Setting, Size),
        read: &'b dyn Fn(&Path, usize) -> Result<Sample>,
    ) -> Arm<'b> {
        let name = format!("{} {}", peer.name(), setting.description());
        super::repeated(context, &name, move |round| {
            if setting == Setting::NoCache {
                pages::drop_pages(root, self.data.files())?;
                return read(root, round);
            }
            let new = self.mount(peer, setting, cache)?;
            super::look_up(new.mount.path(), self.data)?;
            read(new.mount.path(), round)
        })
    }

    /// Mounts `peer` once more, as another host would.
    pub(super) fn mount(&self, peer: Product, setting: Setting, cache: Size) -> Result<PeerMount> {
        let dir = tempfile::tempdir_in(self.dir.path())?;
        let root = dir.path().join("mnt");
        let cache = setting.has_cache().then_some(cache);
        let command = if matches!(peer, Product::JuiceFs) {
            // Its cache is in memory, as Millpond's is.
            let mib = cache.map_or(0, |size| size.bytes() >> 20).to_string();
            let mut flags = vec!["--no-bgjob", "--cache-dir", "memory", "--cache-size", &mib];
            // Millpond's mounts of that store cache metadata as long.
            if matches!(self.store, PeerStore::S3(_)) || setting.is_data_set() {
                flags.extend(JuiceFsVolume::METADATA_TTL);
            }
            if setting.is_parallel() {
                flags.extend(["--buffer-size=1024", "--max-readahead=256", "--prefetch=16"]);
            }
            flags.extend(setting.is_data_set().then_some("--read-only"));
            self.juicefs.mount_command(&root, &flags)
        } else {
            let mut command = self.store.rclone_command(&root);
            if let Some(size) = cache {
                rclone::add_cache(&mut command, &dir.path().join("cache"), size);
            }
            if setting.is_parallel() {
                command.args(["--vfs-read-chunk-streams=16", "--vfs-read-chunk-size=4M"]);
            }
            if setting == Setting::FreshNames {
                command.arg("--dir-cache-time=1s");
            }
            if setting.is_data_set() {
                command.args(["--read-only", "--dir-cache-time=10m", "--attr-timeout=10m"]);
            }
            command
        };
        let log = dir.path().join("log");
        let mount = self.store.start_mount(command, &root, &log)?;
        Ok(PeerMount { mount, _dir: dir })
    }
}

/// The samples of a peer with the setting that suits it best.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerResult<'a> {
    pub(super) peer: Product,
    /// The setting, for the note of a row.
    pub(super) setting: &'static str,
    pub(super) samples: &'a [Sample],
}

impl<'a> PeerResult<'a> {
    /// Returns the result of each peer for `figure`, from the `samples` of [`Peers::arms`].
    pub(super) fn of_each(
        figure: Figure,
        settings: &[Setting],
        samples: &'a [Vec<Sample>],
    ) -> [Self; 2] {
        std::array::from_fn(|index| {
            let result = |arm: usize| Self {
                peer: PEERS[index],
                setting: settings[arm].description(),
                samples: &samples[index * settings.len() + arm],
            };
            (1..settings.len()).fold(result(0), |best, arm| best.better(result(arm), figure))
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
        let settings = Setting::WITH_AND_WITHOUT_CACHE;
        let [juicefs, rclone] = PeerResult::of_each(Figure::Throughput, settings, &samples);
        assert_eq!(juicefs.setting, "with an empty cache");
        assert_eq!(rclone.setting, "without a cache");
        let [juicefs, rclone] = PeerResult::of_each(Figure::CpuPerGb, settings, &samples);
        assert_eq!(juicefs.setting, "without a cache");
        assert_eq!(
            juicefs.better(rclone, Figure::CpuPerGb).peer,
            Product::Rclone
        );
    }
}
