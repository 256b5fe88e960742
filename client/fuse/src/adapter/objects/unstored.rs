//! `chmod` and `utimens` in a store that keeps no attributes.
//!
//! Programs that copy files make both calls for each of them, so most succeed without effect. These
//! do not: the present time is stored, and a mode that should hide a file is refused.

use std::sync::Once;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use fuser::Errno;
use millpond_client::{ClientError, Draft};
use millpond_proto::Refusal;

use crate::adapter::MountState;
use crate::adapter::setattr::SetattrRequest;
use crate::callers::caller::program_name;
use crate::errno::log_failure;
use crate::open_files::FuseFile;

/// Two times count as equal up to this distance: stores count in seconds, by a clock of their own.
const SAME_TIME: Duration = Duration::from_secs(2);

/// The way in which a request is carried out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The store gets the change, and keeps of it what it can.
    Stored,
    /// The file gets the present time.
    Touch,
    /// The directory shows this time on this mount.
    DirectoryTime(SystemTime),
}

/// Decides about the `wanted` changes of `ino`, which the thread `tid` asks for.
pub(super) async fn decide(
    mount: &MountState,
    ino: u64,
    draft: Option<&Draft>,
    wanted: &SetattrRequest,
    tid: u32,
) -> Result<Effect, Errno> {
    let failed = |error| log_failure("setattr", &error);
    let change = &wanted.attributes;
    let files = &mount.files;
    let is_writer = |open: &FuseFile| open.ino == ino && open.writer.is_some();
    // `O_TRUNC` comes without its handle.
    if wanted.size == Some(0) && draft.is_some_and(|draft| !draft.is_changed()) {
        for open in files.all().iter().filter(|it| is_writer(it)) {
            (open.writer_processes.was_emptied).store(true, Ordering::Relaxed);
        }
    }
    let path = mount.inodes.lock().current_path(ino);
    // A truncation names the present time too, and its upload sets that.
    let is_wanted = wanted.size.is_none() && (change.mode.is_some() || change.mtime.is_some());
    let Some(path) = path.filter(|_| is_wanted) else {
        return Ok(Effect::Stored);
    };
    let abilities = mount.fs.abilities(&path).await.map_err(failed)?;
    if abilities.attributes || !abilities.write {
        return Ok(Effect::Stored);
    }
    let unsent = draft.filter(|draft| draft.is_changed());
    let attr = match unsent {
        Some(draft) => draft.attr(),
        None => match mount.fs.look_up(&path).await.map_err(failed)?.attr {
            Some(attr) => (*attr).clone(),
            None => return Ok(Effect::Stored),
        },
    };
    let is_own = |open: &FuseFile| {
        is_writer(open) && (open.writer_processes).includes(tid, &mount.process_ids)
    };
    if let Some(mode) = change.mode
        && let Some(readers) = mount.attr_defaults.other_readers(&attr)
    {
        let hides = readers & !mode != 0;
        let is_excused = |open: &FuseFile| is_own(open) && note_own_mode(open, mode, hides);
        // GNU `install` gives 0600 to what it has written, and sets the real mode after the `close`.
        // Until then its calls are those by which `cp -p` and `mv` keep a file private.
        let installs = || program_name(tid).starts_with(b"install\n") && files.any(is_own);
        if !(draft.is_some() && files.any(is_excused)) && hides && !installs() {
            return Err(log_failure("setattr", &refuse_mode(path)));
        }
    }
    let Some(time) = change.mtime else {
        return Ok(Effect::Stored);
    };
    if attr.is_dir() {
        return Ok(Effect::DirectoryTime(time));
    }
    let has_it = attr.mtime.is_some_and(|stored| is_near(stored, time));
    let is_later = attr.mtime.is_none_or(|stored| stored < time);
    let is_maker = |open: &FuseFile| {
        let writers = &open.writer_processes;
        is_writer(open) && writers.created_mode.is_some() && !writers.has_written()
    };
    // `touch` stores a new file just before it sets the time.
    if has_it && unsent.is_none() && files.any(is_maker) {
        return Ok(Effect::Stored);
    }
    // Many languages can ask for the present time only by naming it.
    if wanted.is_touch || (!has_it && is_later && is_near(time, SystemTime::now())) {
        return Ok(Effect::Touch);
    }
    // A file that was opened for writing, but neither made nor written, is no copy.
    let has_content = |open: &FuseFile| {
        let writers = &open.writer_processes;
        let is_new = writers.created_mode.is_some() || writers.was_emptied.load(Ordering::Relaxed);
        is_writer(open) && (is_new || writers.has_written())
    };
    if !has_it
        && draft.is_some()
        && unsent.is_none()
        && files.any(is_own)
        && !files.any(has_content)
    {
        tracing::warn!(
            path,
            "refused to set a time, because the store keeps only that of the last write. To keep \
             others, set the store option posix_attributes=full"
        );
        return Err(Errno::EPERM);
    }
    Ok(Effect::Stored)
}

/// Records that the writer of `open` asks for `mode`. Reports whether that may succeed although it
/// `hides` the file. Programs that copy hide a file only until they give it its real mode.
fn note_own_mode(open: &FuseFile, mode: u32, hides: bool) -> bool {
    let writers = &open.writer_processes;
    match writers.created_mode {
        // rsync repeats the mode of `mkstemp` before it writes. That asks for nothing new.
        Some(created) => !writers.has_written() && created & 0o044 & !mode == 0,
        // `cp -p` hides a file that it has overwritten while it changes the owner.
        None if writers.has_written() => {
            writers.put_off_refusal(hides);
            true
        }
        None => false,
    }
}

/// Fails the `close` of `open` if its writer has left the file with a mode that should hide it.
pub(in crate::adapter) fn check_put_off_mode(open: &FuseFile) -> Result<(), ClientError> {
    let path = || open.draft()?.path();
    match open.writer_processes.take_refusal().then(path).flatten() {
        Some(path) => Err(refuse_mode(path)),
        None => Ok(()),
    }
}

/// Returns the error for a mode that should hide `path`. Logs the first one.
fn refuse_mode(path: String) -> ClientError {
    static LOGGED: Once = Once::new();
    LOGGED.call_once(|| {
        tracing::warn!(
            path,
            "refused a chmod, because the store keeps no modes, and other users could still read \
             the file. Set the store option posix_attributes=full, or hide all files with --umask"
        );
    });
    ClientError::Refused {
        action: "change the mode of",
        path,
        refusal: Refusal::NotPermitted,
    }
}

fn is_near(a: SystemTime, b: SystemTime) -> bool {
    let distance = a.duration_since(b).unwrap_or_else(|error| error.duration());
    distance <= SAME_TIME
}
