//! An upload replaces only what it has seen: two hosts write one file without locks or options.

use std::fs;

use millpond_s3_fixture::Quirk;
use nix::sys::signal::Signal;

use super::same_file::{two_hosts, two_hosts_with_flags, wait_for_unsent};
use super::support::lake::Lake;
use super::support::mount_fixture::{MountFixture, wait_for};
use super::support::python::Python;
use super::support::supervised::SupervisedMount;

/// A length with several parts.
const LONG: usize = 20 << 20;

fn stored(lake: &Lake, key: &str) -> Vec<u8> {
    let content = &lake.store.object("lake", key).unwrap().content;
    content.read(0, content.len() as usize).to_vec()
}

#[test]
fn hosts_that_write_different_ranges_keep_each_others_bytes() {
    for ignores_conditions in [false, true] {
        let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
            return;
        };
        if ignores_conditions {
            lake.store.quirks().add(Quirk::BlindWrites);
        }
        let pwrite = "os.pwrite(fd, byte * half, at)";
        // The halves share a page.
        let map = "pages = mmap.mmap(fd, 0); pages[at:at + half] = byte * half";
        for (name, len, exists, write) in [
            ("short", 10, true, pwrite),
            ("long", LONG, true, pwrite),
            ("new", 10, false, pwrite),
            ("mapped", 10_000, true, map),
        ] {
            if exists {
                near.run(&format!("save('{name}', '.' * {len})"));
            }
            let half = len / 2;
            for (host, byte, at) in [(&mut near, 'n', 0), (&mut far, 'f', half)] {
                host.run(&format!("byte, half, at = b'{byte}', {half}, {at}"));
                host.run(&format!(
                    "fd = os.open('{name}', os.O_RDWR | os.O_CREAT); {write}"
                ));
            }
            for host in [&mut far, &mut near] {
                host.run("pages = None; os.close(fd)");
            }
            let expected = ["n", "f"].map(|byte| byte.repeat(half)).concat();
            assert!(stored(&lake, name) == expected.as_bytes(), "{name}");
            near.run(&format!("assert load('{name}') == 'n' * half + 'f' * half"));
        }
    }
}

#[test]
fn a_host_can_write_its_range_after_another_has_stored_its_own() {
    let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
        return;
    };
    for len in [10, LONG] {
        far.run(&format!("save('f', '.' * {len})"));
        near.run("fd = os.open('f', os.O_RDWR)");
        far.run("fd = os.open('f', os.O_RDWR)");
        for at in 0..4 {
            let host = if at % 2 == 0 { &mut far } else { &mut near };
            host.run(&format!("os.pwrite(fd, b'{at}', {at}); os.fsync(fd)"));
        }
        for host in [&mut far, &mut near] {
            host.run("os.close(fd)");
        }
        assert!(stored(&lake, "f").starts_with(b"0123."), "{len}");
    }
}

#[test]
fn hosts_take_turns_to_fill_and_flush_a_long_mapping() {
    let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
        return;
    };
    const ROW: usize = LONG / 4;
    near.run(&format!("save('f', '.' * {LONG})"));
    for row in 0..4 {
        let host = if row % 2 == 0 { &mut near } else { &mut far };
        if row < 2 {
            host.run("fd = os.open('f', os.O_RDWR); pages = mmap.mmap(fd, 0)");
        }
        let at = row * ROW;
        host.run(&format!("pages[{at}:{at} + 2] = b'r{row}'; pages.flush()"));
    }
    let stored = stored(&lake, "f");
    let starts = Vec::from_iter(stored.chunks(ROW).map(|row| &row[..3]));
    assert_eq!(starts, [b"r0.", b"r1.", b"r2.", b"r3."]);
}

#[test]
fn pages_from_before_a_merge_undo_nothing() {
    let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
        return;
    };
    for len in [1 << 16, LONG] {
        near.run(&format!("save('f', '.' * {len})"));
        for host in [&mut near, &mut far] {
            host.run("fd = os.open('f', os.O_RDWR); pages = mmap.mmap(fd, 0); pages[0]");
        }
        far.run("pages[4:8] = b'ffff'; pages[8192] = 102");
        near.run("pages[0:4] = b'nnnn'; pages.flush()");
        // It merges while the kernel still has the first page, as the flush of another rank does.
        far.run("pages.flush(8192, 4096); pages.flush()");
        for host in [&mut near, &mut far] {
            host.run("pages.close(); os.close(fd)");
        }
        assert_eq!(&stored(&lake, "f")[..9], b"nnnnffff.", "{len}");
    }
}

#[test]
fn ranks_that_begin_late_fill_their_halves_of_a_mapping_again_and_again() {
    let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
        return;
    };
    // The halves share a page.
    for half in [50_000, LONG / 2 + 1] {
        near.run(&format!("save('f', '.' * 2 * {half})"));
        for (host, at) in [(&mut near, 0), (&mut far, half)] {
            host.run("fd = os.open('f', os.O_RDWR); pages = mmap.mmap(fd, 0)");
            host.run(&format!("at, half = {at}, {half}"));
        }
        for pass in [["a", "A"], ["b", "B"], ["c", "C"]] {
            for (host, byte) in [&mut near, &mut far].into_iter().zip(pass) {
                host.run(&format!(
                    "pages[at:at + half] = b'{byte}' * half; pages.flush()"
                ));
            }
            let expected = pass.map(|byte| byte.repeat(half)).concat();
            assert!(stored(&lake, "f") == expected.as_bytes(), "{half} {pass:?}");
        }
        for host in [&mut near, &mut far] {
            host.run("pages.close(); os.close(fd)");
        }
    }
}

#[test]
fn a_mapped_page_whose_old_bytes_are_gone_does_not_undo_another_hosts_write() {
    let flags = ["--memory-limit=64MiB", "--local-socket=off"];
    let Some((lake, mut near, mut far)) = two_hosts_with_flags(&[], &flags) else {
        return;
    };
    const MIDDLE: usize = 2 * LONG;
    lake.store.put("lake", "f", ".".repeat(2 * MIDDLE));
    near.run("fd = os.open('f', os.O_RDWR); os.pwrite(fd, b'n', 0); pages = mmap.mmap(fd, 0)");
    // The reads push the page's old bytes out of the mount's memory.
    near.run(&format!(
        "pages[:{MIDDLE}:4096]; pages[{MIDDLE}] = ord('n'); pages[{MIDDLE}::4096]"
    ));
    far.run(&format!(
        "fd = os.open('f', os.O_RDWR); os.pwrite(fd, b'f', {MIDDLE} + 1); os.close(fd)"
    ));
    lake.run(&["free", "/data"]);
    assert_eq!(near.ask("pages.flush()"), "ESTALE");
    assert_eq!(&stored(&lake, "f")[MIDDLE..MIDDLE + 2], b".f");
}

#[test]
fn any_other_conflict_fails_and_keeps_the_data() {
    let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
        return;
    };
    let write = "os.pwrite(fd, b'ab', 0)";
    for (name, ours, theirs, kept, expected) in [
        (
            "overlap",
            write,
            "open(name, 'r+b', 0).write(b'.X')",
            "ab..",
            ".X..",
        ),
        ("saved", write, "save(name, 'newer')", "ab..", "newer"),
        ("shorter", write, "os.truncate(name, 3)", "ab..", "..."),
        (
            "cut",
            "os.pwrite(fd, b'c', 0); os.ftruncate(fd, 1)",
            "open(name, 'r+b', 0).write(b'...X')",
            "c",
            "...X",
        ),
    ] {
        near.run(&format!(
            "save('{name}', '....'); fd = os.open('{name}', os.O_RDWR); {ours}"
        ));
        far.run(&format!("name = '{name}'; {theirs}"));
        assert_eq!(near.ask("os.close(fd)"), "ESTALE", "{name}");
        assert_eq!(stored(&lake, name), expected.as_bytes());
        assert_eq!(near.ask(&format!("answer = load('{name}')")), expected);
        wait_for_unsent(&lake, kept);
    }
    near.run(&format!(
        "save('long', '.' * {LONG}); fd = os.open('long', os.O_RDWR); {write}"
    ));
    lake.store.put("lake", "long", "x".repeat(LONG));
    assert_eq!(near.ask("os.close(fd)"), "ESTALE");
    assert!(stored(&lake, "long").starts_with(b"xx"));
}

#[test]
fn finished_saves_replace_each_other_unless_they_are_to_match() {
    for (flags, answer, expected) in [(&[][..], "ok", "near"), (&["--if-match"], "ESTALE", "far")] {
        let Some((lake, mut near, mut far)) = two_hosts_with_flags(&[], flags) else {
            return;
        };
        // The file is new in the first round.
        for _ in 0..2 {
            near.run("file = open('config', 'wb', 0); file.write(b'near')");
            far.run("save('config', 'far')");
            assert_eq!(near.ask("file.close()"), answer);
            assert_eq!(stored(&lake, "config"), expected.as_bytes());
            far.run("save('config', 'between')");
        }
    }
}

#[test]
fn the_new_file_of_a_killed_job_does_not_replace_a_finished_one() {
    let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
        return;
    };
    near.run("file = open('results', 'wb', 0); file.write(b'half')");
    near.run("lone = open('lone', 'wb', 0); lone.write(b'rows')");
    far.run("save('results', 'finished')");
    near.process.end(Signal::SIGKILL);
    wait_for_unsent(&lake, "half");
    assert_eq!(stored(&lake, "results"), b"finished");
    assert_eq!(stored(&lake, "lone"), b"rows");
}

#[test]
fn without_a_cluster_an_open_file_neither_replaces_nor_revives_another() {
    for ignores_conditions in [false, true] {
        let Some(fixture) = MountFixture::new() else {
            return;
        };
        let lake = Lake::start(1, 0, &[]);
        if ignores_conditions {
            lake.store.quirks().add(Quirk::BlindWrites);
        }
        let staging = lake.path("near-staging");
        let mut flags = lake.store_flags();
        flags.push(format!("--staging-dir={}", staging.display()));
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        let mount = SupervisedMount::start(&fixture, "s3://lake", &flags);
        let mut job = Python::start(&mount.dir());
        for (name, mode) in [("replaced", "wb"), ("removed", "wb"), ("log", "ab")] {
            job.run(&format!("{name} = file = open('{name}', '{mode}', 0)"));
            job.run(&format!(
                "file.write(b'1'); os.fsync(file); file.write(b'{name}')"
            ));
            lake.store.delete("lake", name);
        }
        lake.store.put("lake", "replaced", "new");
        for name in ["replaced", "removed"] {
            assert_eq!(job.ask(&format!("{name}.close()")), "ESTALE", "{name}");
            wait_for_unsent(&lake, &format!("1{name}"));
        }
        job.run("log.close()");
        assert_eq!(stored(&lake, "replaced"), b"new");
        assert!(lake.store.object("lake", "removed").is_none());
        assert_eq!(stored(&lake, "log"), b"log");
        wait_for("the new file", || {
            fs::read(mount.dir().join("replaced")).is_ok_and(|it| it == b"new")
        });
    }
}
