//! Programs that print credentials.

use std::io;
use std::process::{Output, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;

/// Runs `command` without input. If the future is dropped, the program is killed with everything
/// that it started; the libraries would leave it running.
pub(crate) async fn run_program(command: &mut Command) -> io::Result<Output> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.stdin(Stdio::null()).process_group(0).spawn()?;
    let mut group = KillOnDrop(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    let mut output = child.wait_with_output().await?;
    group.0.take();
    // Messages repeat this, and programs print the reason last.
    let surplus = output.stderr.len().saturating_sub(MAX_STDERR_BYTES);
    output.stderr.drain(..surplus);
    Ok(output)
}

struct KillOnDrop(Option<Pid>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The process may have ended at this moment.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

const MAX_STDERR_BYTES: usize = 500;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::credentials::mock::until;

    #[tokio::test]
    async fn a_program_that_does_not_end_is_killed_with_its_children() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("pid");
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", "sleep 100 & echo $! >$0; wait"])
            .arg(&file);
        let pid = || std::fs::read_to_string(&file).unwrap_or_default();
        tokio::select! {
            ended = run_program(&mut command) => panic!("{ended:?}"),
            () = until(|| pid().ends_with('\n')) => {}
        }
        let stat = format!("/proc/{}/stat", pid().trim());
        until(|| std::fs::read_to_string(&stat).map_or(true, |stat| stat.contains(") Z "))).await;
    }
}
