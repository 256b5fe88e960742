//! Decides which files are logs. They are sent while they are open, and when their writer is killed.

use fuser::OpenFlags;
use millpond_client::Writer;

use crate::callers::caller;
use crate::options::log_names::LogNames;

/// Makes the file of `writer` a log if its name or the `flags` of its handle say so. All files
/// of a volume are logs.
pub(crate) fn note_open(names: &LogNames, writer: &Writer, flags: OpenFlags) {
    if flags.0 & libc::O_APPEND != 0
        || writer.inode().is_some()
        || has_name(writer, |name| names.matches(name))
    {
        writer.make_log();
    }
}

/// Reports whether the file `ino` of `writer` would be a log also without `O_APPEND`: by its
/// name, or as the standard output or error of the thread `tid`.
pub(crate) fn is_plain_log(names: &LogNames, writer: &Writer, ino: u64, tid: u32) -> bool {
    has_name(writer, |name| {
        names.matches(name) || (caller::has_as_output(tid, ino, name) && !is_dd(tid))
    })
}

/// Reports whether the file `ino` of `writer` is the standard output or error of the thread `tid`,
/// and then makes it a log.
pub(crate) fn note_output(writer: &Writer, ino: u64, tid: u32) -> bool {
    let is_output = has_name(writer, |name| caller::has_as_output(tid, ino, name));
    if is_output && !is_dd(tid) {
        writer.make_log();
    }
    is_output
}

/// Reports whether the thread `tid` runs `dd`, which makes the file of `of=` its standard output.
fn is_dd(tid: u32) -> bool {
    caller::program_name(tid).starts_with(b"dd\n")
}

/// Reports whether the file of `writer` has a name that passes `test`.
fn has_name(writer: &Writer, test: impl FnOnce(&str) -> bool) -> bool {
    let path = writer.path();
    path.as_ref()
        .and_then(|path| path.rsplit('/').next())
        .is_some_and(test)
}
