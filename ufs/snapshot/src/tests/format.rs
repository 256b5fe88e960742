//! The stored object: its example, its damage, and the cost of reading a large one.

use millpond_proto::ErrorKind;
use proptest::prelude::*;

use super::*;
use crate::format::{Root, SnapshotWriter, check_untrusted};
use crate::row::Row;

const OBJECT: &str = "train/.millpond-snapshots-v1.csv.zst";

/// A snapshot of format 1. Every later release has to open it.
const EXAMPLE: &[u8] = include_bytes!("format-1.csv.zst");
const EXAMPLE_ID: &str = "d672438e9710f9a4fc9328ba3d6ed81a";
const EXAMPLE_TEXT: &str = r#"path,size,etag,mtime
cats/,0,,
empty/,0,,
labels.txt,4,0832c1202da8d382318e329a7c133ea0,2027-01-05T19:14:16.700Z
"cats/1, ""é"".jpg",4,4a4be40c96ac6314e91d93f38043a634,2027-01-05T19:14:16.695Z
"#;

#[tokio::test]
async fn the_example_of_format_1_opens_and_is_a_csv_file() {
    let lake = Lake::start().await;
    lake.s3.put(BUCKET, OBJECT, EXAMPLE);
    lake.put("cats/1, \"é\".jpg", "meow");
    let snapshot = lake.open(&format!("v1.{EXAMPLE_ID}")).await;
    let tree = walk(&*snapshot).await.unwrap();
    let paths: Vec<_> = tree.keys().collect();
    assert_eq!(paths, ["cats", "cats/1, \"é\".jpg", "empty", "labels.txt"]);
    assert_eq!(read(&*snapshot, paths[1]).await.unwrap(), "meow");
    assert_eq!(zstd::decode_all(EXAMPLE).unwrap(), EXAMPLE_TEXT.as_bytes());

    lake.put("labels.txt", "cats");
    lake.create_from_csv("copy", EXAMPLE).await.unwrap();
    assert_eq!(walk(&*lake.open("copy").await).await.unwrap(), tree);
}

#[tokio::test]
async fn damage_is_an_error_and_never_another_tree() {
    let lake = Lake::start().await;
    lake.s3.put(BUCKET, OBJECT, EXAMPLE);
    let snapshot = lake.open("v1").await;
    let tree = walk(&*snapshot).await.unwrap();
    let flipped = (0..EXAMPLE.len()).step_by(3).map(|at| {
        let mut bytes = EXAMPLE.to_vec();
        bytes[at] ^= 4;
        bytes
    });
    let cut = (0..EXAMPLE.len())
        .step_by(40)
        .map(|len| EXAMPLE[..len].to_vec());
    let mut errors = 0;
    for bytes in flipped.chain(cut) {
        lake.s3.put(BUCKET, OBJECT, bytes);
        match walk(&*lake.open("v1").await).await {
            // The header and those of skippable frames are only for other programs.
            Ok(found) => assert_eq!(found, tree),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
                errors += 1;
            }
        }
    }
    assert!(errors > EXAMPLE.len() / 4, "{errors}");
}

#[tokio::test]
async fn a_large_snapshot_is_read_in_part() {
    const FILES: u64 = 140_000;
    let lake = Lake::start().await;
    let path_of = |n: u64| format!("d{:03}/{n:06}", n / 1000);
    let mut writer = SnapshotWriter::new(Vec::new(), Root::default()).unwrap();
    for dir in 0..FILES / 1000 {
        writer.push(&Row::directory(format!("d{dir:03}/"))).unwrap();
    }
    for size in 0..FILES {
        let etag = blake3::hash(&size.to_le_bytes()).to_hex()[..32].to_owned();
        let row = Row::directory(path_of(size));
        writer.push(&Row { size, etag, ..row }).unwrap();
    }
    let (bytes, root, _) = writer.finish().unwrap();
    assert_eq!(root.pages.len(), 3);
    let len = bytes.len() as u64;
    lake.s3.put(BUCKET, OBJECT, bytes);

    let snapshot = lake.open("v1").await;
    assert_eq!(snapshot.stat(&path_of(70_000)).await.unwrap().size, 70_000);
    let first = lake.s3.counters();
    assert!(
        first.requests <= 5 && first.get_bytes < 100_000,
        "{first:?}"
    );
    // Among these are the first and last rows of frames and pages.
    for n in (65_000..66_000).chain([0, FILES - 1]) {
        assert_eq!(snapshot.stat(&path_of(n)).await.unwrap().size, n);
    }

    let snapshot = lake.open("v1").await;
    lake.s3.reset_counters();
    let tree = walk(&*snapshot).await.unwrap();
    assert!(tree.values().flatten().copied().eq(0..FILES));
    let all = lake.s3.counters();
    assert!(all.gets <= 5 + (len >> 20) && all.lists == 0, "{all:?}");
}

proptest! {
    #[test]
    fn no_bytes_make_a_decoder_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..100),
        text in "[a,\"/\n0é]{0,30}",
    ) {
        check_untrusted(&bytes);
        check_untrusted(text.as_bytes());
        check_untrusted(&[&bytes, &EXAMPLE[EXAMPLE.len() - bytes.len()..]].concat());
    }
}
