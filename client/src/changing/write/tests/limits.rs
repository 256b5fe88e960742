//! Sizes, attributes and disk space beyond the limits of a store or of this machine.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use millpond_s3_fixture::S3Fixture;
use millpond_ufs::AttributeChange;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;

use super::*;

const TIB: u64 = 1 << 40;

/// Starts a client of the local directory `dir`.
async fn local_client(dir: &Path) -> FileSystem {
    standalone(&format!("file://{}", dir.display()), small()).await
}

#[tokio::test]
async fn sizes_that_no_store_accepts_are_refused_at_once() {
    let (_store, uri) = fresh_store();
    let dir = tempfile::tempdir().unwrap();
    for fs in [
        standalone(&uri, small()).await,
        local_client(dir.path()).await,
    ] {
        let writer = create(&fs, "/f").await;
        writer.write(0, Bytes::from_static(b"all")).await.unwrap();
        let most = i64::MAX as u64;
        for end in [most, most - 1, u64::MAX, 2 << 60] {
            for refused in [
                writer.truncate(end).await,
                writer.extend(end).await,
                writer.allocate(0..end, true).await,
                writer.allocate(end - 1..end, false).await,
                writer.write(end - 1, Bytes::from_static(b"xx")).await,
            ] {
                assert_eq!(refused.unwrap_err().refusal(), Some(Refusal::TooLarge));
            }
        }
        assert_eq!(writer.size(), 3);
        writer.close().await.unwrap();
        fs.shutdown().await;
    }
}

#[tokio::test]
async fn the_holes_in_a_store_without_holes_are_limited() {
    let (store, uri) = fresh_store();
    let fs = standalone(&uri, small()).await;
    let writer = create(&fs, "/f").await;
    for refused in [
        writer.truncate(TIB).await,
        writer.write(TIB, Bytes::from_static(b"x")).await,
        writer.allocate(0..TIB, true).await,
    ] {
        assert_eq!(refused.unwrap_err().refusal(), Some(Refusal::TooLarge));
    }
    writer.truncate(0).await.unwrap();
    writer.truncate(20 * MIB).await.unwrap();
    writer.close().await.unwrap();
    assert_eq!(store.get("f").unwrap().len() as u64, 20 * MIB);
    fs.shutdown().await;
}

#[tokio::test]
async fn holes_of_a_local_file_take_no_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let fs = local_client(dir.path()).await;
    let path = dir.path().join("f");
    let writer = create(&fs, "/f").await;
    // The beginning is uploaded while the file is written.
    let start = pattern(1, 20 * MIB);
    for (piece, data) in (0..).zip(start.chunks(MIB as usize)) {
        let data = Bytes::copy_from_slice(data);
        writer.write(piece * MIB, data).await.unwrap();
    }
    writer.write(TIB, Bytes::from_static(b"end")).await.unwrap();
    writer.truncate(2 * TIB).await.unwrap();
    writer.close().await.unwrap();
    // A change of a version that has holes.
    let writer = fs.open_for_writing("/f", false).await.unwrap();
    writer.append(Bytes::from_static(b"line")).await.unwrap();
    writer.close().await.unwrap();
    fs.shutdown().await;

    let stored = std::fs::metadata(&path).unwrap();
    assert_eq!(stored.len(), 2 * TIB + 4);
    assert!(
        stored.blocks() * 512 < 32 * MIB,
        "{} blocks",
        stored.blocks()
    );
    let file = std::fs::File::open(&path).unwrap();
    let read = |at, len: u64| {
        let mut bytes = vec![1; len as usize];
        std::os::unix::fs::FileExt::read_exact_at(&file, &mut bytes, at).unwrap();
        bytes
    };
    assert!(read(0, 20 * MIB) == start);
    assert_eq!(read(20 * MIB, 10), [0; 10]);
    assert_eq!(read(TIB - 1, 5), b"\0end\0");
    assert_eq!(read(2 * TIB - 1, 5), b"\0line");
}

#[tokio::test]
async fn more_space_than_the_store_has_is_not_allocated() {
    let dir = tempfile::tempdir().unwrap();
    let fs = local_client(dir.path()).await;
    let free = fs.space("/").await.unwrap().unwrap().free;
    let writer = create(&fs, "/f").await;
    for extends in [true, false] {
        let refused = writer.allocate(0..free + (1 << 30), extends).await;
        assert_eq!(refused.unwrap_err().refusal(), Some(Refusal::NoSpace));
    }
    writer.allocate(0..MIB, true).await.unwrap();
    assert_eq!(writer.size(), MIB);
    writer.close().await.unwrap();
    fs.shutdown().await;
}

/// Adds attributes to a file that is being written until one is refused. Checks that the accepted ones are stored.
async fn check_attribute_limit(fs: &FileSystem) {
    let writer = create(fs, "/f").await;
    writer.write(0, Bytes::from_static(b"data")).await.unwrap();
    let mut kept = 0;
    let refused = loop {
        let mut change = AttributeChange::default();
        let value = Bytes::from(vec![b'v'; 1000]);
        change.xattrs.insert(format!("user.a{kept}"), Some(value));
        match fs.set_attributes("/f", &change).await {
            Ok(_) if kept == 200 => break None,
            Ok(_) => kept += 1,
            Err(error) => break error.refusal(),
        }
    };
    let no_room = [None, Some(Refusal::NoSpace), Some(Refusal::TooLarge)];
    assert!(no_room.contains(&refused) && kept > 0, "{refused:?}");
    writer.close().await.unwrap();
    let stored = fs.attributes("/f").await.unwrap();
    assert!(stored.xattrs.len() >= kept);
    assert_eq!(fs.stat("/f").await.unwrap().size, 4);
    fs.shutdown().await;
}

#[tokio::test]
async fn attributes_that_the_store_cannot_keep_are_refused_and_the_file_is_stored() {
    let dir = tempfile::tempdir().unwrap();
    check_attribute_limit(&local_client(dir.path()).await).await;

    let s3 = S3Fixture::start().await;
    s3.create_bucket("lake");
    let mut options = s3.options();
    options.insert("posix_attributes".into(), "full".into());
    let registry = Mutex::new(Registry::default());
    let fs = FileSystem::standalone("s3://lake", options, small(), &registry);
    check_attribute_limit(&fs.await.unwrap()).await;
    s3.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_files_are_written_without_a_staging_directory() {
    let (store, uri) = fresh_store();
    let config = ClientConfig {
        staging_dir: Some("/proc/there/is/no/such/directory".into()),
        ..small()
    };
    let fs = standalone(&uri, config).await;
    let bytes = pattern(1, 100 * MIB + 5);
    let writer = create(&fs, "/long").await;
    for (piece, data) in (0..).zip(bytes.chunks(MIB as usize)) {
        let data = Bytes::copy_from_slice(data);
        writer.write(piece * MIB, data).await.unwrap();
    }
    writer.close().await.unwrap();
    assert!(store.get("long").unwrap() == bytes);
    let short = create(&fs, "/short").await;
    short
        .write(3 * MIB, Bytes::from_static(b"x"))
        .await
        .unwrap();
    short.close().await.unwrap();
    assert_eq!(store.get("short").unwrap().len() as u64, 3 * MIB + 1);
    fs.shutdown().await;
}
