//! Mounts on this host, as other commands use them: by their directory, and through their control files.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use millpond_fuse::control::{Config, DIRECTORY, Stats, request_refresh};
use millpond_fuse::mountinfo::{self, MountEntry};
use millpond_proto::health::StoreHealth;
use rustix::fs::OFlags;

/// Returns the part after `millpond:` in the source that the kernel lists for a mount. Returns `None` if Millpond did
/// not make the mount.
pub(crate) fn millpond_source(entry: &MountEntry) -> Option<&str> {
    let is_fuse = entry.fs_type == "fuse" || entry.fs_type == "fuse.millpond";
    let named = entry.source.strip_prefix("millpond").filter(|_| is_fuse)?;
    match named {
        "" => Some(named),
        _ => named.strip_prefix(':'),
    }
}

/// A Millpond mount on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalMount {
    dir: PathBuf,
}

/// Returns what a mount has noticed about its stores.
pub(crate) fn troubles_of(stats: &Stats) -> Vec<StoreHealth> {
    [&stats.stores_in_trouble[..], &stats.stores_with_slow_opens].concat()
}

impl LocalMount {
    /// Returns the mount at the mount point `dir`, without a request to it.
    pub(crate) const fn at(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// Returns the mount that contains `path`, and the path relative to it. Returns `None` if `path` does not exist or
    /// is not on a Millpond mount.
    ///
    /// # Errors
    /// If the kernel's list of mounts cannot be read.
    pub(crate) fn find(path: &Path) -> io::Result<Option<(Self, PathBuf)>> {
        // Only touches the mount that contains the path. Another one may hang.
        let Ok(path) = mountinfo::locate(path).and_then(|path| path.canonicalize()) else {
            return Ok(None);
        };
        let mounts = mountinfo::mounts()?;
        let around = mounts
            .iter()
            .filter(|entry| path.starts_with(&entry.mount_point));
        // Mounts can cover each other. The deepest is visible, and of several at one directory the last.
        let entry = around.max_by_key(|entry| entry.mount_point.components().count());
        let Some(entry) = entry.filter(|entry| millpond_source(entry).is_some()) else {
            return Ok(None);
        };
        let dir = entry.mount_point.clone();
        let below = path
            .strip_prefix(&dir)
            .unwrap_or_else(|_| Path::new(""))
            .to_owned();
        Ok(Some((Self { dir }, below)))
    }

    /// Does the same as [`find`](Self::find) for a path that may have wildcards and braces.
    ///
    /// # Errors
    /// If the kernel's list of mounts cannot be read.
    pub(crate) fn find_for_pattern(path: &Path) -> io::Result<Option<(Self, PathBuf)>> {
        let is_literal =
            |dir: &&Path| !dir.to_string_lossy().contains(['*', '?', '[', '{']) || dir.exists();
        let dir = path.ancestors().find(is_literal).unwrap_or(path);
        let mut found = Self::find(&Path::new(".").join(dir))?;
        if let (Some((_, below)), Ok(pattern)) = (&mut found, path.strip_prefix(dir)) {
            below.extend(pattern);
        }
        Ok(found)
    }

    /// Returns the mount that contains `path`, and the path relative to it. Nothing needs to exist at `path`, and a
    /// link at its end is not followed.
    ///
    /// # Errors
    /// If the kernel's list of mounts cannot be read.
    pub(crate) fn find_for_name(path: &Path) -> io::Result<Option<(Self, PathBuf)>> {
        let itself = Self::find(path)?;
        if let Some((_, below)) = &itself
            && below.as_os_str().is_empty()
        {
            return Ok(itself);
        }
        let absolute = std::path::absolute(path)?;
        let (Some(parent), Some(name)) = (absolute.parent(), absolute.file_name()) else {
            return Ok(itself);
        };
        let around = Self::find(parent)?;
        Ok(around.map(|(mount, below)| (mount, below.join(name))))
    }

    /// Returns the mount that contains `path`.
    ///
    /// # Errors
    /// If `path` is not on a Millpond mount.
    pub(crate) fn require(path: &Path) -> anyhow::Result<Self> {
        match Self::find(path)? {
            Some((mount, _)) => Ok(mount),
            None => bail!(
                "{} is not on a Millpond mount of this host; `findmnt` lists all mounts",
                path.display()
            ),
        }
    }

    /// Returns the mount point.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Reads the counters of the mount.
    pub(crate) fn stats(&self) -> anyhow::Result<Stats> {
        self.read("stats")
    }

    /// Reads the metrics of the mount, in the text format of Prometheus.
    pub(crate) fn metrics(&self) -> io::Result<String> {
        std::fs::read_to_string(self.dir.join(DIRECTORY).join("metrics"))
    }

    /// Reads the settings and the state of the mount.
    pub(crate) fn config(&self) -> anyhow::Result<Config> {
        self.read("config")
    }

    /// Sends a hint list: paths to fetch ahead, one per line.
    pub(crate) fn prefetch(&self, list: &[u8]) -> anyhow::Result<()> {
        self.write("prefetch", list)
    }

    /// Asks the mount to discard the metadata of `below`, with `recursive` also of everything below it. Its counters
    /// show the result.
    ///
    /// # Errors
    /// If the path contains a line break, or the mount does not accept requests.
    pub(crate) fn refresh(&self, below: &Path, recursive: bool) -> anyhow::Result<()> {
        let mut line = self.dir.join(below).into_os_string().into_vec();
        while line.ends_with(b"/") {
            line.pop();
        }
        if line.contains(&b'\n') {
            bail!("a path with a line break cannot be refreshed: refresh the directory above it");
        }
        if recursive {
            // In the control file, a path that ends with `/` stands for everything below it.
            line.push(b'/');
        }
        line.push(b'\n');
        let control_file = File::open(self.dir.join(DIRECTORY).join("config"));
        let sent = control_file.and_then(|file| request_refresh(&file, &line));
        sent.with_context(|| format!("cannot ask the mount at {}", self.dir.display()))
    }

    /// Writes `text` to the control pipe `name`.
    fn write(&self, name: &str, text: &[u8]) -> anyhow::Result<()> {
        // The control files for requests are named pipes. On a read-only mount, the kernel refuses to open a regular
        // file for writing.
        let path = self.dir.join(DIRECTORY).join(name);
        let no_reader = || {
            format!(
                "the mount at {} does not accept requests: it needs CAP_SYS_ADMIN (mount as root)",
                self.dir.display()
            )
        };
        // A pipe is opened without waiting, so that a mount which does not read it causes an error and not a hang.
        let mut options = OpenOptions::new();
        options.write(true).custom_flags(libc::O_NONBLOCK);
        let mut pipe = options.open(&path).with_context(no_reader)?;
        // A list may be longer than the pipe holds. The write must then wait and not fail.
        rustix::fs::fcntl_setfl(&pipe, OFlags::empty())?;
        // The mount acts on the text when the pipe is closed, which happens at the end of this function.
        pipe.write_all(text)
            .with_context(|| format!("cannot write to {}", path.display()))
    }

    /// Reads the control file `name`, which contains JSON.
    fn read<T: serde::de::DeserializeOwned>(&self, name: &str) -> anyhow::Result<T> {
        let path = self.dir.join(DIRECTORY).join(name);
        let file = File::open(&path).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::PermissionDenied => {
                    ": run this command as the user who made the mount"
                }
                _ => "",
            };
            anyhow::Error::new(error).context(format!("cannot read {}{advice}", path.display()))
        })?;
        serde_json::from_reader(io::BufReader::new(file))
            .with_context(|| format!("cannot parse {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn millpond_mounts_are_recognized_by_type_and_source() {
        let source = |fs_type: &str, source: &str| {
            let entry = MountEntry {
                owner: None,
                device: (0, 1),
                mount_point: PathBuf::from("/m"),
                fs_type: fs_type.to_owned(),
                source: source.to_owned(),
            };
            millpond_source(&entry).map(str::to_owned)
        };
        assert_eq!(source("fuse", "millpond:s3://b").as_deref(), Some("s3://b"));
        assert_eq!(source("fuse.millpond", "millpond").as_deref(), Some(""));
        assert_eq!(source("fuse", "millpondx"), None);
        assert_eq!(source("ext4", "millpond:x"), None);
    }

    #[test]
    fn a_path_on_no_millpond_mount_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(LocalMount::find(dir.path()).unwrap(), None);
        assert_eq!(LocalMount::find(&dir.path().join("missing")).unwrap(), None);
        let error = LocalMount::require(dir.path()).unwrap_err().to_string();
        assert!(error.contains("not on a Millpond mount"), "{error}");
    }
}
