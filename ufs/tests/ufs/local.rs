//! Tests of local directories that the conformance suite does not cover: inodes, links, and changes
//! by other programs.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use millpond_proto::{ErrorKind, FileVersion, Refusal, SpecialFile};
use millpond_ufs::object_call::{ObjectCall, ObjectHeaders, ObjectInfo};
use millpond_ufs::{
    AttributeChange, Attributes, Condition, EntryKind, Metadata, RemoveMode, RenameMode, Ufs,
    UfsContext, UfsEntry, open, read_to_bytes,
};
use rustix::fs::{CWD, Mode, mkfifoat};
use tokio::sync::oneshot::error::TryRecvError;

use super::joining::open_as_gateway;
use super::support;

#[tokio::test]
async fn metadata_is_that_of_the_inode() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    std::fs::write(&path, "bytes").unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o640)).unwrap();
    std::fs::hard_link(&path, dir.path().join("g")).unwrap();
    let then = SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 5);
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.set_modified(then).unwrap();
    let ufs = mount(dir.path()).await;

    let metadata = ufs.stat("f").await.unwrap();
    let inode = std::fs::metadata(&path).unwrap();
    assert_eq!(metadata.kind, EntryKind::File);
    assert_eq!(metadata.mode, Some(0o640));
    assert_eq!(metadata.uid, Some(inode.uid()));
    assert_eq!(metadata.gid, Some(inode.gid()));
    assert_eq!(metadata.nlink, Some(2));
    assert_eq!(metadata.mtime, Some(then));
    assert_eq!(ufs.stat("").await.unwrap().kind, EntryKind::Directory);
}

#[tokio::test]
async fn links_are_described_and_followed_only_within_the_root() {
    let outside = tempfile::tempdir().unwrap();
    std::fs::write(outside.path().join("secret"), "secret").unwrap();
    let secret = outside.path().join("secret");
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    std::fs::create_dir_all(root.join("d")).unwrap();
    std::fs::write(root.join("d/f"), "inside").unwrap();
    let up = format!(
        "../{}/secret",
        outside.path().file_name().unwrap().to_str().unwrap()
    );
    symlink("d/f", root.join("near")).unwrap();
    symlink("../d/f", root.join("d/up-and-down")).unwrap();
    symlink(&secret, root.join("absolute")).unwrap();
    symlink(&up, root.join("relative")).unwrap();
    symlink(root.join("d/f"), root.join("absolute-inside")).unwrap();
    symlink(outside.path(), root.join("directory")).unwrap();
    symlink("loop", root.join("loop")).unwrap();
    symlink("nowhere", root.join("dangling")).unwrap();
    // Textually inside; the kernel would leave the root through the link on the way.
    symlink("..", root.join("d/to-root")).unwrap();
    symlink("d/to-root/../x", root.join("round-about")).unwrap();
    let ufs = mount(root).await;

    for (path, target) in [
        ("near", "d/f"),
        ("d/up-and-down", "../d/f"),
        ("d/to-root", ".."),
        ("dangling", "nowhere"),
    ] {
        assert_eq!(ufs.stat(path).await.unwrap().kind, EntryKind::Symlink);
        assert_eq!(ufs.read_link(path).await.unwrap(), target);
    }
    // The target of a link is returned even if it is outside of the root.
    assert_eq!(ufs.read_link("relative").await.unwrap(), up);
    assert_eq!(
        ufs.read_link("absolute").await.unwrap(),
        secret.to_str().unwrap()
    );
    assert_eq!(
        ufs.read_link("d/f").await.unwrap_err().kind(),
        ErrorKind::Invalid
    );
    let version = ufs.stat("d/f").await.unwrap().version.unwrap();
    for path in ["near", "d/up-and-down"] {
        let bytes = read_to_bytes(&*ufs, path, &version, 0..6).await.unwrap();
        assert_eq!(bytes, "inside", "{path}");
    }
    for path in [
        "absolute",
        "relative",
        "absolute-inside",
        "directory/secret",
        "loop",
    ] {
        let error = read_to_bytes(&*ufs, path, &version, 0..6)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied, "{path}: {error}");
    }
    let error = ufs.stat("directory/secret").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    let error = list(&*ufs, "directory").await.unwrap_err();
    assert_eq!(error, ErrorKind::Denied);
}

#[tokio::test]
async fn a_rename_over_another_name_of_the_same_file_removes_the_old_name() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    std::fs::create_dir(root.join("d")).unwrap();
    symlink("d", root.join("link-to-d")).unwrap();
    std::fs::write(root.join("d/f"), "content").unwrap();
    let link = |to: &str| std::fs::hard_link(root.join("d/f"), root.join(to)).unwrap();
    let names = |dir: &str| {
        let entries = std::fs::read_dir(root.join(dir)).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort_unstable();
        names
    };
    let ufs = mount(root).await;
    link("d/g");
    link("h");
    ufs.rename("d/g", "d/f", RenameMode::Replace).await.unwrap();
    assert_eq!(names("d"), ["f"]);
    ufs.rename("h", "d/f", RenameMode::Replace).await.unwrap();
    assert_eq!(names(""), ["d", "link-to-d"]);
    // Both paths lead to the same name.
    link("h");
    let same = ufs.rename("d/f", "link-to-d/f", RenameMode::Replace);
    same.await.unwrap();
    assert_eq!(names("d"), ["f"]);
    assert_eq!(std::fs::read(root.join("d/f")).unwrap(), b"content");
}

#[tokio::test]
async fn pipes_sockets_and_devices_are_shown_and_never_opened() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("f"), "x").unwrap();
    std::fs::write(dir.path().join(OsStr::from_bytes(b"not\xffutf8")), "x").unwrap();
    mkfifoat(CWD, dir.path().join("pipe"), Mode::RUSR | Mode::WUSR).unwrap();
    let ufs = mount(dir.path()).await;
    let kind = async |path: &str| ufs.stat(path).await.unwrap().kind;

    assert_eq!(list(&*ufs, "").await.unwrap(), ["f", "pipe"]);
    assert_eq!(kind("pipe").await, EntryKind::Special(SpecialFile::Pipe));
    let attributes = Attributes {
        mode: Some(0o620),
        ..Attributes::default()
    };
    let socket = SpecialFile::Socket;
    let made = ufs.make_special("socket", socket, &attributes).await;
    made.unwrap();
    let metadata = ufs.stat("socket").await.unwrap();
    assert_eq!(metadata.kind, EntryKind::Special(socket));
    assert_eq!((metadata.mode, metadata.version), (Some(0o620), None));
    let again = ufs.make_special("socket", socket, &attributes).await;
    assert_eq!(again.unwrap_err().refusal(), Some(Refusal::Exists));
    // Only privileged processes can create devices. The null device has the numbers 1 and 3.
    let null = SpecialFile::CharDevice(rustix::fs::makedev(1, 3));
    match ufs.make_special("null", null, &attributes).await {
        Ok(()) => assert_eq!(kind("null").await, EntryKind::Special(null)),
        Err(error) => assert_eq!(error.refusal(), Some(Refusal::NotPermitted), "{error}"),
    }

    let version = FileVersion::Modified(0);
    let error = ufs.read("pipe", &version, 0..1).await.err().unwrap();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    let data = Bytes::from_static(b"x");
    let put = ufs.put("pipe", data, &attributes, &Condition::Any).await;
    assert_eq!(put.unwrap_err().refusal(), Some(Refusal::NotPermitted));
    let moved = ufs.rename("pipe", "moved", RenameMode::Replace).await;
    moved.unwrap();
    assert_eq!(kind("moved").await, EntryKind::Special(SpecialFile::Pipe));
    ufs.remove("moved", RemoveMode::Any).await.unwrap();
    assert_eq!(
        ufs.stat("moved").await.unwrap_err().kind(),
        ErrorKind::NotFound
    );
}

#[tokio::test]
async fn a_root_that_is_missing_or_no_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("f"), "x").unwrap();
    for (name, expected) in [
        ("none", "it does not exist; create"),
        ("f", "not a directory"),
    ] {
        let uri = dir.path().join(name);
        let error = open(
            uri.to_str().unwrap(),
            &BTreeMap::new(),
            UfsContext::detached(),
        )
        .await
        .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
        assert!(error.to_string().starts_with("cannot open file:///"));
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_link_is_followed_to_the_root_only_at_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let [link, team, old, other] = ["link", "team", "old", "other"].map(|it| dir.path().join(it));
    for (dir, file) in [(&team, "shared"), (&other, "secret")] {
        std::fs::create_dir_all(dir.join("sub")).unwrap();
        std::fs::write(dir.join("sub").join(file), "x").unwrap();
    }
    symlink(&team, &link).unwrap();
    let (linked, below) = (mount(&link).await, mount(&team.join("sub")).await);
    std::fs::rename(&team, &old).unwrap();
    symlink(&other, &team).unwrap();
    // The store opens its path again every 0.1 s.
    let end = Instant::now() + Duration::from_millis(400);
    while Instant::now() < end {
        assert_eq!(list(&*linked, "sub").await.unwrap(), ["shared"]);
        assert_eq!(list(&*below, "").await.unwrap(), ["shared"]);
    }
}

#[tokio::test]
async fn a_directory_that_takes_the_name_of_the_root_is_followed() {
    let dir = tempfile::tempdir().unwrap();
    let [root, old] = ["root", "old"].map(|name| dir.path().join(name));
    std::fs::create_dir(&root).unwrap();
    let ufs = mount(&root).await;
    std::fs::rename(&root, &old).unwrap();
    std::fs::create_dir(&root).unwrap();
    std::fs::write(root.join("new"), "x").unwrap();
    let end = Instant::now() + Duration::from_secs(20);
    while list(&*ufs, "").await.unwrap() != ["new"] {
        assert!(Instant::now() < end, "the old directory stays");
    }
    put(&*ufs, "written", &Attributes::default()).await;
    assert!(root.join("written").exists() && !old.join("written").exists());
}

#[tokio::test]
async fn a_file_that_changes_during_a_read_is_stale() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    let ufs = mount(dir.path()).await;
    for replace in [false, true] {
        std::fs::write(&path, vec![1; 3 << 20]).unwrap();
        let version = ufs.stat("f").await.unwrap().version.unwrap();
        let mut stream = ufs.read("f", &version, 0..3 << 20).await.unwrap();
        let first = stream.next().await.unwrap().unwrap();
        assert!(first.iter().all(|byte| *byte == 1));
        if replace {
            std::fs::write(dir.path().join("new"), vec![2; 3 << 20]).unwrap();
            std::fs::rename(dir.path().join("new"), &path).unwrap();
        } else {
            std::fs::write(&path, vec![2; 3 << 20]).unwrap();
        }
        let error = stream.next().await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Stale, "{error}");
        assert!(stream.next().await.is_none());
    }
}

#[tokio::test]
async fn changes_within_one_clock_tick_have_different_versions() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    let ufs = mount(dir.path()).await;
    for round in 0..20_u8 {
        std::fs::write(&path, [round; 9]).unwrap();
        let version = ufs.stat("f").await.unwrap().version.unwrap();
        std::fs::write(&path, [round + 100; 9]).unwrap();
        let error = read_to_bytes(&*ufs, "f", &version, 0..9).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Stale, "round {round}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_keeps_changing_has_metadata_but_cannot_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    std::fs::write(&path, "x").unwrap();
    let ufs = mount(dir.path()).await;
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    let writer = std::thread::spawn(move || {
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            std::fs::write(&path, "y").unwrap();
        }
        std::fs::write(&path, "z").unwrap();
    });
    let metadata = tokio::time::timeout(Duration::from_secs(5), ufs.stat("f")).await;
    let metadata = metadata.expect("it waits for the writer's end").unwrap();
    let version = metadata.version.unwrap();
    stop.send(()).unwrap();
    writer.join().unwrap();
    let error = read_to_bytes(&*ufs, "f", &version, 0..1).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Stale, "{error}");
}

#[tokio::test]
async fn a_file_that_just_changed_has_no_version_in_listings() {
    let dir = tempfile::tempdir().unwrap();
    let ufs = mount(dir.path()).await;
    std::fs::write(dir.path().join("f"), "x").unwrap();
    let seen: Vec<Vec<UfsEntry>> = ufs.list("").try_collect().await.unwrap();
    let listed = seen[0][0].metadata.version.clone();
    let stat = ufs.stat("f").await.unwrap().version;
    assert!(listed.is_none() || listed == stat);
    tokio::time::sleep(Duration::from_millis(60)).await;
    let seen: Vec<Vec<UfsEntry>> = ufs.list("").try_collect().await.unwrap();
    assert_eq!(seen[0][0].metadata.version, stat);
}

#[tokio::test]
async fn a_gateway_leaves_no_trace_of_an_object_until_it_is_complete() {
    let dir = tempfile::tempdir().unwrap();
    let (ufs, plain) = (open_as_gateway(dir.path()).await, Attributes::default());
    let upload = ufs.upload("a/b/f", &plain, false).await.unwrap();
    upload.part(0, 0, Bytes::from("old")).await.unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    upload.complete(3, &Condition::Absent).await.unwrap();
    let refused = ufs
        .put("a/b/f", Bytes::from("new"), &plain, &Condition::Absent)
        .await;
    assert_eq!(refused.unwrap_err().refusal(), Some(Refusal::Exists));

    // A writer on another host is in the moment of a replacement, or has crashed in it.
    let interim = ["0000000000000000", "0123456789abcdef"].map(|id| {
        dir.path()
            .join(format!("a/b/.millpond-unfinished-{id}-replacement"))
    });
    for file in &interim {
        std::fs::write(file, "x").unwrap();
    }
    ufs.put("a/b/f", Bytes::from("new"), &plain, &Condition::Any)
        .await
        .unwrap();
    assert_eq!(std::fs::read(dir.path().join("a/b/f")).unwrap(), b"new");
    ufs.remove_dir("a/b").await.unwrap_err();
    assert!(
        interim
            .iter()
            .all(|file| std::fs::read(file).unwrap() == b"x")
    );
    ufs.remove("a/b/f", RemoveMode::Any).await.unwrap();
    ufs.remove_dir("a/b").await.unwrap();
}

#[tokio::test]
async fn a_gateway_removes_what_a_killed_one_has_noted_but_nothing_that_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let mut headers = ObjectHeaders::default();
    // More than any file system keeps in an extended attribute.
    headers.user.insert("long".to_owned(), "x".repeat(70_000));
    let long = Attributes {
        headers: Some(Box::new(headers.clone())),
        ..Attributes::default()
    };
    put(&*open_as_gateway(dir.path()).await, "kept", &long).await;
    let at = |name: &str| dir.path().join(".millpond-headers").join(name);
    let names = || {
        let entries = std::fs::read_dir(at("")).unwrap();
        let mut names =
            Vec::from_iter(entries.map(|it| it.unwrap().file_name().into_string().unwrap()));
        names.sort();
        names
    };
    let [used] = &names()[..] else {
        panic!("{:?}", names())
    };
    let temporary = dir.path().join(".millpond-unfinished-0123456789abcdef-new");
    for file in [at("0-a"), at("0-b"), at("0-c"), temporary.clone()] {
        std::fs::write(file, "x").unwrap();
    }
    for (subject, path) in [
        (&**used, "kept"),
        ("0-a", "kept"),
        ("0-b", "gone"),
        ("0-c", "running"),
        ("0123456789abcdef", "new"),
    ] {
        std::fs::write(at(&format!("note.{subject}")), format!("{path}\0")).unwrap();
    }
    for (subject, days) in [("0-d", 0), ("0-e", 2)] {
        let note = at(&format!("note.{subject}"));
        std::fs::write(at(subject), "x").unwrap();
        std::fs::write(&note, "coming\0another-host").unwrap();
        let written = SystemTime::now() - Duration::from_hours(24 * days);
        std::fs::File::open(note)
            .unwrap()
            .set_modified(written)
            .unwrap();
    }
    let running = std::fs::File::open(at("note.0-c")).unwrap();
    rustix::fs::flock(&running, rustix::fs::FlockOperation::LockExclusive).unwrap();
    let ufs = open_as_gateway(dir.path()).await;
    put(&*ufs, "other", &Attributes::default()).await;
    assert_eq!(names(), ["0-c", "0-d", used, "note.0-c", "note.0-d"]);
    assert!(!temporary.exists());
    let info = ufs.object_call("kept", &ObjectCall::Describe(None)).await;
    assert_eq!(
        ObjectInfo::try_from(info.unwrap()).unwrap().headers,
        headers
    );
}

async fn mount(root: &Path) -> Arc<dyn Ufs> {
    support::mount(root.to_str().unwrap(), &[]).await
}

async fn list(ufs: &dyn Ufs, dir: &str) -> Result<Vec<String>, ErrorKind> {
    let pages: Result<Vec<Vec<UfsEntry>>, _> = ufs.list(dir).try_collect().await;
    let pages = pages.map_err(|error| error.kind())?;
    Ok(pages
        .into_iter()
        .flatten()
        .map(|entry| entry.name)
        .collect())
}

#[tokio::test]
async fn a_written_file_has_the_given_attributes_or_those_of_the_old_file() {
    let dir = tempfile::tempdir().unwrap();
    let ufs = mount(dir.path()).await;
    let then = SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 5);
    let asked = Attributes {
        mode: Some(0o640),
        mtime: Some(then),
        ..Attributes::default()
    };
    let made = put(&*ufs, "f", &asked).await;
    let inode = std::fs::metadata(dir.path().join("f")).unwrap();
    assert_eq!(inode.permissions().mode() & 0o7777, 0o640);
    assert_eq!(inode.modified().unwrap(), then);
    assert_eq!((made.mode, made.mtime), (Some(0o640), Some(then)));

    let change = AttributeChange {
        mode: Some(0o751),
        xattrs: BTreeMap::from([("user.note".into(), Some("kept".into()))]),
        ..AttributeChange::default()
    };
    // Not every file system has extended attributes.
    let has_xattrs = match ufs.set_attributes("f", None, &change).await {
        Ok(metadata) => {
            assert_eq!(metadata.mode, Some(0o751));
            true
        }
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
            false
        }
    };
    let change = AttributeChange {
        mode: Some(0o751),
        ..AttributeChange::default()
    };
    ufs.set_attributes("f", None, &change).await.unwrap();
    let replaced = put(&*ufs, "f", &Attributes::default()).await;
    assert_eq!(replaced.mode, Some(0o751));
    assert_ne!(replaced.mtime, Some(then));
    let attributes = ufs.attributes("f", None).await.unwrap();
    assert_eq!(attributes.mode, Some(0o751));
    if has_xattrs {
        assert_eq!(attributes.xattrs["user.note"], "kept");
        let change = AttributeChange {
            xattrs: BTreeMap::from([("user.note".into(), None)]),
            ..AttributeChange::default()
        };
        ufs.set_attributes("f", None, &change).await.unwrap();
        assert!(ufs.attributes("f", None).await.unwrap().xattrs.is_empty());
    }
    ufs.create_dir("d", &asked).await.unwrap();
    let inode = std::fs::metadata(dir.path().join("d")).unwrap();
    assert_eq!(inode.permissions().mode() & 0o777, 0o640);
    assert_eq!(ufs.stat("d").await.unwrap().mtime, Some(then));
}

/// The version of a file is known right after a write, and any later change gives it another one.
#[tokio::test]
async fn the_version_of_a_file_can_be_trusted_right_after_a_write() {
    let dir = tempfile::tempdir().unwrap();
    let ufs = mount(dir.path()).await;
    for round in 0..20_u8 {
        let made = put(&*ufs, "f", &Attributes::default()).await;
        let version = made.version.clone().unwrap();
        let seen = ufs.stat("f").await.unwrap().version;
        assert_eq!(seen.as_ref(), Some(&version), "round {round}");
        let listed: Vec<Vec<UfsEntry>> = ufs.list("").try_collect().await.unwrap();
        assert_eq!(listed[0][0].metadata.version, seen);
        read_to_bytes(&*ufs, "f", &version, 0..4).await.unwrap();
        std::fs::write(dir.path().join("f"), [round; 4]).unwrap();
        let stale = read_to_bytes(&*ufs, "f", &version, 0..4).await;
        assert_eq!(stale.unwrap_err().kind(), ErrorKind::Stale, "round {round}");
    }
}

#[tokio::test]
async fn a_write_replaces_one_of_several_hard_links() {
    let dir = tempfile::tempdir().unwrap();
    let ufs = mount(dir.path()).await;
    put(&*ufs, "f", &Attributes::default()).await;
    ufs.hard_link("f", "g").await.unwrap();
    assert_eq!(ufs.stat("g").await.unwrap().nlink, Some(2));
    let exists = ufs.hard_link("f", "g").await.unwrap_err();
    assert_eq!(exists.refusal(), Some(Refusal::Exists));
    std::fs::create_dir(dir.path().join("d")).unwrap();
    let refused = ufs.hard_link("d", "e").await.unwrap_err();
    assert_eq!(refused.refusal(), Some(Refusal::NotPermitted));
    std::fs::write(dir.path().join("f"), "old").unwrap();
    put(&*ufs, "f", &Attributes::default()).await;
    let of = |name| std::fs::read(dir.path().join(name)).unwrap();
    assert_eq!((of("f"), of("g")), (b"data".to_vec(), b"old".to_vec()));
}

#[tokio::test]
async fn directories_and_links_are_moved_in_one_step() {
    let dir = tempfile::tempdir().unwrap();
    let ufs = mount(dir.path()).await;
    let none = Attributes::default();
    for made in ["a", "a/b", "empty", "full", "full/x"] {
        ufs.create_dir(made, &none).await.unwrap();
    }
    put(&*ufs, "a/b/f", &none).await;
    put(&*ufs, "file", &none).await;
    ufs.symlink("link", "/anywhere/at all", &none)
        .await
        .unwrap();
    let target = ufs.read_link("link").await.unwrap();
    assert_eq!(target, "/anywhere/at all");
    let exists = ufs.symlink("link", "x", &none).await.unwrap_err();
    assert_eq!(exists.refusal(), Some(Refusal::Exists));
    for (from, to, refusal) in [
        ("a", "full", Refusal::NotEmpty),
        ("a", "file", Refusal::NotADirectory),
        ("file", "empty", Refusal::IsADirectory),
        ("file", "file/below", Refusal::NotADirectory),
    ] {
        let error = ufs.rename(from, to, RenameMode::Replace).await.unwrap_err();
        assert_eq!(error.refusal(), Some(refusal), "{from} to {to}: {error}");
    }
    let below = ufs.rename("a", "a/b/c", RenameMode::Replace).await;
    assert_eq!(below.unwrap_err().kind(), ErrorKind::Invalid);
    ufs.rename("a", "empty", RenameMode::Replace).await.unwrap();
    assert_eq!(list(&*ufs, "empty/b").await.unwrap(), ["f"]);
    match ufs.rename("link", "file", RenameMode::Exchange).await {
        Ok(()) => {
            assert_eq!(ufs.stat("link").await.unwrap().kind, EntryKind::File);
            assert_eq!(ufs.stat("file").await.unwrap().kind, EntryKind::Symlink);
        }
        // Not every file system supports this.
        Err(error) => assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}"),
    }
}

#[tokio::test]
async fn writes_do_not_follow_links_out_of_the_root() {
    let outside = tempfile::tempdir().unwrap();
    let dir = tempfile::tempdir().unwrap();
    symlink(outside.path(), dir.path().join("out")).unwrap();
    std::fs::write(outside.path().join("secret"), "secret").unwrap();
    symlink(outside.path().join("secret"), dir.path().join("link")).unwrap();
    let ufs = mount(dir.path()).await;
    let none = Attributes::default();
    let put_out = ufs.put("out/f", "x".into(), &none, &Condition::Any).await;
    assert_eq!(put_out.unwrap_err().kind(), ErrorKind::Denied);
    for error in [
        ufs.create_dir("out/d", &none).await.unwrap_err(),
        ufs.remove("out/secret", RemoveMode::Any).await.unwrap_err(),
        ufs.rename("out/secret", "mine", RenameMode::Replace)
            .await
            .unwrap_err(),
        ufs.copy("out/secret", None, "mine", &Condition::Any)
            .await
            .unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    }
    // The link itself is replaced.
    put(&*ufs, "link", &none).await;
    assert_eq!(ufs.stat("link").await.unwrap().kind, EntryKind::File);
    let secret = std::fs::read(outside.path().join("secret")).unwrap();
    assert_eq!(secret, b"secret");
    let left: Vec<_> = std::fs::read_dir(outside.path()).unwrap().collect();
    assert_eq!(left.len(), 1);
}

async fn put(ufs: &dyn Ufs, path: &str, attributes: &Attributes) -> Metadata {
    let data = Bytes::from_static(b"data");
    ufs.put(path, data, attributes, &Condition::Any)
        .await
        .unwrap()
}
