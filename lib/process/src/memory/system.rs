//! Memory limits of the host and of control groups, and the memory that is free below them.
//!
//! Both versions of control groups are supported, also side by side. systemd's `MemoryMax` and `MemoryHigh` and the
//! limits of containers are limits of such groups.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use millpond_proto::mountinfo::{self, MountLine};

/// The host and the control groups that contain this process.
#[derive(Debug, Clone)]
pub struct SystemMemory {
    /// `/`, except in tests.
    root: PathBuf,
    hierarchies: Vec<CgroupTree>,
}

/// The memory of the host or of one control group at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryReading {
    /// The directory of the control group; `None` for the host.
    pub group: Option<PathBuf>,
    /// The limit in bytes; for the host, its whole memory.
    pub limit: u64,
    /// Bytes that can be allocated without harm: free memory, and file pages that are not in use.
    pub free: u64,
    /// The total time in microseconds during which processes waited for memory. `None` if the kernel does not tell, as
    /// for control groups of version 1.
    pub stalled_us: Option<u64>,
}

/// A mounted hierarchy of control groups that can limit memory.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CgroupTree {
    version: CgroupVersion,
    /// The path at which the hierarchy is mounted.
    mount: PathBuf,
    /// The control group that appears at the mount's root.
    root_group: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CgroupVersion {
    V1,
    V2,
}

impl SystemMemory {
    /// Finds the control groups of this process.
    pub fn detect() -> Self {
        Self::below(Path::new("/"))
    }

    /// Finds the control groups as the files below `root` describe them.
    fn below(root: &Path) -> Self {
        let mounts = std::fs::read(root.join("proc/self/mountinfo")).unwrap_or_default();
        Self {
            root: root.to_owned(),
            hierarchies: mountinfo::parse(&mounts)
                .filter_map(CgroupTree::of)
                .collect(),
        }
    }

    /// Returns the most memory in bytes that this process may use: the host's, or the lowest limit of its control
    /// groups. `None` if nothing can be read.
    pub fn limit(&self) -> Option<u64> {
        self.readings().iter().map(|reading| reading.limit).min()
    }

    /// Returns the memory of the host, and of each control group around this process that has a limit.
    pub fn readings(&self) -> Vec<MemoryReading> {
        // Read each time, because a running process can be moved to another control group.
        let membership = read_to_string(self.root.join("proc/self/cgroup")).unwrap_or_default();
        let groups = self.hierarchies.iter().flat_map(|hierarchy| {
            let dirs = hierarchy.groups(&self.root, &membership);
            dirs.filter_map(|dir| hierarchy.version.read(dir))
        });
        self.host().into_iter().chain(groups).collect()
    }

    /// Returns the memory of the host; `None` if it cannot be read.
    fn host(&self) -> Option<MemoryReading> {
        let text = read_to_string(self.root.join("proc/meminfo")).ok()?;
        let bytes = |name| Some(field(&text, name)? << 10);
        let limit = bytes("MemTotal:")?;
        Some(MemoryReading {
            group: None,
            limit,
            free: bytes("MemAvailable:").unwrap_or(limit),
            stalled_us: stalled(&self.root.join("proc/pressure/memory")),
        })
    }
}

impl CgroupTree {
    /// Returns `None` if `mount` is not a hierarchy that can limit memory.
    fn of(mount: MountLine) -> Option<Self> {
        let version = match &*mount.fs_type {
            "cgroup2" => CgroupVersion::V2,
            "cgroup" if mount.options.iter().any(|it| it == "memory") => CgroupVersion::V1,
            _ => return None,
        };
        Some(Self {
            version,
            root_group: mount.root,
            mount: mount.mount_point,
        })
    }

    /// Returns the directories of this process's control group and of those above it, as far as they are mounted.
    /// `membership` is the text of `/proc/self/cgroup`.
    fn groups(&self, root: &Path, membership: &str) -> impl Iterator<Item = PathBuf> {
        let own = membership.lines().find_map(|line| {
            let mut fields = line.splitn(3, ':').skip(1);
            let (controllers, path) = (fields.next()?, fields.next()?);
            let is_this = match self.version {
                CgroupVersion::V1 => controllers.split(',').any(|it| it == "memory"),
                CgroupVersion::V2 => controllers.is_empty(),
            };
            is_this.then(|| PathBuf::from(path))
        });
        let below = own.and_then(|own| Some(own.strip_prefix(&self.root_group).ok()?.to_owned()));
        // In a container, the path may be that of the host. Then the process's own group is mounted at the root.
        let below = below.unwrap_or_default();
        let mount = root.join(self.mount.strip_prefix("/").unwrap_or(&self.mount));
        let levels: Vec<PathBuf> = below.ancestors().map(|group| mount.join(group)).collect();
        levels.into_iter()
    }
}

impl CgroupVersion {
    /// Reads the memory of the control group `dir`; `None` if it has no limit.
    fn read(self, dir: PathBuf) -> Option<MemoryReading> {
        let number = |name: &str| -> Option<u64> {
            // "max" is no limit.
            read_to_string(dir.join(name)).ok()?.trim().parse().ok()
        };
        let stat = read_to_string(dir.join("memory.stat")).unwrap_or_default();
        let (limit, used, prefix) = match self {
            Self::V1 => {
                // This also covers groups above that are not mounted in a container.
                let above = field(&stat, "hierarchical_memory_limit");
                let limits = [number("memory.limit_in_bytes"), above];
                let limit = limits.into_iter().flatten().min();
                let limit = limit.filter(|limit| *limit < UNLIMITED)?;
                (limit, number("memory.usage_in_bytes")?, "total_")
            }
            Self::V2 => {
                // Above `memory.high`, the kernel slows the group down.
                let limits = [number("memory.max"), number("memory.high")];
                let limit = limits.into_iter().flatten().min()?;
                (limit, number("memory.current")?, "")
            }
        };
        let pages = |name| field(&stat, &format!("{prefix}{name}")).unwrap_or_default();
        // The same estimate as for `MemAvailable`: half of the active file pages are taken to be in use,
        // and the kernel gives up its caches of inodes and names. Version 1 does not tell their size.
        let cache = pages("inactive_file") + pages("active_file") / 2 + pages("slab_reclaimable");
        Some(MemoryReading {
            limit,
            free: limit.saturating_sub(used.saturating_sub(cache)),
            stalled_us: stalled(&dir.join("memory.pressure")),
            group: Some(dir),
        })
    }
}

/// Limits from this size on mean that a control group of version 1 has none.
const UNLIMITED: u64 = 1 << 60;

/// Returns the number after `name` in a text with lines of the form `name number`.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_ascii_whitespace();
        (words.next()? == name).then(|| words.next()?.parse().ok())?
    })
}

/// Returns the total time in microseconds during which at least one process waited for memory, from a file with
/// pressure stall information.
fn stalled(path: &Path) -> Option<u64> {
    let text = read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with("some"))?;
    line.rsplit_once("total=")?.1.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir_all, write};

    use tempfile::TempDir;

    use super::*;

    const V1: &str = "30 25 0:26 / /sys/fs/cgroup/memory rw,nosuid shared:9 - cgroup cgroup rw,memory\n\
        31 25 0:27 / /sys/fs/cgroup/cpu rw,nosuid - cgroup cgroup rw,cpu\n";
    const V2: &str =
        "40 25 0:28 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    /// A system with 8 GiB, described by files.
    struct Files(TempDir);

    impl Files {
        fn new(mounts: &str, membership: &str) -> Self {
            let files = Self(tempfile::tempdir().unwrap());
            files.put(
                "proc/meminfo",
                "MemTotal:  8388608 kB\nMemAvailable: 4194304 kB\n",
            );
            files.put("proc/self/mountinfo", mounts);
            files.put("proc/self/cgroup", membership);
            files
        }

        fn put(&self, path: &str, text: &str) {
            let file = self.0.path().join(path);
            create_dir_all(file.parent().unwrap()).unwrap();
            write(file, text).unwrap();
        }

        fn system(&self) -> SystemMemory {
            SystemMemory::below(self.0.path())
        }
    }

    #[test]
    fn the_lowest_limit_of_the_groups_around_the_process_applies() {
        for (mounts, membership, files) in [
            // Version 1, with version 2 mounted for systemd alone.
            (
                V1.to_owned() + "41 25 0:28 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n",
                "5:cpu:/x\n4:blkio,memory:/a/b\n0::/a\n",
                [
                    ("memory/memory.limit_in_bytes", "9223372036854771712"),
                    ("memory/a/memory.limit_in_bytes", "2000"),
                    ("memory/a/memory.usage_in_bytes", "1500"),
                    (
                        "memory/a/memory.stat",
                        "total_inactive_file 400\ntotal_active_file 200",
                    ),
                    ("memory/a/b/memory.limit_in_bytes", "9223372036854771712"),
                ],
            ),
            (
                V2.to_owned(),
                "0::/a/b\n",
                [
                    ("a/memory.max", "max"),
                    ("a/memory.high", "2000"),
                    ("a/memory.current", "1500"),
                    (
                        "a/memory.stat",
                        "anon 9\ninactive_file 100\nactive_file 200\nslab_reclaimable 300",
                    ),
                    ("a/b/memory.max", "max"),
                ],
            ),
        ] {
            let host = Files::new(&mounts, membership);
            for (path, text) in files {
                host.put(&format!("sys/fs/cgroup/{path}"), &format!("{text}\n"));
            }
            let system = host.system();
            assert_eq!(system.limit(), Some(2000), "{mounts}");
            let readings = system.readings();
            let [host, group] = &readings[..] else {
                panic!("{readings:?}")
            };
            assert_eq!((host.limit, host.free), (8 << 30, 4 << 30));
            // 400 bytes of files are not in use, and half of the others can go.
            assert_eq!((group.limit, group.free), (2000, 1000));
        }
    }

    #[test]
    fn the_group_of_a_container_is_at_the_root_of_the_mount() {
        let mounts = "50 49 0:26 /docker/1 /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        let host = Files::new(mounts, "4:memory:/docker/1\n");
        host.put("sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n");
        host.put("sys/fs/cgroup/memory/memory.usage_in_bytes", "1000\n");
        assert_eq!(host.system().limit(), Some(3000));
        host.put("proc/self/cgroup", "4:memory:/elsewhere\n");
        assert_eq!(host.system().limit(), Some(3000));
    }

    #[test]
    fn without_control_groups_the_memory_of_the_host_is_the_limit() {
        let host = Files::new("", "");
        assert_eq!(host.system().limit(), Some(8 << 30));
        assert_eq!(host.system().readings()[0].stalled_us, None);
        host.put(
            "proc/pressure/memory",
            "some avg10=0.12 avg60=0.03 avg300=0.00 total=123456\nfull avg10=0.00 total=5\n",
        );
        assert_eq!(host.system().readings()[0].stalled_us, Some(123_456));
        let nothing = tempfile::tempdir().unwrap();
        assert_eq!(SystemMemory::below(nothing.path()).limit(), None);
        assert!(SystemMemory::detect().limit().unwrap() > 0);
    }
}
