//! The stored example of each format, which all later releases must open. Never write one again.

use std::process::Command;

use millpond_proto::SpecialFile;
use millpond_ufs::{Attributes, Condition, EntryKind, UfsContext, read_to_bytes};
use millpond_volume::{CheckOptions, StoreOptions, Volume};

use super::support::open;

#[tokio::test]
async fn a_volume_of_format_1_is_read_changed_and_collected() {
    use_example(false).await;
}

#[tokio::test]
async fn a_backup_of_format_1_is_restored() {
    use_example(true).await;
}

async fn use_example(from_backup: bool) {
    let (dir, none) = (tempfile::tempdir().unwrap(), StoreOptions::new());
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/format-1/.");
    assert!(
        Command::new("cp")
            .args(["-r", example])
            .arg(dir.path())
            .status()
            .unwrap()
            .success()
    );
    let uri = format!("volume+file://{}", dir.path().display());
    if from_backup {
        millpond_volume::restore(&uri, &none, Default::default(), UfsContext::detached())
            .await
            .unwrap();
    } else {
        let dump = std::fs::read_to_string(dir.path().join("volume.sql")).unwrap();
        let database = rusqlite::Connection::open(dir.path().join("volume.db")).unwrap();
        database.execute_batch(&dump).unwrap();
    }

    let volume = Volume::open(&uri, &none, UfsContext::detached())
        .await
        .unwrap();
    assert_eq!(volume.collect_garbage().await.unwrap().blocks, 1);
    let options = || CheckOptions {
        read_data: true,
        repair: false,
    };
    // Once a store is open, its upkeep may move the example's inline slice into a second block.
    assert_eq!(volume.check(options()).await.unwrap().blocks, 1);
    let ufs = open(&uri, &none).await.unwrap();
    let file = ufs.stat("dir/patched").await.unwrap();
    assert_eq!((file.mode, file.nlink), (Some(0o640), Some(2)));
    assert_eq!(ufs.stat("link").await.unwrap(), file);
    let bytes = read_to_bytes(&*ufs, "link", file.version.as_ref().unwrap(), 0..file.size).await;
    assert_eq!(bytes.unwrap(), "one TWO three\0\0\0");
    assert_eq!(
        ufs.attributes("link", None).await.unwrap().xattrs["user.note"],
        "kept"
    );
    assert_eq!(ufs.read_link("symlink").await.unwrap(), "dir/patched");
    assert_eq!(
        ufs.stat("pipe").await.unwrap().kind,
        EntryKind::Special(SpecialFile::Pipe)
    );

    ufs.put(
        "new",
        "x".into(),
        &Attributes::default(),
        &Condition::Absent,
    )
    .await
    .unwrap();
    let report = volume.check(options()).await.unwrap();
    assert_eq!((report.inodes, report.problems), (6, Vec::new()));
}
