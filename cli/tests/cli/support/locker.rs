//! Programs that lock files. Each is another process of the test program, which receives commands line by line.

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use rustix::fs::{FlockOperation, flock};

/// Environment variable with the path of the file to lock.
const FILE_VARIABLE: &str = "MILLPOND_TEST_LOCKER";

/// Time limit for the answer to a command.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// A process that has a file open.
pub(crate) struct Locker {
    pub(crate) child: Child,
    input: ChildStdin,
    answers: Receiver<String>,
}

impl Locker {
    /// Starts a process that opens `path`, and creates it if needed. `test` is the name of the test that calls
    /// [`serve`].
    pub(crate) fn new(test: &str, path: &Path) -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", test, "--nocapture", "--test-threads=1"])
            .env(FILE_VARIABLE, path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, answers) = channel();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                // The test harness prints to the same output.
                if let Some((_, answer)) = line.split_once("> ") {
                    let _ = sender.send(answer.to_owned());
                }
            }
        });
        let input = child.stdin.take().unwrap();
        let mut locker = Self {
            child,
            input,
            answers,
        };
        assert_eq!(locker.answer(), "open");
        locker
    }

    /// Sends the command `line`, and returns its result: `ok` or an error number.
    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.tell(line);
        self.answer()
    }

    /// Sends the command `line`, without waiting for its result.
    pub(crate) fn tell(&mut self, line: &str) {
        writeln!(self.input, "{line}").unwrap();
    }

    /// Waits for the result of the last command.
    pub(crate) fn answer(&mut self) -> String {
        let answer = self.answers.recv_timeout(ANSWER_TIMEOUT);
        answer.expect("the other process gave no answer")
    }

    /// Reports whether the last command has no result after 300 ms.
    pub(crate) fn is_busy(&mut self) -> bool {
        let answer = self.answers.recv_timeout(Duration::from_millis(300));
        assert!(
            !matches!(answer, Err(RecvTimeoutError::Disconnected)),
            "the other process has ended"
        );
        answer.is_err()
    }

    /// Kills the process with SIGKILL, and waits for its end.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Locker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Executes the commands from standard input if this process was started by [`Locker::new`]. Otherwise does nothing.
pub(crate) fn serve() {
    let Some(path) = std::env::var_os(FILE_VARIABLE) else {
        return;
    };
    let path = Path::new(&path);
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create(true).truncate(false);
    let file = options.open(path).unwrap();
    answer("open");
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let words: Vec<&str> = line.split(' ').collect();
        let done = match words.as_slice() {
            ["flock", how] => lock_whole_file(&file, how),
            ["range", how, first, len] => {
                lock_range(&file, how, first.parse().unwrap(), len.parse().unwrap())
            }
            ["write"] => file
                .write_all_at(b"x", 0)
                .map_err(|e| e.raw_os_error().unwrap()),
            ["count", times] => count(&file, times.parse().unwrap(), 0..0),
            ["record", number, times] => {
                let first = 10 * number.parse::<i64>().unwrap();
                count(&file, times.parse().unwrap(), first..first + 10)
            }
            ["beside", times] => count_in_other_file(&file, path, times.parse().unwrap()),
            _ => panic!("{line}"),
        };
        match done {
            Ok(()) => answer("ok"),
            Err(errno) => answer(&format!("{errno}")),
        }
    }
}

/// Prints the result of a command for [`Locker::answer`].
fn answer(text: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "> {text}").unwrap();
    out.flush().unwrap();
}

/// Locks or unlocks `file` with `flock`, as `how` says. Returns the error number if that fails.
fn lock_whole_file(file: &File, how: &str) -> Result<(), i32> {
    let operation = match how {
        "exclusive" => FlockOperation::LockExclusive,
        "shared" => FlockOperation::LockShared,
        "try" => FlockOperation::NonBlockingLockExclusive,
        "unlock" => FlockOperation::Unlock,
        _ => panic!("{how}"),
    };
    flock(file, operation).map_err(|errno| errno.raw_os_error())
}

/// Locks or unlocks `len` bytes from the offset `first` with `fcntl`, as `how` says. Returns the error number if that
/// fails.
fn lock_range(file: &File, how: &str, first: i64, len: i64) -> Result<(), i32> {
    let kind = match how {
        "unlock" => libc::F_UNLCK,
        "shared" => libc::F_RDLCK,
        _ => libc::F_WRLCK,
    };
    let lock = libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: first,
        l_len: len,
        l_pid: 0,
    };
    let call = match how {
        "try" => FcntlArg::F_SETLK(&lock),
        _ => FcntlArg::F_SETLKW(&lock),
    };
    let done = fcntl(file, call);
    done.map(drop).map_err(|errno| errno as i32)
}

/// Increments the number in the range `bytes` of `file` `times` times, each time under a lock of that range. An empty
/// range stands for the whole file, with the number at its beginning.
fn count(file: &File, times: u32, bytes: std::ops::Range<i64>) -> Result<(), i32> {
    let (first, len) = (bytes.start, bytes.end - bytes.start);
    for _ in 0..times {
        lock_range(file, "exclusive", first, len)?;
        let mut text = [0; 10];
        let read = file.read_at(&mut text, first as u64).unwrap();
        let text = String::from_utf8_lossy(&text[..read]);
        let number: u32 = text.trim_matches(['\0', ' ']).parse().unwrap_or(0);
        let more = format!("{:10}", number + 1);
        file.write_all_at(more.as_bytes(), first as u64).unwrap();
        lock_range(file, "unlock", first, len)?;
    }
    Ok(())
}

/// Increments the number in another file `times` times, each time under a lock of the whole file `lock`.
fn count_in_other_file(lock: &File, path: &Path, times: u32) -> Result<(), i32> {
    let path = path.with_extension("number");
    for _ in 0..times {
        lock_whole_file(lock, "exclusive")?;
        let text = fs::read_to_string(&path).unwrap_or_default();
        let number: u32 = text.parse().unwrap_or(0);
        fs::write(&path, (number + 1).to_string()).unwrap();
        lock_whole_file(lock, "unlock")?;
    }
    Ok(())
}
