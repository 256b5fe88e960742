//! A change is seen under every name that it affects, on mounts that otherwise cache for good.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use millpond_s3_fixture::S3Op;

use super::support::lake::Lake;
use super::support::mount_fixture::{can_mount, succeeds, wait_for};
use super::support::process::isolated_millpond;

/// Options under which no metadata expires during a test.
const LONG_TTL: &str = "metadata_ttl=1h";

/// Adds the folder `dir` of the bucket to the mount table, as `/DIR`.
fn add_folder(lake: &Lake, dir: &str, option: &str) {
    let options = lake.store.options().into_iter();
    let mut args = vec![
        format!("/{dir}"),
        format!("s3://lake/{dir}"),
        format!("--option={LONG_TTL}"),
        format!("--option={option}"),
    ];
    args.extend(options.map(|(key, value)| format!("--option={key}={value}")));
    let args = ["mounts", "add"]
        .into_iter()
        .chain(args.iter().map(String::as_str));
    lake.run(&args.collect::<Vec<_>>());
}

/// Starts a cluster whose store has `run/config`, and mounts its namespace on the hosts `a` and `b`.
fn two_hosts(option: &str) -> Option<Lake> {
    let mut lake = can_mount().then(|| Lake::start(1, 1, &[LONG_TTL, option]))?;
    lake.store.put("lake", "run/config", "old");
    lake.store.put("lake", "train/labels", "old");
    add_folder(&lake, "train", option);
    for host in ["a", "b"] {
        lake.mount_path(host, "/", isolated_millpond(), &[]);
    }
    Some(lake)
}

fn text(lake: &Lake, path: &str) -> String {
    fs::read_to_string(lake.path(path)).unwrap()
}

#[test]
fn a_change_is_seen_through_each_entry_of_the_mount_table_that_shows_the_file() {
    let Some(lake) = two_hosts("directories=markers") else {
        return;
    };
    let dirs = ["a/train", "a/data/train", "b/train", "b/data/train"];
    for (round, written) in dirs.into_iter().enumerate() {
        fs::write(lake.path(written).join("labels"), written).unwrap();
        fs::write(lake.path(written).join(round.to_string()), "").unwrap();
        for dir in dirs {
            assert_eq!(text(&lake, &format!("{dir}/labels")), written, "{dir}");
            assert_eq!(fs::read_dir(lake.path(dir)).unwrap().count(), round + 2);
        }
    }
    fs::rename(lake.path("a/data/train"), lake.path("a/data/moved")).unwrap();
    assert!(!lake.path("b/train/labels").exists());
}

#[test]
fn a_name_that_was_read_can_become_a_directory_and_a_file_again() {
    let Some(lake) = two_hosts("directories=markers") else {
        return;
    };
    let name = lake.path("a/data/run/config");
    assert_eq!(text(&lake, "b/data/run/config"), "old");
    fs::remove_file(&name).unwrap();
    fs::create_dir(&name).unwrap();
    fs::write(name.join("part"), "part").unwrap();
    assert_eq!(text(&lake, "b/data/run/config/part"), "part");
    fs::remove_dir_all(&name).unwrap();
    fs::write(&name, "new").unwrap();
    assert_eq!(text(&lake, "b/data/run/config"), "new");
}

/// Lets host `b` know the directory `name`, which host `a` then renames. `make` creates something
/// else there, and `b` lists it. Returns the paths on both hosts, and what keeps the inode on `b`.
fn replace_directory(
    lake: &Lake,
    name: &str,
    make: fn(&Path) -> io::Result<()>,
) -> ([PathBuf; 2], File) {
    let [on_a, on_b] = ["a", "b"].map(|host| lake.path(&format!("{host}/data/{name}")));
    fs::create_dir(&on_a).unwrap();
    let dir = File::open(&on_b).unwrap();
    fs::rename(&on_a, on_a.with_extension("moved")).unwrap();
    make(&on_a).unwrap();
    fs::read_dir(lake.path("b/data")).unwrap().for_each(drop);
    ([on_a, on_b], dir)
}

#[test]
fn a_file_or_link_has_no_attributes_of_the_directory_that_had_its_name() {
    let Some(lake) = two_hosts("posix_attributes=full") else {
        return;
    };
    let ([on_a, on_b], _dir) = replace_directory(&lake, "file", |path| fs::write(path, ""));
    let next = on_a.with_extension("next");
    fs::write(&next, "new").unwrap();
    fs::set_permissions(&next, fs::Permissions::from_mode(0o640)).unwrap();
    fs::rename(&next, &on_a).unwrap();
    let file = fs::symlink_metadata(&on_b).unwrap();
    assert_eq!((file.mode(), file.len()), (libc::S_IFREG | 0o640, 3));

    let ([_, on_b], _dir) = replace_directory(&lake, "link", |path| symlink("nowhere", path));
    for _ in 0..2 {
        assert!(fs::symlink_metadata(&on_b).unwrap().is_symlink());
        assert_eq!(fs::read_link(&on_b).unwrap(), Path::new("nowhere"));
        lake.run(&["fs", "refresh", "/data"]);
    }
}

#[test]
fn a_file_that_is_opened_while_another_host_takes_its_name_stays_only_for_its_reader() {
    let Some(lake) = two_hosts("directories=markers") else {
        return;
    };
    type Change = fn(&Path) -> io::Result<()>;
    let changes: [(Change, Option<u64>); 4] = [
        (|dir| fs::remove_file(dir.join("f")), None),
        (|dir| fs::rename(dir.join("f"), dir.join("moved")), None),
        (|dir| fs::rename(dir.join("next"), dir.join("f")), Some(1)),
        (|dir| fs::rename(dir, dir.with_extension("moved")), None),
    ];
    for (round, (change, size)) in changes.into_iter().enumerate() {
        let dir = lake.path(&format!("a/data/{round}"));
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("f"), "old").unwrap();
        fs::write(dir.join("next"), "x").unwrap();
        let name = lake.path(&format!("b/data/{round}/f"));
        let size_by_name = || fs::metadata(&name).ok().map(|it| it.len());
        assert_eq!(size_by_name(), Some(3));
        let reader = std::thread::scope(|scope| {
            let writes = lake.store.faults().hold(Some(S3Op::Write));
            scope.spawn(|| change(&dir).unwrap());
            wait_for("the change", || writes.waiting() > 0);
            let reader = File::open(&name).unwrap();
            assert_eq!(io::read_to_string(&reader).unwrap(), "old");
            reader
        });
        assert_eq!(size_by_name(), size, "round {round}");
        assert_eq!(reader.metadata().unwrap().len(), 3, "round {round}");
        let mut bytes = [0; 3];
        match reader.read_exact_at(&mut bytes, 0) {
            Ok(()) => assert_eq!(&bytes, b"old"),
            Err(error) => assert!(
                matches!(error.raw_os_error(), Some(libc::ESTALE | libc::ENOENT)),
                "{error}"
            ),
        }
    }
}

#[test]
fn a_log_that_is_synced_after_its_directory_was_moved_brings_it_back() {
    let Some(lake) = two_hosts("directories=markers") else {
        return;
    };
    let mut result = (File::options().append(true).create(true))
        .open(lake.path("a/data/run/result"))
        .unwrap();
    fs::rename(lake.path("b/data/run"), lake.path("b/data/old")).unwrap();
    assert!(!lake.path("b/data/run").exists());
    result.write_all(b"done").unwrap();
    result.sync_all().unwrap();
    assert_eq!(text(&lake, "b/data/run/result"), "done");
    assert_eq!(text(&lake, "a/data/run/result"), "done");
}

#[test]
fn only_an_implicit_directory_goes_with_its_last_file() {
    for (option, stays) in [
        ("directories=markers", true),
        ("directories=implicit", false),
    ] {
        let Some(lake) = two_hosts(option) else {
            return;
        };
        fs::create_dir(lake.path("b/data/made")).unwrap();
        assert!(lake.path("b/data/run").exists());
        fs::rename(lake.path("a/data/run/config"), lake.path("a/data/made/f")).unwrap();
        fs::remove_file(lake.path("a/data/made/f")).unwrap();
        assert_eq!(lake.store.object("lake", "run/").is_some(), stays);
        assert_eq!(lake.path("b/data/run").exists(), stays);
        assert!(lake.path("b/data/made").exists());
        succeeds(
            &Command::new("rm")
                .arg("-r")
                .arg(lake.path("a/data/train"))
                .output()
                .unwrap(),
        );
        assert!(!lake.path("b/data/train").exists());
    }
}

#[test]
fn a_file_stays_usable_while_its_hard_links_are_renamed_and_removed() {
    let Some(lake) = two_hosts("directories=markers") else {
        return;
    };
    fs::create_dir(lake.path("plain")).unwrap();
    let plain = format!("file://{}", lake.path("plain").display());
    lake.run(&["mounts", "add", "/plain", &plain]);
    wait_for("the mount", || lake.path("a/plain").exists());
    let at = |name| lake.path("a/plain").join(name);
    for order in [["first", "second"], ["second", "first"]] {
        fs::write(at("first"), "old").unwrap();
        fs::hard_link(at("first"), at("second")).unwrap();
        let reader = File::open(at("first")).unwrap();
        for name in order {
            fs::remove_file(at(name)).unwrap();
        }
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
    }
    fs::write(at("first"), "old").unwrap();
    fs::hard_link(at("first"), at("second")).unwrap();
    fs::rename(at("second"), at("third")).unwrap();
    let mut writer = File::options().write(true).open(at("first")).unwrap();
    writer.write_all(b"N").unwrap();
    writer.sync_all().unwrap();
    assert_eq!(text(&lake, "plain/third"), "Nld");
}

#[test]
fn a_move_to_another_mount_keeps_a_source_that_was_written_meanwhile() {
    let lake = Lake::start(1, 1, &[LONG_TTL]);
    lake.store.put("lake", "run/config", "old");
    lake.store.put("lake", "archive/first", "");
    add_folder(&lake, "archive", "directories=markers");
    let refusal = std::thread::scope(|scope| {
        let uploads = lake.store.faults().hold(Some(S3Op::Write));
        let moving = scope.spawn(|| lake.refused(&["fs", "mv", "/data/run", "/archive/run"]));
        wait_for("the copy", || uploads.waiting() > 0);
        lake.store.put("lake", "run/result", "new");
        uploads.release();
        moving.join().unwrap()
    });
    assert!(
        refusal.contains("/data/run/result was written during the copy"),
        "{refusal}"
    );
    lake.run(&["fs", "mv", "/data/run", "/archive/again"]);
    assert_eq!(lake.read("/archive/again/result"), b"new");
    assert!(lake.store.object("lake", "run/result").is_none());
}

#[test]
fn a_reader_of_the_end_follows_an_append_in_the_cluster_but_no_replacement() {
    let Some(lake) = two_hosts("directories=markers") else {
        return;
    };
    let rows = "row\n".repeat(1 << 19);
    for is_append in [true, false] {
        let written = lake.path(&format!("a/data/{is_append}"));
        fs::write(&written, &rows).unwrap();
        let reader = File::open(lake.path(&format!("b/data/{is_append}"))).unwrap();
        let row_at = |offset: usize| {
            let mut row = [0; 4];
            reader
                .read_exact_at(&mut row, offset as u64)
                .ok()
                .map(|()| row)
        };
        assert_eq!(row_at(rows.len() - 4), Some(*b"row\n"));
        let writer = File::options().write(true).open(&written).unwrap();
        if !is_append {
            writer.write_all_at(b"new\n", 0).unwrap();
            writer.sync_all().unwrap();
        }
        writer.write_all_at(b"end\n", rows.len() as u64).unwrap();
        writer.sync_all().unwrap();
        assert!(text(&lake, &format!("b/data/{is_append}")).ends_with("end\n"));
        assert_eq!(row_at(rows.len()), is_append.then_some(*b"end\n"));
        assert!(row_at(0).map_or(!is_append, |row| row == *b"row\n"));
    }
}

#[test]
fn the_first_file_of_an_inner_entry_brings_its_directory_into_the_outer_one() {
    let Some(lake) = two_hosts("directories=markers") else {
        return;
    };
    lake.store.delete("lake", "train/labels");
    assert!(!lake.path("b/data/train").exists());
    fs::write(lake.path("a/train/first"), "new").unwrap();
    assert_eq!(text(&lake, "b/data/train/first"), "new");
}

#[test]
fn a_log_that_grows_without_a_pause_is_followed_and_read_whole() {
    let Some(mut lake) = two_hosts("directories=markers") else {
        return;
    };
    lake.mount_path("c", "/", isolated_millpond(), &["--read-only"]);
    let lines = |count: usize| (0..count).map(|n| format!("line {n:06}\n"));
    let whole: String = lines(1030).collect();
    let written = lake.path("a/data/job.log");
    fs::write(&written, lines(1000).collect::<String>()).unwrap();
    lake.store.faults().set_latency(Duration::from_millis(20));
    let synced = AtomicUsize::new(lines(1000).map(|line| line.len()).sum());
    let follow = |path: &Path, mut tail: File| {
        let mut followed = String::new();
        wait_for("the last line", || {
            let least = synced.load(Ordering::SeqCst);
            let read = fs::read_to_string(path).unwrap();
            assert!(
                read.len() >= least && whole.starts_with(&read),
                "{} of {least} bytes",
                read.len()
            );
            tail.read_to_string(&mut followed).unwrap();
            followed.len() >= whole.len()
        });
        assert!(followed == whole);
    };
    std::thread::scope(|scope| {
        for host in ["b", "c"] {
            let path = lake.path(&format!("{host}/data/job.log"));
            let tail = File::open(&path).unwrap();
            tail.read_exact_at(&mut [0], 0).unwrap();
            scope.spawn(move || follow(&path, tail));
        }
        let mut log = File::options().append(true).open(&written).unwrap();
        for line in lines(1030).skip(1000) {
            log.write_all(line.as_bytes()).unwrap();
            log.sync_all().unwrap();
            synced.fetch_add(line.len(), Ordering::SeqCst);
        }
    });
}

#[test]
fn an_open_file_of_a_read_only_mount_outlives_its_name() {
    let Some(mut lake) = two_hosts("directories=markers") else {
        return;
    };
    lake.mount_path("c", "/", isolated_millpond(), &["--read-only"]);
    let rows = "row\n".repeat(1 << 19);
    fs::write(lake.path("a/data/run/model"), &rows).unwrap();
    let reader = File::open(lake.path("c/data/run/model")).unwrap();
    // An older kernel opens files by itself, so the mount hears of this one only now.
    reader
        .read_exact_at(&mut [0], rows.len() as u64 - 1)
        .unwrap();
    fs::rename(lake.path("a/data/run"), lake.path("a/data/best")).unwrap();
    assert!(!lake.path("c/data/run/model").exists());
    assert_eq!(reader.metadata().unwrap().len(), rows.len() as u64);
    assert!(io::read_to_string(reader).unwrap() == rows);
}

#[test]
fn an_append_to_the_file_of_another_program_does_not_vouch_for_it() {
    let Some(lake) = two_hosts("directories=markers") else {
        return;
    };
    fs::write(lake.path("a/data/table"), b"old\0".repeat(1 << 19)).unwrap();
    let reader = File::open(lake.path("b/data/table")).unwrap();
    let mut row = [0; 4];
    reader.read_exact_at(&mut row, 0).unwrap();
    lake.store.put("lake", "table", b"new\0".repeat(1 << 19));
    lake.run(&["fs", "refresh", "/data/table"]);
    let mut writer = File::options()
        .append(true)
        .open(lake.path("a/data/table"))
        .unwrap();
    writer.write_all(b"end\0").unwrap();
    writer.sync_all().unwrap();
    assert!(text(&lake, "b/data/table").ends_with("new\0end\0"));
    assert!(reader.read_exact_at(&mut row, 1 << 20).is_err() || row == *b"old\0");
}

#[test]
fn a_log_that_is_renamed_over_an_open_one_is_no_append() {
    let Some(lake) = two_hosts("directories=markers") else {
        return;
    };
    let lines = "old\n".repeat(1 << 19);
    let end = lines.len() as u64;
    fs::write(lake.path("a/data/job.log"), &lines).unwrap();
    let reader = File::open(lake.path("b/data/job.log")).unwrap();
    reader.read_exact_at(&mut [0; 4], end - 4).unwrap();
    fs::write(lake.path("a/data/next"), format!("new\n{lines}")).unwrap();
    fs::rename(lake.path("a/data/next"), lake.path("a/data/job.log")).unwrap();
    assert!(text(&lake, "b/data/job.log").starts_with("new"));
    assert!(reader.read_exact_at(&mut [0; 4], end).is_err());
}

#[test]
fn the_last_file_of_an_inner_entry_takes_its_implicit_directory_out_of_the_outer_one() {
    let Some(lake) = two_hosts("directories=implicit") else {
        return;
    };
    assert!(lake.path("b/data/train").exists());
    fs::remove_file(lake.path("a/train/labels")).unwrap();
    assert!(!lake.path("b/data/train").exists());
}

#[test]
fn a_reader_beside_an_appender_keeps_its_file_when_another_host_rotates_it() {
    let Some(lake) = two_hosts("directories=markers") else {
        return;
    };
    let old = "old\n".repeat(5000);
    for (name, theirs) in [("gone", String::new()), ("replaced", "new\n".repeat(8000))] {
        let [here, there] = ["a", "b"].map(|host| lake.path(&format!("{host}/data/{name}")));
        fs::write(&here, &old).unwrap();
        let reader = File::open(&here).unwrap();
        reader.read_exact_at(&mut [0], 0).unwrap();
        let mut log = File::options().append(true).open(&here).unwrap();
        fs::rename(&there, there.with_extension("1")).unwrap();
        if !theirs.is_empty() {
            fs::write(&there, &theirs).unwrap();
        }
        for lines in 1..=2 {
            log.write_all(b"ours\n").unwrap();
            log.sync_all().unwrap();
            let expected = theirs.clone() + &"ours\n".repeat(lines);
            assert!(fs::read_to_string(&there).unwrap() == expected);
            assert!(fs::read_to_string(&here).unwrap() == expected);
        }
        assert_eq!(reader.metadata().unwrap().len(), old.len() as u64 + 10);
        assert!(io::read_to_string(reader).unwrap() == old.clone() + "ours\nours\n");
    }
}

#[test]
fn an_open_file_outlives_changes_of_its_mode_and_name_on_another_host() {
    const LEN: u64 = 256 << 20;
    let Some(lake) = two_hosts("posix_attributes=full") else {
        return;
    };
    fs::create_dir(lake.path("share")).unwrap();
    File::create(lake.path("share/f"))
        .unwrap()
        .write_all_at(b"end", LEN)
        .unwrap();
    lake.run(&[
        "mounts",
        "add",
        "/share",
        &format!("file://{}", lake.path("share").display()),
    ]);
    wait_for("the share", || {
        lake.path("a/share/f").exists() && lake.path("b/share/f").exists()
    });
    let chmod = |path: &str, mode| {
        fs::set_permissions(lake.path(path), fs::Permissions::from_mode(mode)).unwrap()
    };
    let mut reader = File::open(lake.path("a/share/f")).unwrap();
    let before = reader.metadata().unwrap();
    // More than a mount sums.
    reader.read_exact(&mut vec![0; 66 << 20]).unwrap();
    chmod("b/share/f", before.mode());
    assert_eq!(
        fs::metadata(lake.path("a/share/f")).unwrap().ino(),
        before.ino()
    );
    chmod("b/share/f", 0o440);
    fs::rename(lake.path("b/share/f"), lake.path("b/share/g")).unwrap();
    chmod("b/share/g", 0o400);
    let mut end = [0; 3];
    reader.read_exact_at(&mut end, LEN).unwrap();
    assert_eq!(&end, b"end");
}

#[test]
fn an_open_object_outlives_a_chmod_that_gives_it_another_etag() {
    const LEN: u64 = 48 << 20;
    let Some(lake) = two_hosts("posix_attributes=full") else {
        return;
    };
    lake.store.backend().set_random_etags(true);
    let before = lake
        .store
        .put_sparse("lake", "run/model", LEN + 3, vec![(LEN, "end".into())]);
    let reader = File::open(lake.path("a/data/run/model")).unwrap();
    fs::set_permissions(
        lake.path("b/data/run/model"),
        fs::Permissions::from_mode(0o400),
    )
    .unwrap();
    assert_ne!(lake.store.object("lake", "run/model").unwrap().etag, before);
    let mut end = [0; 3];
    reader.read_exact_at(&mut end, LEN).unwrap();
    assert_eq!(&end, b"end");
    assert_eq!(reader.metadata().unwrap().mode() & 0o777, 0o400);
}

#[test]
fn a_long_log_stays_the_same_file_after_a_chmod_on_another_host() {
    let Some(lake) = two_hosts("posix_attributes=full") else {
        return;
    };
    lake.store.backend().set_random_etags(true);
    let [here, there] = ["a", "b"].map(|host| lake.path(&format!("{host}/data/long")));
    fs::write(&here, vec![b'o'; 9 << 20]).unwrap();
    let mut log = File::options().read(true).append(true).open(&here).unwrap();
    log.write_all(b"a").unwrap();
    fs::set_permissions(there, fs::Permissions::from_mode(0o600)).unwrap();
    log.sync_all().unwrap();
    log.set_len(0).unwrap();
}
