//! A descriptor belongs to one file, whatever other hosts do to its name. These are the cases that
//! the random histories cannot judge: real programs, the log, and what is kept for the user.

use std::fs;
use std::process::Command;

use millpond_s3_fixture::{Need, S3Op, lacks};

use super::support::lake::Lake;
use super::support::mount_fixture::{MILLPOND, can_mount, wait_for};
use super::support::python::Python;

const HELPERS: &str = "from pathlib import Path; import shutil; \
    save = lambda name, text: Path(name).write_text(text); load = lambda name: Path(name).read_text()";

/// Starts a cluster with `options`, and a program on each of two mounts.
pub(super) fn two_hosts(options: &[&str]) -> Option<(Lake, Python, Python)> {
    two_hosts_with_flags(options, &[])
}

/// Does the same, and gives both mounts `flags`.
pub(super) fn two_hosts_with_flags(
    options: &[&str],
    flags: &[&str],
) -> Option<(Lake, Python, Python)> {
    if lacks(&[Need::Tool("python3")]) || !can_mount() {
        return None;
    }
    let mut lake = Lake::start(1, 1, options);
    let [near, far] = ["near", "far"].map(|host| {
        let staging = format!(
            "--staging-dir={}",
            lake.path(&format!("{host}-staging")).display()
        );
        let flags = [flags, &[&staging]].concat();
        lake.mount_path(host, "/data", Command::new(MILLPOND), &flags);
        let mut python = Python::start(&lake.path(host));
        python.run(HELPERS);
        python
    });
    Some((lake, near, far))
}

/// Waits until the near host keeps an unsent file with `content`.
pub(super) fn wait_for_unsent(lake: &Lake, content: &str) {
    wait_for("an unsent file", || {
        let kept = fs::read_dir(lake.path("near-staging/unsent"))
            .into_iter()
            .flatten();
        (kept.flatten()).any(|file| fs::read(file.path()).is_ok_and(|it| it == content.as_bytes()))
    });
}

#[test]
fn an_old_job_neither_replaces_new_results_nor_loses_a_file_that_was_only_renamed() {
    let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
        return;
    };
    let anew = "os.mkdir('run'); save('run/f', 'new')";
    let cases = [
        (true, "shutil.rmtree('run')", "ok"),
        (true, "os.rename('run', 'renamed')", "ESTALE"),
        // Nobody else can see a file that was never uploaded.
        (false, "shutil.rmtree('run')", "ESTALE"),
        (false, "os.rename('run', 'moved')", "ESTALE"),
    ];
    for (number, (is_synced, change, closed)) in cases.into_iter().enumerate() {
        let old = format!("old{number}");
        near.run("os.mkdir('run'); fd = os.open('run/f', os.O_RDWR | os.O_CREAT | os.O_TRUNC)");
        near.run(if is_synced { "os.fsync(fd)" } else { "pass" });
        near.run(&format!("os.write(fd, b'{old}')"));
        far.run(&format!("{change}; {anew}"));
        assert_eq!(near.ask("answer = load('run/f')"), "new", "{change}");
        assert_eq!(near.ask("answer = os.pread(fd, 9, 0).decode()"), old);
        assert_eq!(near.ask("os.close(fd)"), closed, "{change}");
        assert_eq!(lake.read("/data/run/f"), b"new", "{change}");
        if closed != "ok" {
            wait_for_unsent(&lake, &old);
        }
        far.run("shutil.rmtree('run')");
    }
}

#[test]
fn a_large_file_in_a_renamed_directory_keeps_every_byte_that_was_accepted() {
    let Some((lake, mut near, mut far)) = two_hosts_with_flags(&[], &["--staging-size=20MiB"])
    else {
        return;
    };
    near.run("os.mkdir('run'); file = open('run/f', 'wb', 0); file.write(b'x')");
    far.run("os.rename('run', 'moved')");
    near.run("assert not os.path.exists('run/f')");
    let fill = "[file.write(b'x' * 2**20) for _ in range(40)]";
    assert_eq!(near.ask(fill), "ESTALE");
    let accepted = near.ask("answer = file.tell()").parse().unwrap();
    assert!(accepted > 16 << 20);
    assert_eq!(near.ask("file.close()"), "ESTALE");
    wait_for_unsent(&lake, &"x".repeat(accepted));
}

#[test]
fn a_call_that_takes_no_file_away_fails_no_close() {
    let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
        return;
    };
    let harmless = [
        ("os.rmdir('d')", "ENOTEMPTY"),
        ("os.rename('d', 'full')", "ENOTEMPTY"),
        ("save('d/f', 'far')", "ok"),
        ("save('d/tmp', 'x'); os.replace('d/tmp', 'd/f.1')", "ok"),
    ];
    far.run("os.mkdir('d'); os.mkdir('full'); save('full/f', 'x')");
    for (call, answer) in harmless {
        // The file is opened as soon as its name was taken from another one.
        far.run("save('d/f', 'x'); os.unlink('d/f'); save('d/f', 'x')");
        near.run("file = open('d/f', 'wb', 0); file.write(b'near')");
        assert_eq!(far.ask(call), answer);
        far.run("save('d/f', 'later')");
        near.run("file.close()");
        assert_eq!(lake.read("/data/d/f"), b"near", "{call}");
    }

    // Ranks that know nothing of each other publish through the same temporary name.
    near.run("file = open('tmp', 'wb', 0); file.write(b'near')");
    far.run("save('tmp', 'far'); os.replace('tmp', 'config')");
    near.run("file.close(); os.replace('tmp', 'config')");
    assert_eq!(lake.read("/data/config"), b"near");

    // Another host cleans up after its own attempt.
    near.run("file = open('fetched', 'wb', 0); file.write(b'near')");
    far.run("save('fetched', 'half'); os.unlink('fetched')");
    near.run("file.close()");
    assert_eq!(lake.read("/data/fetched"), b"near");

    // A directory that only seemed empty comes back with its file.
    near.run("os.mkdir('e'); file = open('e/f', 'wb', 0); file.write(b'near')");
    far.run("os.rmdir('e')");
    near.run("file.close()");
    assert_eq!(lake.read("/data/e/f"), b"near");
}

#[test]
fn a_save_that_begins_during_the_rename_or_removal_of_its_name_is_stored() {
    let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
        return;
    };
    for call in ["os.rename('last', 'best')", "os.unlink('last')"] {
        far.run("save('last', 'old')");
        let request = lake.store.faults().hold(Some(S3Op::Write));
        far.tell(call);
        wait_for("the call's request", || request.waiting() > 0);
        near.run("file = open('last', 'wb', 0); file.write(b'new')");
        request.release();
        assert_eq!(far.answer(), "ok");
        near.run("file.close()");
        assert_eq!(lake.read("/data/last"), b"new", "{call}");
    }
}

#[test]
fn sqlite_writes_on_after_a_listing_also_before_its_first_lock() {
    let Some((_lake, mut near, mut far)) = two_hosts(&["shared=true"]) else {
        return;
    };
    let connect = "db = sqlite3.connect('db', isolation_level=None)";
    far.run(&format!("{connect}; db.execute('create table t (n)')"));
    near.run(connect);
    for _ in 0..2 {
        far.run("db.execute('insert into t values (1)')");
        near.run(
            "[entry.stat() for entry in os.scandir('.')]; db.execute('insert into t values (2)')",
        );
    }
    let sum = "answer = db.execute('select sum(n) from t').fetchone()[0]";
    assert_eq!(far.ask(sum), "6");

    // A program keeps its version if it takes no lock, or if the writer ignores its lock.
    for (flags, lock) in [("O_RDWR", "pass"), ("O_RDONLY", "flock(fd, LOCK_SH)")] {
        far.run("save('plain', 'old')");
        near.run(&format!(
            "fd = os.open('plain', os.{flags}); {lock}; os.pread(fd, 3, 0)"
        ));
        far.run("save('plain', 'new')");
        assert_eq!(near.ask("answer = load('plain')"), "new");
        let shown = near.ask("answer = os.pread(fd, 3, 0).decode()");
        assert!(["old", "ESTALE"].contains(&&*shown), "{flags}: {shown}");
        near.run("os.close(fd)");
    }
}

#[test]
fn a_lock_shows_the_ranges_of_others_while_another_program_here_has_unsent_ones() {
    let Some((lake, mut near, mut far)) = two_hosts(&["shared=true"]) else {
        return;
    };
    let mut waiter = Python::start(&lake.path("near"));
    far.run("save('f', '00')");
    for host in [&mut near, &mut far, &mut waiter] {
        host.run("fd = os.open('f', os.O_RDWR); os.pread(fd, 2, 0)");
    }
    far.run("lockf(fd, LOCK_EX, 1, 1)");
    near.run("lockf(fd, LOCK_EX, 1, 0)");
    waiter.tell("lockf(fd, LOCK_EX, 1, 1); answer = os.pread(fd, 2, 0).decode()");
    wait_for("the waiting lock", || lake.locks().len() == 3);
    near.run("os.pwrite(fd, b'n', 0)");
    far.run("os.pwrite(fd, b'f', 1); lockf(fd, LOCK_UN, 1, 1)");
    assert_eq!(waiter.answer(), "nf");
}

#[test]
fn an_open_file_follows_a_rename_only_in_the_version_that_the_store_has_copied() {
    let Some((lake, mut near, _far)) = two_hosts(&["posix_attributes=full", "metadata_ttl=1h"])
    else {
        return;
    };
    // As with SSE-KMS, no ETag tells that two objects have the same bytes.
    lake.store.backend().set_random_etags(true);
    near.run("os.mkdir('d'); save('d/f', 'old'); fd = os.open('d/f', os.O_RDWR)");
    near.run("os.rename('d/f', 'd/g'); os.rename('d', 'e'); os.utime('e/g')");
    near.run(
        "assert os.stat('e/g').st_ino == os.fstat(fd).st_ino and os.pread(fd, 3, 0) == b'old'",
    );

    let copy = lake.store.faults().hold(Some(S3Op::Write));
    near.tell("os.rename('e/g', 'e/h')");
    wait_for("the copy", || copy.waiting() > 0);
    lake.store.put("lake", "e/g", "new");
    copy.release();
    assert_eq!(near.answer(), "ok");
    assert_eq!(near.ask("os.close(fd); answer = load('e/h')"), "new");
}
