//! Files that were written and never reached their stores. They are kept in the staging directory.

use std::fmt;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use millpond_disk::make_private_dir;
use serde::{Deserialize, Serialize};

use crate::changing::ChangeService;
use crate::changing::write::draft::life::{NOT_CLOSED, WRITER_KILLED};

/// Name of the directory of unsent files, within the staging directory.
const DIR: &str = "unsent";

/// Extension that is added to a file's name for its description.
const ABOUT: &str = ".json";

/// A file that was written through a mount and could not be sent, or was not closed when the mount ended. It remains
/// until its user removes it, together with its description in the file of the same name with `.json` added.
/// One that nobody has finished is also removed when a writer needs its room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsent {
    /// The path in the namespace to which it was written; empty if unknown.
    pub path: String,
    /// The path of its bytes on this machine.
    pub kept: PathBuf,
    /// The reason why it is not in its store.
    pub why: String,
    /// Ranges that were not available, and are zeros in the file.
    #[serde(default)]
    pub missing: Vec<Range<u64>>,
}

/// Shows the path and the reason.
impl fmt::Display for Unsent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = match &*self.path {
            "" => "a file whose name is not known",
            path => path,
        };
        write!(f, "{path} ({})", self.why)
    }
}

/// The directory of the files that could not be sent.
#[derive(Debug, Clone)]
pub(crate) struct UnsentDir(PathBuf);

impl ChangeService {
    /// Lists the files that were written through mounts with this staging directory and never reached their stores, in
    /// the order of their local paths. Reads a directory.
    pub fn unsent(&self) -> Vec<Unsent> {
        let dir = self.staging.unsent();
        dir.map_or_else(Vec::new, |dir| dir.list())
    }
}

impl UnsentDir {
    /// Returns the directory within the directory `staging`.
    pub(crate) fn in_dir(staging: &Path) -> Self {
        Self(staging.join(DIR))
    }

    /// Returns an unused path for a file that was written to `path`. Creates the directory.
    pub(crate) fn unused_path(&self, path: &str) -> io::Result<PathBuf> {
        make_private_dir(&self.0)?;
        let name = format!("{:016x}-{}", rand::random::<u64>(), name_of(path));
        Ok(self.0.join(name))
    }

    /// Writes the description of a file.
    pub(crate) fn write_description(&self, unsent: &Unsent) -> io::Result<()> {
        fs::write(
            description_path(&unsent.kept),
            serde_json::to_vec_pretty(unsent)?,
        )
    }

    /// Returns the disk space of all files.
    pub(crate) fn bytes(&self) -> u64 {
        use std::os::unix::fs::MetadataExt as _;

        let files = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let sizes = files.filter_map(|file| Some(file.metadata().ok()?.blocks() * 512));
        sizes.sum()
    }

    /// Removes the oldest file that nobody has finished. Returns `false` if there is none.
    pub(crate) fn remove_oldest_unfinished(&self) -> bool {
        let kept_at = |Unsent { kept, path, .. }| {
            let since = fs::metadata(description_path(&kept)).and_then(|it| it.modified());
            Some((since.ok()?, kept, path))
        };
        let all = self.list().into_iter();
        let unfinished = all.filter(|unsent| [WRITER_KILLED, NOT_CLOSED].contains(&&*unsent.why));
        let Some((_, kept, path)) = unfinished.filter_map(kept_at).min() else {
            return false;
        };
        if fs::remove_file(&kept).is_err() {
            return false;
        }
        let _ = fs::remove_file(description_path(&kept));
        tracing::warn!(
            path,
            kept = %kept.display(),
            "an unsent file that its writer had not finished was removed, to make room for one that is being written"
        );
        true
    }

    /// Reads the descriptions of all files.
    fn list(&self) -> Vec<Unsent> {
        let files = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = files.map(|file| file.path()).collect();
        paths.sort_unstable();
        let is_about = |path: &PathBuf| {
            let name = path.to_string_lossy();
            let of = name.strip_suffix(ABOUT).map(PathBuf::from);
            of.is_some_and(|of| paths.binary_search(&of).is_ok())
        };
        let kept = paths.iter().filter(|path| !is_about(path));
        kept.filter_map(|path| match fs::read(description_path(path)) {
            Ok(text) => Some(Unsent {
                // The file may have been moved since it was described.
                kept: path.clone(),
                ..serde_json::from_slice(&text).ok()?
            }),
            // This is the description of a file that its user has removed.
            Err(_) if path.to_string_lossy().ends_with(ABOUT) => None,
            Err(_) => Some(Unsent {
                path: String::new(),
                kept: path.clone(),
                why: "its description is missing".to_owned(),
                missing: Vec::new(),
            }),
        })
        .collect()
    }
}

/// Returns the path of a file's description.
fn description_path(kept: &Path) -> PathBuf {
    let mut name = kept.as_os_str().to_owned();
    name.push(ABOUT);
    name.into()
}

/// Converts the path into a single name of limited length.
fn name_of(path: &str) -> String {
    let name = path.trim_start_matches('/').replace('/', "_");
    // The end is kept, since it has the file's own name. With the number before it and the extension, the result stays
    // within the 255 bytes that file systems allow.
    let from = name.len().saturating_sub(200);
    let from = (from..=name.len()).find(|at| name.is_char_boundary(*at));
    name[from.unwrap_or(0)..].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_files_are_removed_oldest_first_and_finished_ones_never() {
        let dir = tempfile::tempdir().unwrap();
        let dir = UnsentDir::in_dir(dir.path());
        for (age, why) in [(3, "access denied"), (1, WRITER_KILLED), (2, NOT_CLOSED)] {
            let (path, why) = (format!("/{age}"), why.to_owned());
            let kept = dir.unused_path(&path).unwrap();
            fs::write(&kept, "bytes").unwrap();
            let about = description_path(&kept);
            let unsent = Unsent {
                path,
                kept,
                why,
                missing: Vec::new(),
            };
            dir.write_description(&unsent).unwrap();
            let since = std::time::SystemTime::now() - std::time::Duration::from_secs(age);
            fs::File::open(about).unwrap().set_modified(since).unwrap();
        }
        for (removes, left) in [(true, &["/1", "/3"][..]), (true, &["/3"]), (false, &["/3"])] {
            assert_eq!(dir.remove_oldest_unfinished(), removes);
            let mut paths: Vec<_> = dir.list().into_iter().map(|it| it.path).collect();
            paths.sort();
            assert_eq!(paths, left);
        }
    }

    #[test]
    fn unsent_files_are_listed_until_their_user_removes_them() {
        let dir = tempfile::tempdir().unwrap();
        let dir = UnsentDir::in_dir(dir.path());
        assert!(dir.list().is_empty());
        let one = |path: &str| {
            let kept = dir.unused_path(path).unwrap();
            fs::write(&kept, [1; 100]).unwrap();
            let unsent = Unsent {
                path: path.to_owned(),
                kept,
                why: "a test".to_owned(),
                missing: vec![3..5, 9..12],
            };
            dir.write_description(&unsent).unwrap();
            unsent
        };
        let mut both = vec![one("/d/a.json"), one(&"/é".repeat(300))];
        both.sort_unstable_by(|a, b| a.kept.cmp(&b.kept));
        assert_eq!(dir.list(), both);
        assert!(dir.bytes() >= 200);
        fs::remove_file(&both[0].kept).unwrap();
        assert_eq!(dir.list(), both[1..]);
    }
}
