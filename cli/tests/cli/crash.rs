//! Mounts that are killed at any moment while programs write through them. After the next mount, each file has its old
//! or its new content. Other written data is in the staging directory, and the mount's configuration lists it.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use millpond_client::Unsent;
use millpond_s3_fixture::S3Fixture;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::support::mount_fixture::{MILLPOND, MountFixture, wait_for};

/// Environment variable with the number of times that the mount is killed.
const ROUNDS_VARIABLE: &str = "MILLPOND_TEST_CRASH_ROUNDS";
const DEFAULT_ROUNDS: u64 = 6;

const WORKERS: u64 = 3;
const NAMES: u64 = 4;

/// Bytes of one write.
const WRITE_SIZE: usize = 300_000;
/// Written bytes that a mount keeps in memory. Longer files are in the staging directory, and survive a crash.
const MAX_IN_MEMORY: usize = 1 << 20;

type Content = Option<Arc<Vec<u8>>>;

/// A change that was not acknowledged when the mount died.
#[derive(Debug)]
enum PendingChange {
    Write {
        path: String,
        new: Arc<Vec<u8>>,
        /// Offset of the first written byte.
        from: usize,
        /// Number of acknowledged bytes.
        written: usize,
    },
    Rename(String, String),
    Remove(String),
}

/// A program that changes its own files, and remembers which changes were acknowledged.
struct Worker {
    mount: PathBuf,
    random: StdRng,
    files: BTreeMap<String, Content>,
    pending: Option<PendingChange>,
}

impl Worker {
    /// Creates a program whose files do not exist yet.
    fn new(number: u64, seed: u64, mount: PathBuf) -> Self {
        let paths = (0..NAMES).map(|name| (format!("w{number}/f{name}"), None));
        Self {
            mount,
            random: StdRng::seed_from_u64(seed ^ number),
            files: paths.collect(),
            pending: None,
        }
    }

    /// Changes files until the mount is gone. Counts each step in `steps`.
    fn run(&mut self, steps: &AtomicU64) {
        while self.change(steps).is_ok() {
            self.pending = None;
        }
    }

    /// Chooses one of the files.
    fn any(&mut self) -> String {
        let number = self.random.random_range(0..self.files.len());
        self.files.keys().nth(number).unwrap().clone()
    }

    /// Makes one random change, and remembers it as pending until it is acknowledged.
    fn change(&mut self, steps: &AtomicU64) -> io::Result<()> {
        let path = self.any();
        let there = self.files[&path].clone();
        match (self.random.random_range(0..10), there) {
            (0..=1, Some(old)) => {
                let to = self.any();
                if to == path {
                    return Ok(());
                }
                self.pending = Some(PendingChange::Rename(path.clone(), to.clone()));
                steps.fetch_add(1, Ordering::Relaxed);
                fs::rename(self.mount.join(&path), self.mount.join(&to))?;
                self.files.insert(to, Some(old));
                self.files.insert(path, None);
                Ok(())
            }
            (2, Some(_)) => {
                self.pending = Some(PendingChange::Remove(path.clone()));
                steps.fetch_add(1, Ordering::Relaxed);
                fs::remove_file(self.mount.join(&path))?;
                self.files.insert(path, None);
                Ok(())
            }
            (3..=4, Some(old)) if old.len() > WRITE_SIZE => {
                let from = self.random.random_range(0..old.len() - WRITE_SIZE);
                let mut new = Vec::clone(&old);
                self.random.fill(&mut new[from..from + WRITE_SIZE]);
                self.write(path, new, from, steps)
            }
            _ => {
                let shift = self.random.random_range(0..12);
                let len = self.random.random_range(0..4_000_000_usize) >> shift;
                let mut new = vec![0; len];
                self.random.fill(&mut new[..]);
                self.write(path, new, 0, steps)
            }
        }
    }

    /// Writes the bytes of `new` after the offset `from`, so that `new` becomes the content of `path`.
    fn write(
        &mut self,
        path: String,
        new: Vec<u8>,
        from: usize,
        steps: &AtomicU64,
    ) -> io::Result<()> {
        let new = Arc::new(new);
        let note = |written| {
            Some(PendingChange::Write {
                path: path.clone(),
                new: Arc::clone(&new),
                from,
                written,
            })
        };
        self.pending = note(0);
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(from == 0)
            .open(self.mount.join(&path))?;
        let end = if from == 0 {
            new.len()
        } else {
            from + WRITE_SIZE
        };
        let mut at = from;
        while at < end {
            let to = end.min(at + WRITE_SIZE);
            steps.fetch_add(1, Ordering::Relaxed);
            file.write_all_at(&new[at..to], at as u64)?;
            at = to;
            self.pending = note(at - from);
        }
        steps.fetch_add(1, Ordering::Relaxed);
        if self.random.random_bool(0.3) {
            file.sync_all()?;
            self.files.insert(path.clone(), Some(Arc::clone(&new)));
        }
        close(file)?;
        self.files.insert(path.clone(), Some(Arc::clone(&new)));
        Ok(())
    }

    /// Checks the files after a crash, and takes their present contents as acknowledged.
    fn check(&mut self, read: &dyn Fn(&str) -> Content, unsent: &[Unsent]) {
        let old = self.files.clone();
        for (path, content) in &mut self.files {
            *content = read(path);
        }
        let mut as_before: Vec<String> = self.files.keys().cloned().collect();
        match self.pending.take() {
            None => {}
            Some(PendingChange::Remove(path)) => {
                let now = &self.files[&path];
                assert!(now.is_none() || *now == old[&path], "{path}");
                as_before.retain(|other| *other != path);
            }
            Some(PendingChange::Rename(from, to)) => {
                let now = (&self.files[&from], &self.files[&to]);
                let (old_from, old_to) = (&old[&from], &old[&to]);
                let allowed = [(old_from, old_to), (old_from, old_from), (&None, old_from)];
                assert!(allowed.contains(&now), "{from} to {to}");
                as_before.retain(|other| *other != from && *other != to);
            }
            Some(PendingChange::Write {
                path,
                new,
                from,
                written,
            }) => {
                let now = &self.files[&path];
                let is_new = now.as_ref() == Some(&new);
                assert!(is_new || *now == old[&path], "{path} is a third thing");
                let kept: Vec<_> = unsent
                    .iter()
                    .filter(|kept| kept.path.trim_start_matches('/') == path)
                    .collect();
                if !is_new && written > 0 && from + written > MAX_IN_MEMORY {
                    assert_eq!(kept.len(), 1, "{path}: {written} bytes are nowhere");
                }
                for kept in kept {
                    assert!(kept.missing.is_empty(), "{kept:?}");
                    let kept = fs::read(&kept.kept).unwrap();
                    assert!(
                        kept[from..from + written] == new[from..from + written],
                        "{path}"
                    );
                }
                as_before.retain(|other| *other != path);
            }
        }
        for path in as_before {
            assert!(self.files[&path] == old[&path], "{path} was acknowledged");
        }
    }
}

/// Closes `file` and returns the error, which dropping it would ignore.
fn close(file: File) -> io::Result<()> {
    nix::unistd::close(file).map_err(io::Error::from)
}

/// A mount process, which is killed at the end of the test.
struct MountProcess(Child);

impl MountProcess {
    /// Mounts `uri`, a store with `options`.
    fn start(fixture: &MountFixture, uri: &str, options: &BTreeMap<String, String>) -> Self {
        let options = options.iter();
        let flags = options.map(|(key, value)| format!("--option={key}={value}"));
        let flags: Vec<String> = flags.collect();
        Self(fixture.foreground(Command::new(MILLPOND), uri, &flags))
    }

    /// Kills the process with SIGKILL, and waits for its end.
    fn kill(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Drop for MountProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the files that the mount reports as not uploaded.
fn unsent(mount: &Path) -> Vec<Unsent> {
    let config = fs::read(mount.join(".millpond/config")).unwrap();
    let config: serde_json::Value = serde_json::from_slice(&config).unwrap();
    serde_json::from_value(config["unsent"].clone()).unwrap()
}

/// Kills mounts of `uri` while programs write, and checks all files after each crash. `read` reads a file directly from
/// the store.
fn kill_again_and_again(
    fixture: &MountFixture,
    uri: &str,
    options: &BTreeMap<String, String>,
    read: &dyn Fn(&str) -> Content,
) {
    let rounds = std::env::var_os(ROUNDS_VARIABLE)
        .map_or(DEFAULT_ROUNDS, |n| n.to_str().unwrap().parse().unwrap());
    let seed = rand::random();
    eprintln!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let new = |number| Worker::new(number, seed, fixture.dir());
    let mut workers: Vec<Worker> = (0..WORKERS).map(new).collect();
    let mut mount = MountProcess::start(fixture, uri, options);
    for worker in 0..WORKERS {
        fs::create_dir(fixture.dir().join(format!("w{worker}"))).unwrap();
    }
    for round in 0..rounds {
        let steps = AtomicU64::new(0);
        let enough = random.random_range(1..150);
        std::thread::scope(|scope| {
            for worker in &mut workers {
                let steps = &steps;
                scope.spawn(move || worker.run(steps));
            }
            let start = std::time::Instant::now();
            while steps.load(Ordering::Relaxed) < enough {
                assert!(start.elapsed().as_secs() < 120, "nothing is written");
                std::thread::yield_now();
            }
            mount.kill();
        });
        mount = MountProcess::start(fixture, uri, options);
        let unsent = unsent(&fixture.dir());
        eprintln!("round {round}: {enough} steps, {} kept", unsent.len());
        for worker in &mut workers {
            worker.check(read, &unsent);
            for (path, content) in &worker.files {
                let seen = fs::read(fixture.dir().join(path)).ok();
                assert!(
                    seen.as_ref() == content.as_deref(),
                    "{path} through the mount"
                );
            }
        }
        for kept in unsent {
            fs::remove_file(kept.kept).unwrap();
        }
    }
    let staging = fixture.root().join("state/staging");
    let left = fs::read_dir(&staging)
        .unwrap()
        .flatten()
        .map(|file| file.file_name());
    let left: Vec<_> = left.filter(|name| name != "unsent").collect();
    assert!(left.is_empty(), "{left:?}");
    mount.kill();
    wait_for("the mount to die", || fs::metadata(fixture.dir()).is_err());
}

#[test]
#[ignore = "long"]
fn a_mount_of_a_local_directory_can_be_killed_at_any_time() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let store = fixture.store();
    let read = |path: &str| fs::read(store.join(path)).ok().map(Arc::new);
    kill_again_and_again(&fixture, &fixture.uri(), &BTreeMap::new(), &read);
}

#[test]
fn a_mount_of_s3_can_be_killed_at_any_time() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let s3 = runtime.block_on(S3Fixture::start());
    s3.create_bucket("lake");
    let read = |path: &str| {
        let content = &s3.object("lake", path)?.content;
        Some(Arc::new(content.read(0, content.len() as usize).to_vec()))
    };
    kill_again_and_again(&fixture, "s3://lake", &s3.options(), &read);
    let uploads = s3.backend().uploads("lake", "", None).unwrap();
    eprintln!("{} uploads are left for millpond gc", uploads.len());
    runtime.block_on(s3.shutdown());
}
