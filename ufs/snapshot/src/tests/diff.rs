//! The differences between two versions are those of their files.

use proptest::prelude::*;

use super::*;
use crate::Difference;
use crate::format::{Root, SnapshotWriter};
use crate::row::{Row, key_of};

/// The size and the ETag of each file.
type Files = BTreeMap<String, (u64, u8)>;

fn store(lake: &Lake, name: &str, files: &Files) -> Vec<u8> {
    let row = |(path, (size, etag)): (&String, &(u64, u8))| Row {
        path: path.clone(),
        size: *size,
        etag: etag.to_string(),
        // Some files differ only in their time.
        mtime: (name == "v2" && path.ends_with('7')).then(std::time::SystemTime::now),
    };
    let mut rows: Vec<_> = files.iter().map(row).collect();
    rows.push(Row::directory(format!("only-in-{name}/")));
    rows.sort_by(|a, b| a.key().cmp(&b.key()));
    let mut writer = SnapshotWriter::new(Vec::new(), Root::default()).unwrap();
    rows.iter().for_each(|row| writer.push(row).unwrap());
    let bytes = writer.finish().unwrap().0;
    lake.s3.put(BUCKET, &object_of(name), bytes.clone());
    bytes
}

fn object_of(name: &str) -> String {
    format!("train/.millpond-snapshots-{name}.csv.zst")
}

async fn diff(lake: &Lake, new: Option<&str>) -> Result<Vec<(String, Difference)>, SnapshotError> {
    let mut found = Vec::new();
    let report = |path: &str, difference| {
        found.push((path.to_owned(), difference));
        Ok::<_, SnapshotError>(())
    };
    let data_set = lake.data_set().await;
    Box::pin(data_set.diff("v1", new, &Progress::default(), report)).await?;
    Ok(found)
}

fn path_of(n: u32) -> String {
    let dir = ["", "a/", "a.b/", "a/é, \"c\"/"][n as usize % 4];
    format!("{dir}{n}")
}

async fn check_against_maps(count: u32, edits: Vec<(u32, Option<(u64, u8)>)>) {
    let old: Files = (0..count).map(|n| (path_of(n), (1, 1))).collect();
    let mut new = old.clone();
    for (n, file) in edits {
        match file {
            Some(file) => new.insert(path_of(n), file),
            None => new.remove(&path_of(n)),
        };
    }
    let mut paths = Vec::from_iter(old.keys().chain(new.keys()));
    paths.sort_by_key(|path| key_of(path));
    paths.dedup();
    let difference = |path: &String| {
        let difference = match (old.get(path), new.get(path)) {
            (before, after) if before == after => return None,
            (Some(&(from, _)), Some(&(to, _))) => Difference::Changed { from, to },
            (Some(file), None) => Difference::Removed(file.0),
            (None, file) => Difference::Added(file?.0),
        };
        Some((path.clone(), difference))
    };
    let expected: Vec<_> = paths.into_iter().filter_map(difference).collect();
    let lake = Lake::start().await;
    store(&lake, "v1", &old);
    store(&lake, "v2", &new);
    assert_eq!(diff(&lake, Some("v2")).await.unwrap(), expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn two_snapshots_differ_as_their_files_do(
        count in 0..1500_u32,
        edits in prop::collection::vec((0..1600_u32, prop::option::of((1..3_u64, 1..3_u8))), 0..600),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(Box::pin(check_against_maps(count, edits)));
    }
}

#[tokio::test]
async fn a_damaged_snapshot_is_not_taken_for_a_shorter_one() {
    let lake = Lake::start().await;
    let files: Files = (0..6000).map(|n| (path_of(n), (1, 1))).collect();
    store(&lake, "v1", &files);
    let mut bytes = store(&lake, "v2", &files);
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    lake.s3.put(BUCKET, &object_of("v2"), bytes);
    let error = diff(&lake, Some("v2")).await.unwrap_err();
    assert!(error.to_string().contains("damaged"), "{error}");
}

#[tokio::test]
async fn one_snapshot_is_compared_with_the_bucket() {
    let lake = Lake::start().await;
    for path in ["d", "d/changed", "d/removed", "same", "../hidden"] {
        lake.put(path, "one");
    }
    lake.create("v1", RowSource::Listing).await.unwrap();
    lake.put("same", "one");
    assert_eq!(diff(&lake, None).await.unwrap(), []);
    lake.put("added", "");
    lake.put("d/changed", "three");
    lake.delete("d/removed");
    let expected = [
        ("added".into(), Difference::Added(0)),
        ("d/changed".into(), Difference::Changed { from: 3, to: 5 }),
        ("d/removed".into(), Difference::Removed(3)),
    ];
    assert_eq!(diff(&lake, None).await.unwrap(), expected);
}
