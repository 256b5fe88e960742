//! The directories for a mount's unfinished work: staged files, and the journal of renames.
//!
//! Locks tell which work belongs to a living mount. Hosts may share a home in which locks hold on
//! one host only, so there each host has its own directories.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use millpond_disk::make_private_dir;

/// The names of the two directories.
pub(super) const RENAMES: &str = "renames";
pub(super) const STAGING: &str = "staging";

/// Returns the directory of this host in `state_dir`. Moves the work there that releases up to
/// 0.8.0 have left in `state_dir` itself.
pub(super) fn of_this_host(state_dir: &Path, is_takeover: bool) -> PathBuf {
    let host = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .replace('/', "-");
    let own = state_dir.join(format!("{HOST_PREFIX}{host}"));
    // The mount was made by such a release, and may go back to it.
    if is_takeover && !own.exists() {
        return state_dir.to_owned();
    }
    if let Err(error) = make_private_dir(&own).and_then(|()| move_old_work(state_dir, &own)) {
        let dir = state_dir.display();
        tracing::warn!(%dir, %error, "cannot take over the unfinished files of earlier mounts");
    }
    for other in entries(state_dir).filter(|dir| *dir != own && is_of_a_host(dir)) {
        let has_files = |dir| entries(&other.join(dir)).any(|path| path.is_file());
        if [RENAMES, STAGING, UNSENT].into_iter().any(has_files) {
            tracing::warn!(
                dir = %other.display(),
                "a mount of another host has unfinished files; if it has ended, mount on that host \
                 again, or give this directory as --state-dir"
            );
        }
    }
    own
}

/// Begins the name of a host's directory.
const HOST_PREFIX: &str = "host-";

/// The directory of the files that could not be uploaded.
const UNSENT: &str = "staging/unsent";

fn is_of_a_host(dir: &Path) -> bool {
    let name = dir.file_name().and_then(OsStr::to_str);
    name.is_some_and(|name| name.starts_with(HOST_PREFIX))
}

/// Moves all work that no living mount has locked.
fn move_old_work(from: &Path, to: &Path) -> io::Result<()> {
    for name in [RENAMES, STAGING, UNSENT] {
        let mut by_stem: BTreeMap<PathBuf, Vec<PathBuf>> = BTreeMap::new();
        for file in entries(&from.join(name)).filter(|path| path.is_file()) {
            by_stem
                .entry(file.with_extension(""))
                .or_default()
                .push(file);
        }
        for mut files in by_stem.into_values() {
            // A note goes last: whoever finds one without its data removes it.
            let is_note = |file: &PathBuf| file.extension().is_some_and(|it| it == "note");
            files.sort_by_key(is_note);
            let note = files.last().filter(|file| is_note(file));
            let note = note.map(|note| File::options().append(true).open(note));
            let note = note.transpose()?;
            if note.as_ref().is_some_and(|note| note.try_lock().is_err()) {
                continue;
            }
            let dir = to.join(name);
            make_private_dir(&dir)?;
            for file in files {
                fs::rename(&file, dir.join(file.file_name().unwrap_or_default()))?;
            }
        }
    }
    Ok(())
}

/// Returns the paths in `dir`; none if it cannot be read.
fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Creates the staging directory below `work_dir`. Returns `None`, after a warning, if that fails.
pub(super) fn create_staging(work_dir: &Path) -> Option<PathBuf> {
    let dir = work_dir.join(STAGING);
    match fs::create_dir_all(&dir) {
        Ok(()) => Some(dir),
        Err(error) => {
            // Not fatal: files can be written without it, they only do not survive a crash of this process.
            tracing::warn!(
                dir = %dir.display(),
                %error,
                "cannot create the staging directory: if this mount is killed, files that are \
                 being written are lost; name another directory with --staging-dir"
            );
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_work_of_an_earlier_release_is_taken_over_unless_its_mount_lives() {
        let state = tempfile::tempdir().unwrap();
        let state = state.path();
        let left = [
            "renames/a.note",
            "staging/b.note",
            "staging/b.data",
            "staging/unsent/1-c.txt",
        ];
        let in_use = ["staging/d.note", "staging/d.data"];
        for name in left.into_iter().chain(in_use) {
            fs::create_dir_all(state.join(name).parent().unwrap()).unwrap();
            fs::write(state.join(name), name).unwrap();
        }
        let lock = File::open(state.join(in_use[0])).unwrap();
        lock.lock().unwrap();
        assert_eq!(of_this_host(state, true), state);
        let own = of_this_host(state, false);
        for (names, dir) in [(&left[..], &*own), (&in_use, state)] {
            for name in names {
                assert_eq!(fs::read_to_string(dir.join(name)).unwrap(), *name);
            }
        }
        assert_eq!(of_this_host(state, true), own);
    }
}
