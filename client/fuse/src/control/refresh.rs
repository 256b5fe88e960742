//! Handles the paths that are written to `refresh`: everything known about them is forgotten.
//!
//! An `ioctl` on a control file takes the same lines, also where the pipes cannot be served.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use fuser::{Errno, INodeNo, ReplyIoctl};
use serde::{Deserialize, Serialize};

use super::Control;
use crate::tasks::Tasks;

/// Length of the argument of [`REFRESH`]: lines, filled up with line feeds.
const ARGUMENT_LEN: usize = 8192;

/// The `ioctl` that refreshes paths.
const REFRESH: libc::Ioctl = nix::request_code_write!(b'M', 0xd0, ARGUMENT_LEN);

/// Results of the paths written to `refresh`. All counters only grow.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefreshStats {
    /// Paths processed, including those that failed. A path is counted when its effect is complete.
    pub paths: u64,
    /// Lines that are not valid paths.
    pub bad_lines: u64,
    /// Cache nodes that did not answer. They, and clients that ask them, may return old metadata
    /// until it expires.
    pub silent_nodes: u64,
}

/// Has the mount of `control_file` refresh the paths in `lines`, and waits for that.
///
/// # Errors
/// `ENAMETOOLONG` for more than 8 KiB.
pub fn request_refresh(control_file: &File, lines: &[u8]) -> io::Result<()> {
    let mut argument = [b'\n'; ARGUMENT_LEN];
    let used = argument.get_mut(..lines.len());
    used.ok_or(nix::errno::Errno::ENAMETOOLONG)?
        .copy_from_slice(lines);
    #[allow(unsafe_code, reason = "an ioctl of our own")]
    // SAFETY: the kernel only reads the argument, whose length is part of the request's code.
    let result = unsafe { libc::ioctl(control_file.as_raw_fd(), REFRESH, argument.as_ptr()) };
    nix::errno::Errno::result(result)?;
    Ok(())
}

impl Control {
    /// Answers [`request_refresh`], and refuses any other `ioctl` with ENOTTY.
    pub(crate) fn ioctl(
        self: &Arc<Self>,
        tasks: &Tasks,
        ino: INodeNo,
        command: u32,
        argument: &[u8],
        reply: ReplyIoctl,
    ) {
        if !super::is_control(ino) || command != REFRESH as u32 {
            return reply.error(Errno::ENOTTY);
        }
        let task = Arc::clone(self);
        let lines = argument.to_vec();
        tasks.spawn_to_end(async move {
            task.refresh_paths(&lines).await;
            reply.ioctl(0, &[]);
        });
    }

    /// Refreshes the path in each line of `text`, in order.
    pub(super) async fn refresh_paths(&self, text: &[u8]) {
        let text = millpond_proto::text::decode_lossy(text);
        let inside = self.dir.to_string_lossy();
        let root = self.root();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let (path, recursive) = parse_line(line, root, &inside);
            match self.fs.refresh(&path, recursive).await {
                Ok(refreshed) => {
                    for node in &refreshed.silent {
                        tracing::warn!(%node, path, "a cache node did not answer a refresh: it may return old metadata until that expires");
                    }
                    self.refreshed.lock().silent_nodes += refreshed.silent.len() as u64;
                }
                Err(error) => {
                    tracing::warn!(%error, line, "a line written to refresh is not a valid path");
                    self.refreshed.lock().bad_lines += 1;
                }
            }
            self.refreshed.lock().paths += 1;
        }
    }
}

/// Returns the path in the namespace that `line` means, and whether it includes everything below.
/// `dir` is the mount point, and `root` the directory of the namespace that is mounted there.
fn parse_line(line: &str, root: &str, dir: &str) -> (String, bool) {
    let recursive = line.ends_with('/');
    let path = line.trim_end_matches('/');
    let within = path
        .strip_prefix(dir)
        .filter(|rest| rest.is_empty() || rest.starts_with('/'));
    let path = within.unwrap_or(path);
    let path = path.strip_prefix("./").unwrap_or(path);
    let path = match path.trim_start_matches('/') {
        "" | "." => root.to_owned(),
        path => format!("{root}/{path}"),
    };
    let path = if path.is_empty() {
        "/".to_owned()
    } else {
        path
    };
    (path, recursive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_with_a_final_slash_includes_everything_below() {
        for (line, path, recursive) in [
            ("d/f", "/r/d/f", false),
            ("d/", "/r/d", true),
            ("./d//", "/r/d", true),
            ("/d", "/r/d", false),
            ("/mnt/x/d", "/r/d", false),
            ("/mnt/x/mnt/x/d/", "/r/mnt/x/d", true),
            ("/mnt/xd", "/r/mnt/xd", false),
            ("/mnt/x", "/r", false),
            ("/mnt/x/", "/r", true),
            ("/", "/r", true),
            (".", "/r", false),
            (" d ", "/r/ d ", false),
        ] {
            let expected = (path.to_owned(), recursive);
            assert_eq!(parse_line(line, "/r", "/mnt/x"), expected, "{line:?}");
        }
        assert_eq!(parse_line("/mnt/x", "", "/mnt/x"), ("/".to_owned(), false));
        assert_eq!(parse_line("f", "", "/mnt/x"), ("/f".to_owned(), false));
    }
}
