//! The thread that sent a FUSE request, as seen through `/proc`.
//!
//! `/proc` shows whether a lock request comes from `flock` or from `fcntl`, and that a waiting
//! thread was interrupted, if this process may look at the thread.
//!
//! Once a request has been read from the kernel, its thread cannot leave the call before the reply,
//! not even when it is killed (Linux, fs/fuse/dev.c: `request_wait_answer`).

use std::cell::Cell;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use millpond_proto::LockFamily;

use crate::linux::proc_status::{bits, field};

thread_local! {
    static CALLER: Cell<u32> = const { Cell::new(0) };
    static CALLER_UID: Cell<Option<u32>> = const { Cell::new(None) };
    static REQUEST: Cell<RequestNumber> = const { Cell::new(RequestNumber(0)) };
}

/// Records the request that this thread serves, with the thread that has sent it, and its user if
/// the kernel reports one.
pub(crate) fn set_current(request: &fuser::Request) {
    CALLER.set(request.pid());
    CALLER_UID.set(request.uid());
    REQUEST.set(RequestNumber(request.request_id().0));
}

/// The kernel's number of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestNumber(u64);

impl RequestNumber {
    /// `FUSE_UNIQUE_RESEND` of the kernel (include/uapi/linux/fuse.h).
    const RESENT: u64 = 1 << 63;

    /// Reports whether an earlier process has received the request, and died before it answered. It
    /// may have done all of the work, a part, or nothing.
    pub(crate) const fn is_resent(self) -> bool {
        self.0 & Self::RESENT != 0
    }

    /// Returns the number that the request had when it was first sent.
    pub(crate) const fn original(self) -> u64 {
        self.0 & !Self::RESENT
    }
}

/// Returns the number of the request that this thread serves.
pub(crate) fn request() -> RequestNumber {
    REQUEST.get()
}

/// The user who has sent a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallingUser {
    tid: u32,
    reported: Option<u32>,
}

impl CallingUser {
    /// Returns the user whose request this thread serves.
    pub(crate) fn current() -> Self {
        Self {
            tid: CALLER.get(),
            reported: CALLER_UID.get(),
        }
    }

    /// Returns the thread that has sent the request.
    pub(crate) const fn tid(self) -> u32 {
        self.tid
    }

    /// Returns the user's ID. The kernel reports none to a mount that can be ID-mapped; it is then known
    /// only for a thread that can be seen and has the IDs of this process's user namespace.
    pub(crate) fn uid(self) -> Option<u32> {
        if self.reported.is_some() || self.tid == 0 || !proc_shows_our_pids() {
            return self.reported;
        }
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{}/{file}", self.tid)).ok();
        if read("uid_map")? != std::fs::read_to_string("/proc/self/uid_map").ok()? {
            return None;
        }
        // The fourth ID is the one for access to files.
        field(&read("status")?, "Uid:")?
            .split_whitespace()
            .nth(3)?
            .parse()
            .ok()
    }
}

/// Returns the ID of the thread whose request this thread serves. 0 if the thread is in a
/// PID namespace that this process cannot see, or if no request is being served.
pub(crate) fn current() -> u32 {
    CALLER.get()
}

/// Reports whether the thread `tid` is known to be in the same control groups as this process.
pub(crate) fn shares_control_groups(tid: u32) -> bool {
    let groups = |of: &str| std::fs::read(format!("/proc/{of}/cgroup")).ok();
    proc_shows_our_pids() && groups(&tid.to_string()).is_some_and(|it| Some(it) == groups("self"))
}

/// Runs `request` until it ends or the thread `tid` is killed. A killed thread's request is
/// dropped, and dropping its reply answers it.
pub(crate) async fn until_killed(tid: u32, request: impl Future<Output = ()>) {
    if tid == 0 {
        return request.await;
    }
    tokio::select! {
        biased;
        () = request => {}
        () = wait_for_kill(tid) => {}
    }
}

/// Runs `work` to its end and passes the result to `answer`. If the thread `tid` is killed first,
/// calls `answer` with `None` at once, and still finishes `work`.
pub(crate) async fn answer_when_done<T>(
    tid: u32,
    work: impl Future<Output = T>,
    answer: impl FnOnce(Option<T>),
) {
    if tid == 0 {
        return answer(Some(work.await));
    }
    answer_unless(wait_for_kill(tid), work, answer).await;
}

/// Does the same as [`answer_when_done`] for a caller that stops waiting when `given_up` ends.
pub(crate) async fn answer_unless<T>(
    given_up: impl Future<Output = ()>,
    work: impl Future<Output = T>,
    answer: impl FnOnce(Option<T>),
) {
    let mut work = pin!(work);
    // In this order, so that a call that has ended is answered with its result even if the thread
    // was killed.
    let done = tokio::select! {
        biased;
        done = &mut work => Some(done),
        () = given_up => None,
    };
    let goes_on = done.is_none();
    answer(done);
    if goes_on {
        work.await;
    }
}

/// Returns when the thread `tid` has a pending SIGKILL. Never returns if the thread cannot be seen.
pub(crate) async fn wait_for_kill(tid: u32) {
    wait_for_status(tid, KILL_POLL, has_kill).await;
}

/// Reads the status of the thread `tid` after each `pause`, until `test` holds for it.
async fn wait_for_status(tid: u32, pause: Duration, test: impl Fn(&str) -> bool) {
    if tid == 0 || !proc_shows_our_pids() {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(pause).await;
        let status = std::fs::read_to_string(format!("/proc/{tid}/status"));
        if status.is_ok_and(|status| test(&status)) {
            return;
        }
    }
}

/// Returns the name of the program of the thread `tid`, padded with zeros. All zeros if the thread
/// cannot be seen.
pub(crate) fn program_name(tid: u32) -> [u8; 16] {
    let mut name = [0; 16];
    if tid != 0 && proc_shows_our_pids() {
        let file = std::fs::File::open(format!("/proc/{tid}/comm"));
        let _ = file.and_then(|mut file| std::io::Read::read(&mut file, &mut name));
    }
    name
}

/// Reports whether the process of the thread `pid` was killed by a signal and is exiting. `None` if
/// this process may not see that.
pub(crate) async fn was_killed(pid: u32) -> Option<bool> {
    within_exec_limit(move || read_was_killed(pid)).await
}

/// Runs `read` on another thread. Returns the default, such as `false`, if it does not end in time.
// Some kernels of 2026 hold a lock of `/proc/PID/stat` while `exec` closes files, and so until the
// mount has answered (Linux, commits 6650527444da and e780259b54e6). A process that is killed holds none.
pub(crate) async fn within_exec_limit<T: Default + Send + 'static>(
    read: impl FnOnce() -> Option<T> + Send + 'static,
) -> Option<T> {
    match tokio::time::timeout(EXEC_LIMIT, tokio::task::spawn_blocking(read)).await {
        Ok(read) => read.ok()?,
        Err(_) => Some(T::default()),
    }
}

fn read_was_killed(pid: u32) -> Option<bool> {
    let stat = stat_after_name(pid)?;
    // The last field is `exit_code` (proc(5)), 0 while the thread lives.
    let code = stat.trim_end().rsplit(' ').next()?.parse().ok()?;
    // It is also 0 for a reader without the right to trace, which this link needs as well.
    let is_hidden = || {
        let program = std::fs::read_link(format!("/proc/{pid}/exe"));
        program.is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
    };
    (code != 0 || !is_hidden()).then(|| is_end_by_signal(code))
}

/// Reports whether the process `pid` exists and has not begun to exit.
pub(crate) fn is_running(pid: u32) -> bool {
    // `PF_EXITING` of include/linux/sched.h, in the field `flags`.
    const EXITING: u32 = 4;
    let flags = stat_after_name(pid).and_then(|stat| stat.split(' ').nth(6)?.parse::<u32>().ok());
    flags.is_some_and(|flags| flags & EXITING == 0)
}

/// Returns the fields of `/proc/PID/stat` from the third on. `None` if the thread cannot be seen.
fn stat_after_name(pid: u32) -> Option<String> {
    if pid == 0 || !proc_shows_our_pids() {
        return None;
    }
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    Some(stat.rsplit_once(") ")?.1.to_owned())
}

/// Reports whether the wait status `code` tells of a signal.
fn is_end_by_signal(code: i32) -> bool {
    // Programs that handle a signal, such as Java's and shells, exit with 128 and its number.
    libc::WTERMSIG(code) != 0 || (129..160).contains(&libc::WEXITSTATUS(code))
}

/// Reports whether the file `ino`, which is called `name`, is the standard output or error of the
/// thread `tid`.
pub(crate) fn has_as_output(tid: u32, ino: u64, name: &str) -> bool {
    // Not with `stat`, which could wait for this very mount or for a file server that hangs.
    let is_it = |fd: u8| {
        let target = std::fs::read_link(format!("/proc/{tid}/fd/{fd}"));
        // The kernel calls a file deleted once it has dropped the name from its cache.
        let dropped = format!("{name} (deleted)");
        target.is_ok_and(|target| target.ends_with(name) || target.ends_with(dropped)) && {
            let info =
                std::fs::read_to_string(format!("/proc/{tid}/fdinfo/{fd}")).unwrap_or_default();
            // Linux has this field since 5.14.
            field(&info, "ino:").is_none_or(|number| number.parse() == Ok(ino))
        }
    };
    tid != 0 && proc_shows_our_pids() && (is_it(1) || is_it(2))
}

/// Reports whether the thread `tid` is seen to have a shared, writable mapping of a file with the
/// number `ino`, on any file system. Blocks while its process changes its mappings.
pub(crate) fn maps_for_writing(tid: u32, ino: u64) -> bool {
    if tid == 0 || !proc_shows_our_pids() {
        return false;
    }
    let maps = std::fs::read(format!("/proc/{tid}/maps")).unwrap_or_default();
    String::from_utf8_lossy(&maps).lines().any(|line| {
        // The fields are the addresses, rights, offset, device and inode.
        let mut fields = line.split(' ');
        (fields.nth(1)).is_some_and(|rights| rights.contains('w') && rights.ends_with('s'))
            && fields
                .nth(2)
                .is_some_and(|number| number.parse() == Ok(ino))
    })
}

/// Reports whether `status` shows a pending SIGKILL.
fn has_kill(status: &str) -> bool {
    bits(status, "SigPnd:").is_some_and(|pending| pending & KILL != 0)
}

/// Time after which a process whose state cannot be read is taken to be in `exec`.
const EXEC_LIMIT: Duration = Duration::from_secs(5);

/// Interval between checks of a waiting thread for SIGKILL.
const KILL_POLL: Duration = Duration::from_millis(200);

/// SIGKILL as a bit of a signal set. The kernel delivers a fatal signal to each thread of the
/// process.
const KILL: u64 = 1 << (libc::SIGKILL - 1);

/// Interval between checks of a waiting thread for signals.
const SIGNAL_POLL: Duration = Duration::from_millis(50);

/// The most times that [`lock_family`] reads the thread's system call before it gives up.
const LOCK_CALL_POLLS: u32 = 50;
/// Pause between two of these reads.
const LOCK_CALL_PAUSE: Duration = Duration::from_micros(200);

/// Returns whether the waiting thread `tid` called `flock` or `fcntl`. `None` if this cannot be
/// seen: without CAP_SYS_PTRACE, for a thread in another container, or if a starved thread does not
/// go to sleep in time.
pub(crate) async fn lock_family(tid: u32) -> Option<LockFamily> {
    // The kernel reports 0 for a thread outside the PID namespace of the mount.
    if tid == 0 || !proc_shows_our_pids() {
        return None;
    }
    for _ in 0..LOCK_CALL_POLLS {
        let text = std::fs::read_to_string(format!("/proc/{tid}/syscall")).ok()?;
        match text.split(' ').next().map(str::parse::<libc::c_long>) {
            Some(Ok(libc::SYS_flock)) => return Some(LockFamily::Flock),
            Some(Ok(libc::SYS_fcntl)) => return Some(LockFamily::Fcntl),
            // Numbers of system calls differ for 32-bit programs.
            Some(Ok(_)) => return None,
            // The thread is still running: it has sent the request but does not sleep yet.
            _ => tokio::time::sleep(LOCK_CALL_PAUSE).await,
        }
    }
    None
}

/// Reports whether `/proc` uses the same process numbers as the kernel's requests. In a container
/// it may be the host's `/proc`, where the same number belongs to another process.
pub(super) fn proc_shows_our_pids() -> bool {
    static OWN: OnceLock<bool> = OnceLock::new();
    *OWN.get_or_init(|| {
        let status = std::fs::read_to_string("/proc/self/status");
        status.is_ok_and(|status| has_one_pid(&status))
    })
}

/// Reports whether a process with this `status` has a single PID. It has one in each PID namespace
/// from that of `/proc` down to its own.
fn has_one_pid(status: &str) -> bool {
    let numbers = field(status, "NSpid:");
    numbers.is_some_and(|numbers| numbers.split_whitespace().count() == 1)
}

/// Returns when a signal waits for the thread `tid`, which cannot handle it before its request is
/// answered. Never returns if the thread cannot be seen.
pub(crate) async fn wait_for_signal(tid: u32) {
    wait_for_status(tid, SIGNAL_POLL, |status| has_signal(tid, status)).await;
}

/// Reports whether `status`, of the thread `tid`, shows a signal that this very thread will handle.
///
/// A signal to the whole process goes to its first thread, unless that blocks it. For the other
/// threads such a signal is ignored here: to answer "interrupted" to a thread without a signal
/// would be visible to its program.
fn has_signal(tid: u32, status: &str) -> bool {
    let is_first = field(status, "Tgid:").and_then(|tgid| tgid.parse().ok()) == Some(tid);
    let own = bits(status, "SigPnd:").unwrap_or(0);
    let of_process = bits(status, "ShdPnd:").filter(|_| is_first).unwrap_or(0);
    let blocked = bits(status, "SigBlk:").unwrap_or(u64::MAX);
    (own | of_process) & !blocked != 0
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_process_whose_state_cannot_be_read_during_exec_is_not_killed() {
        let (close_returns, lock) = std::sync::mpsc::channel::<()>();
        let mut verdict = std::pin::pin!(within_exec_limit(move || Some(lock.recv().is_err())));
        assert!(futures::poll!(&mut verdict).is_pending());
        tokio::time::advance(EXEC_LIMIT).await;
        assert_eq!(verdict.await, Some(false));
        drop(close_returns);
    }

    fn status(tgid: u32, own: u64, process: u64, blocked: u64) -> String {
        format!(
            "Name:\tx\nTgid:\t{tgid}\nSigPnd:\t{own:016x}\nShdPnd:\t{process:016x}\nSigBlk:\t{blocked:016x}\n"
        )
    }

    #[test]
    fn a_signal_counts_for_the_thread_that_will_handle_it() {
        assert!(has_signal(7, &status(7, 0, 0b10, 0)));
        assert!(
            !has_signal(8, &status(7, 0, 0b10, 0)),
            "the first thread gets it"
        );
        assert!(has_signal(8, &status(7, 0b100, 0, 0)));
        assert!(!has_signal(7, &status(7, 0b100, 0b10, 0b110)), "blocked");
        assert!(!has_signal(7, &status(7, 0, 0, 0)) && !has_signal(7, ""));
    }

    #[test]
    fn the_proc_of_another_pid_namespace_is_recognised() {
        assert!(has_one_pid("Name:\tx\nNSpid:\t57\nNSpgid:\t57\n"));
        assert!(
            !has_one_pid("Name:\tx\nNSpid:\t3057\t57\n"),
            "it is the host's"
        );
        assert!(!has_one_pid(""));
    }

    #[test]
    fn a_signal_and_the_exit_status_for_one_are_a_kill() {
        assert!(
            [libc::SIGKILL, libc::SIGSEGV | 0x80, 143 << 8]
                .into_iter()
                .all(is_end_by_signal)
        );
        assert!(
            ![0, 1 << 8, 128 << 8, 255 << 8]
                .into_iter()
                .any(is_end_by_signal)
        );
    }

    #[test]
    fn only_a_pending_sigkill_is_a_kill() {
        assert!(has_kill(&status(7, 0b1_0000_0000, 0, 0)));
        assert!(!has_kill(&status(7, 0b10, 0b1_0000_0000, 0)));
        assert!(!has_kill(""));
    }

    #[tokio::test]
    async fn a_living_caller_gets_the_result_of_the_work() {
        let answered = Cell::new(None);
        answer_when_done(0, async { 7 }, |result| answered.set(result)).await;
        assert_eq!(answered.get(), Some(7));
        let mut waits = Command::new("sleep").arg("60").spawn().unwrap();
        let tid = waits.id();
        let (killed, mut done) = (Cell::new(false), false);
        let work = async {
            tokio::time::sleep(KILL_POLL * 2).await;
            done = true;
        };
        answer_when_done(tid, work, |result| killed.set(result.is_none())).await;
        assert!(!killed.get() && done);
        waits.kill().unwrap();
        waits.wait().unwrap();
    }

    #[tokio::test]
    #[allow(clippy::print_stderr, reason = "a skipped test is told")]
    async fn a_waiting_flock_call_is_recognised() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let held = file.reopen().unwrap();
        held.lock().unwrap();
        let waits = Command::new("flock").arg(file.path()).arg("true").spawn();
        let Ok(mut waits) = waits else {
            millpond_s3_fixture::skip("there is no flock(1)");
            return;
        };
        let mut sleeps = Command::new("sleep")
            .arg("60")
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        while lock_family(waits.id()).await != Some(LockFamily::Flock) {
            assert!(Instant::now() < deadline, "it is never seen to wait");
        }
        assert_eq!(lock_family(sleeps.id()).await, None);
        drop(held);
        assert!(waits.wait().unwrap().success());
        sleeps.kill().unwrap();
        sleeps.wait().unwrap();
        assert_eq!(lock_family(0).await, None);
    }
}
