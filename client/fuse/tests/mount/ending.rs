//! Calls that wait for a store which does not answer: they fail in time, and their callers can be
//! killed.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use millpond_s3_fixture::S3Op;

use crate::mount::support::{Rig, S3Server, errno, wait_for};

/// Starts a store with two files.
fn store() -> S3Server {
    let s3 = S3Server::start();
    s3.put("data", "f", vec![7_u8; 100_000]);
    s3.put("data", "d/g", "content");
    s3
}

/// The kernel requests a page again after a failed read. That request must not wait, too.
#[test]
fn a_read_fails_within_one_deadline() {
    const DEADLINE: Duration = Duration::from_secs(4);
    let s3 = store();
    for kernel_opens in [false, true] {
        let rig = Rig::with_client(
            "s3://data",
            s3.options(),
            |client| client.deadline = DEADLINE,
            |mount| mount.kernel_opens = kernel_opens,
        );
        let Some(rig) = rig else { return };
        assert_eq!(fs::metadata(rig.path("f")).unwrap().len(), 100_000);
        let gate = s3.faults().hold(Some(S3Op::Get));
        let begin = Instant::now();
        assert_eq!(errno(fs::read(rig.path("f"))), libc::ETIMEDOUT);
        let took = begin.elapsed();
        assert!(took < DEADLINE * 9 / 5, "{took:?}");
        gate.release();
        // The next call is a new attempt.
        assert_eq!(fs::read(rig.path("f")).unwrap().len(), 100_000);
    }
}

/// Reports whether the process ends within 20 s.
fn ends(child: &mut Child) -> bool {
    let deadline = Instant::now() + Duration::from_secs(20);
    while Instant::now() < deadline {
        if child.try_wait().unwrap().is_some() {
            return true;
        }
        std::thread::park_timeout(Duration::from_millis(10));
    }
    false
}

#[test]
fn a_program_that_waits_for_the_store_can_be_killed() {
    let s3 = store();
    let Some(rig) = Rig::with("s3://data", s3.options(), |mount| mount.read_only = false) else {
        return;
    };
    fs::metadata(rig.path("f")).unwrap();
    for line in [
        &["stat", "unknown"][..],
        &["ls", "d"],
        &["mkdir", "new"],
        &["rm", "f"],
        &["mv", "f", "h"],
        &["dd", "if=f", "iflag=direct", "of=/dev/null", "bs=4096"],
        &["dd", "if=/dev/zero", "of=written", "bs=4096", "count=1"],
    ] {
        let gate = s3.faults().hold(None);
        let mut program = Command::new(line[0]);
        program.args(&line[1..]).current_dir(rig.dir());
        program.stdout(Stdio::null()).stderr(Stdio::null());
        let mut program = program.spawn().unwrap();
        wait_for("the store to be asked", || gate.waiting() > 0);
        program.kill().unwrap();
        let ended = ends(&mut program);
        gate.release();
        assert!(ended, "{line:?} waits for the store");
        program.wait().unwrap();
    }
}
