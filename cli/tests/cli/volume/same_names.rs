//! Random calls through two mounts and on a local disk must have the same results. They use the same
//! few names, and files and directories that stay open while the other host changes them.
//!
//! The calls keep to what the manual promises: a host syncs what it has written before the other
//! one looks at bytes, and an open file is read after `fstat`.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use millpond_s3_fixture::pattern;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rustix::fs::{CWD, FallocateFlags, RenameFlags, fallocate, renameat_with};

use super::TestVolume;
use super::hosts::tree;
use crate::cli::support::mount_fixture::MILLPOND;

/// Directories keep their depth. The kernel refuses to find one below what it takes for its child.
const DIRECTORIES: [&[&str]; 2] = [&["d", "e"], &["d/s", "d/t", "e/s"]];

/// The directory of a name: one that is open, or a path below the root.
#[derive(Debug, Clone, Copy)]
enum Place {
    Open(usize),
    Path(&'static str),
}

type Name = (Place, &'static str);

/// A call. Its first number is that of an open file or directory of the host.
#[derive(Debug, Clone, Copy)]
enum Call {
    Open {
        at: usize,
        name: Name,
        creates: bool,
        truncates: bool,
        appends: bool,
    },
    OpenToRead(usize, Name),
    Reopen(usize),
    Close(usize),
    Write {
        at: usize,
        offset: u64,
        len: usize,
        syncs: bool,
    },
    Read(usize),
    Resize(usize, u64),
    Allocate {
        at: usize,
        offset: u64,
        len: u64,
        punches: bool,
    },
    SetMode(usize, u32),
    OpenDirectory(usize, Name),
    List(Place),
    Save(Name, usize),
    Load(Name),
    Truncate(Name, u64),
    SetModeOf(Name, u32),
    MakeDirectory(Name),
    RemoveDirectory(Name),
    Remove(Name),
    Rename(Name, Name, RenameFlags),
    Link(Name, Name),
    Symlink(Name),
}

impl Call {
    fn random(random: &mut StdRng) -> Self {
        let place = |random: &mut StdRng| match random.random_range(0..10) {
            0..4 => Place::Open(random.random_range(0..2)),
            _ => Place::Path(["", "", "", "d", "e", "d/s"].choose(random).unwrap()),
        };
        let [name, other] = [(); 2].map(|()| (place(random), *["a", "b"].choose(random).unwrap()));
        let level = DIRECTORIES.choose(random).unwrap();
        let [dir, other_dir] = [(); 2].map(|()| (Place::Path(""), *level.choose(random).unwrap()));
        let flags = [
            RenameFlags::empty(),
            RenameFlags::empty(),
            RenameFlags::EXCHANGE,
            RenameFlags::NOREPLACE,
        ];
        let (flags, at) = (*flags.choose(random).unwrap(), random.random_range(0..3));
        let (offset, len) = (
            random.random_range(0..20_000),
            random.random_range(1..9_000),
        );
        let [first, second, third] = [0.7, 0.2, 0.25].map(|chance| random.random_bool(chance));
        let mode = 0o600 | random.random_range(0..64);
        match random.random_range(0..60) {
            0..6 => Self::Open {
                at,
                name,
                creates: first,
                truncates: second,
                appends: third,
            },
            6 => Self::OpenToRead(at, name),
            7 => Self::Reopen(at),
            8 => Self::Close(at),
            9..18 => Self::Write {
                at,
                offset,
                len,
                syncs: third,
            },
            18..25 => Self::Read(at),
            25..27 => Self::Resize(at, offset),
            27..29 => Self::Allocate {
                at,
                offset,
                len: len as u64,
                punches: first,
            },
            29 => Self::SetMode(at, mode),
            30..33 => Self::OpenDirectory(at % 2, dir),
            33..35 => Self::List(name.0),
            35..37 => Self::Save(name, len),
            37..41 => Self::Load(name),
            41 => Self::Truncate(name, offset),
            42 => Self::SetModeOf(name, mode),
            43..46 => Self::MakeDirectory(dir),
            46 => Self::RemoveDirectory(dir),
            47..51 => Self::Remove(name),
            51..55 => Self::Rename(name, other, flags),
            55..57 => Self::Rename(dir, other_dir, flags),
            57..59 => Self::Link(name, other),
            _ if second => Self::Symlink(name),
            _ => Self::Remove(dir),
        }
    }

    /// Reports whether the call depends on bytes or sizes, or changes them.
    const fn concerns_bytes(self) -> bool {
        matches!(
            self,
            Self::Open {
                truncates: true,
                ..
            } | Self::Write { .. }
                | Self::Read(_)
                | Self::Resize(..)
                | Self::Allocate { .. }
                | Self::Save(..)
                | Self::Load(_)
                | Self::Truncate(..)
        )
    }
}

/// The programs of one host.
struct Programs {
    root: PathBuf,
    /// Each with whether it appends.
    files: [Option<(File, bool)>; 3],
    dirs: [Option<File>; 2],
    is_unsynced: bool,
}

impl Programs {
    fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            files: Default::default(),
            dirs: Default::default(),
            is_unsynced: false,
        }
    }

    fn path(&self, (place, name): Name) -> PathBuf {
        let dir = match place {
            Place::Open(at) => self.dirs[at]
                .as_ref()
                .map_or_else(|| self.root.clone(), path_of),
            Place::Path(dir) => self.root.join(dir),
        };
        dir.join(name)
    }

    /// Returns the open file `at`. Opens one if there is none.
    fn file(&mut self, at: usize) -> io::Result<&File> {
        let open = match self.files[at].take() {
            Some(open) => open,
            None => {
                let mut options = File::options();
                options.read(true).write(true).create(true).truncate(false);
                (options.open(self.root.join("b"))?, false)
            }
        };
        Ok(&self.files[at].insert(open).0)
    }

    fn sync(&mut self) {
        if std::mem::take(&mut self.is_unsynced) {
            for (file, _) in self.files.iter().flatten() {
                file.sync_all().unwrap();
            }
        }
    }

    /// Makes `call`, whose bytes depend on `seed`, and returns what it has seen.
    fn call(&mut self, call: Call, seed: u64) -> io::Result<String> {
        let mut options = File::options();
        options.read(true).write(true);
        match call {
            Call::Open {
                at,
                name,
                creates,
                truncates,
                appends,
            } => {
                options.create(creates).truncate(truncates);
                let appends = appends && !truncates;
                self.files[at] = Some((options.append(appends).open(self.path(name))?, appends));
            }
            Call::OpenToRead(at, name) => {
                self.files[at] = Some((File::open(self.path(name))?, false))
            }
            Call::Reopen(at) => {
                self.files[at] = Some((options.open(path_of(self.file(at)?))?, false))
            }
            Call::Close(at) => {
                if let Some((file, _)) = self.files[at].take() {
                    nix::unistd::close(file)?;
                }
            }
            Call::Write {
                at,
                offset,
                len,
                syncs,
            } => {
                let data = pattern(seed, 0, len);
                if matches!(self.files[at], Some((_, true))) {
                    // The end of the file is looked up by the first write after a flush.
                    self.sync();
                    self.file(at)?.write_all(&data)?;
                } else {
                    self.file(at)?.write_all_at(&data, offset)?;
                }
                self.is_unsynced = true;
                if syncs {
                    self.sync();
                }
            }
            Call::Read(at) => return describe(self.file(at)?),
            Call::Resize(at, size) => self.file(at)?.set_len(size)?,
            Call::Allocate {
                at,
                offset,
                len,
                punches,
            } => {
                let mut mode = FallocateFlags::empty();
                mode.set(
                    FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                    punches,
                );
                fallocate(self.file(at)?, mode, offset, len)?;
            }
            Call::SetMode(at, mode) => self
                .file(at)?
                .set_permissions(Permissions::from_mode(mode))?,
            Call::OpenDirectory(at, name) => self.dirs[at] = Some(File::open(self.path(name))?),
            Call::List(place) => return list(&self.path((place, ""))),
            Call::Save(name, len) => fs::write(self.path(name), pattern(seed, 0, len))?,
            Call::Load(name) => return describe(&File::open(self.path(name))?),
            Call::Truncate(name, size) => {
                nix::unistd::truncate(&self.path(name), size.cast_signed())?
            }
            Call::SetModeOf(name, mode) => {
                fs::set_permissions(self.path(name), Permissions::from_mode(mode))?
            }
            Call::MakeDirectory(name) => fs::create_dir(self.path(name))?,
            Call::RemoveDirectory(name) => {
                // Otherwise few would be empty.
                for file in ["a", "b"] {
                    let _ = fs::remove_file(self.path(name).join(file));
                }
                fs::remove_dir(self.path(name))?;
            }
            Call::Remove(name) => fs::remove_file(self.path(name))?,
            Call::Rename(from, to, flags) => {
                // As `mv` does. Within a rename, the kernel cannot take in that a directory has moved.
                if from.1.contains('/') {
                    let _ = [from, to].map(|name| self.path(name).exists());
                }
                renameat_with(CWD, self.path(from), CWD, self.path(to), flags)?
            }
            Call::Link(from, to) => fs::hard_link(self.path(from), self.path(to))?,
            Call::Symlink(name) => symlink("b", self.path(name))?,
        }
        Ok(String::new())
    }
}

fn path_of(open: &File) -> PathBuf {
    format!("/proc/self/fd/{}", open.as_raw_fd()).into()
}

fn describe(file: &File) -> io::Result<String> {
    let attr = file.metadata()?;
    let mut bytes = vec![0; attr.len() as usize + 1];
    let len = file.read_at(&mut bytes, 0)?;
    let sum = millpond_proto::checksum::crc32c(&bytes);
    Ok(format!(
        "mode {:o}, {} names, {len} of {} bytes, sum {sum}",
        attr.mode(),
        attr.nlink(),
        attr.len()
    ))
}

fn list(dir: &Path) -> io::Result<String> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    Ok(format!(
        "{names:?}, removed: {}",
        fs::metadata(dir)?.nlink() == 0
    ))
}

/// Makes `count` calls in one directory of a volume, which the hosts see at `roots`.
fn compare_with_local_disk(roots: [PathBuf; 2], seed: u64, count: u64) {
    let (model, roots) = (
        tempfile::tempdir().unwrap(),
        roots.map(|root| root.join("tree")),
    );
    fs::create_dir(&roots[0]).unwrap();
    let mut hosts = [[model.path(); 2], [&roots[0], &roots[1]]].map(|both| both.map(Programs::new));
    let (mut random, mut calls) = (StdRng::seed_from_u64(seed), Vec::new());
    for number in 0..count {
        let (host, call) = (random.random_range(0..2), Call::random(&mut random));
        let [expected, found] = hosts.each_mut().map(|both| {
            if call.concerns_bytes() {
                both[1 - host].sync();
            }
            both[host]
                .call(call, number)
                .map_err(|error| error.raw_os_error())
        });
        calls.push(format!("{number}: host {host}: {call:?} = {expected:?}"));
        assert_eq!(
            found,
            expected,
            "after\n{}",
            calls[calls.len().saturating_sub(60)..].join("\n")
        );
    }
    drop(hosts);
    assert!(roots.iter().all(|root| tree(root) == tree(model.path())));
}

fn compare_without_a_cluster(seed: u64, count: u64) {
    let Some(volume) = TestVolume::shared(&[]) else {
        return;
    };
    // Otherwise `stat` would show the other's changes only after the TTL.
    let hosts = [(); 2].map(|()| volume.host(&["--metadata=strict"]));
    compare_with_local_disk(hosts.each_ref().map(|host| host.fixture.dir()), seed, count);
    volume.run(&["fsck", "--read-data"]);
}

/// One host mounts the volume, and the other the whole namespace. Nothing expires by itself.
fn compare_in_a_cluster(option: &str, seed: u64, count: u64) {
    let Some(volume) = TestVolume::shared(&[]) else {
        return;
    };
    let mut cluster = volume.cluster(option);
    for (name, path) in [("one", "/data"), ("all", "/")] {
        cluster.mount_path(
            name,
            path,
            Command::new(MILLPOND),
            &["--metadata-ttl=1h", "--log-level=warn"],
        );
    }
    compare_with_local_disk(
        ["one", "all/data"].map(|root| cluster.path(root)),
        seed,
        count,
    );
    volume.run(&["fsck", "--read-data"]);
}

#[test]
fn two_hosts_agree_with_a_local_disk() {
    compare_without_a_cluster(1, 400);
}

#[test]
fn two_hosts_of_a_cluster_agree_with_a_local_disk() {
    compare_in_a_cluster("metadata=ttl", 2, 400);
}

#[test]
#[ignore = "long"]
fn two_hosts_agree_with_a_local_disk_for_5000_calls() {
    compare_without_a_cluster(3, 5000);
}

#[test]
#[ignore = "long"]
fn two_hosts_of_a_cluster_agree_with_a_local_disk_for_5000_calls() {
    compare_in_a_cluster("metadata=ttl", 4, 5000);
}

#[test]
#[ignore = "long"]
fn two_hosts_without_credentials_agree_with_a_local_disk() {
    compare_in_a_cluster("nodes_only=true", 5, 3000);
}
