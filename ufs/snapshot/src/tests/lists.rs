//! Snapshots from CSV files and inventories.

use std::io::Write as _;

use md5::{Digest as _, Md5};
use millpond_proto::ErrorKind;

use super::*;

/// The ETags of the files `a.txt` and `d/b, c.txt`, which have one and two bytes.
const A: &str = "0cc175b9c0f1b6a831c399e269772661";
const B: &str = "21ad0bd836b90d08f4cf640b4c298e7c";

async fn lake_with_files() -> Lake {
    let lake = Lake::start().await;
    assert_eq!(
        [lake.put("a.txt", "a"), lake.put("d/b, c.txt", "bb")],
        [A, B]
    );
    lake.put("unlisted", "");
    lake
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn a_list_works_as_people_save_it() {
    let lake = lake_with_files().await;
    let plain = format!("path,size,etag\na.txt,1,{A}\n\"d/b, c.txt\",2,{B}\n");
    let texts = [
        format!("\u{feff}{}", plain.replace('\n', "\r\n")),
        plain.replace('\n', "\r"),
        format!("\u{feff}sep=,\r\n,,\r\n{}", plain.replace('\n', "\r\n")),
        format!(" ETag ;Path;SIZE\n\n{B};d/b, c.txt;2\n;;\n{A};a.txt; 1.0 "),
        format!(
            "label\tkey\tsize\tetag\nx\t./a.txt\t\t\ny\t{URI}/d/b, c.txt\t2\t\"\"\"{B}\"\"\"\t\n"
        ),
        format!("\"d/b, c.txt\",\"\"\"{B}\"\"\",2\na.txt,{A},1\n"),
        "path\na.txt\n\n\"d/b, c.txt\"".to_owned(),
        "# chosen\n./a.txt\nd/b, c.txt".to_owned(),
        "a.txt,,\nd/b, c.txt; ;".to_owned(),
        "path;size\na.txt ;1\n.\\d\\b, c.txt;2".to_owned(),
        format!("path;size;etag\na.txt;1;{A}\nd\\b, c.txt;2;{B}"),
        "path;note\na.txt;\"one \"\"line\"\"\"\nd/b, c.txt;\"Hi\" at 12\"".to_owned(),
    ];
    let units = std::iter::once(0xfeff).chain(plain.encode_utf16());
    let encoded = [gzip(&plain), units.flat_map(u16::to_le_bytes).collect()];
    let expected = [("a.txt", Some(1)), ("d", None), ("d/b, c.txt", Some(2))];
    let expected = BTreeMap::from(expected.map(|(path, size)| (path.to_owned(), size)));
    for (n, bytes) in texts
        .map(String::into_bytes)
        .iter()
        .chain(&encoded)
        .enumerate()
    {
        lake.create_from_csv(&n.to_string(), bytes).await.unwrap();
        let snapshot = lake.open(&n.to_string()).await;
        assert_eq!(walk(&*snapshot).await.unwrap(), expected, "list {n}");
        assert_eq!(read(&*snapshot, "d/b, c.txt").await.unwrap(), "bb");
    }
}

#[tokio::test]
async fn a_backslash_is_part_of_a_name_that_exists() {
    let lake = lake_with_files().await;
    lake.put("d\\b, c.txt", "exact");
    lake.create_from_csv("v1", "d\\b, c.txt").await.unwrap();
    let expected = BTreeMap::from([("d\\b, c.txt".to_owned(), Some(5))]);
    assert_eq!(walk(&*lake.open("v1").await).await.unwrap(), expected);
}

#[tokio::test]
async fn an_endless_manifest_is_refused() {
    let source = RowSource::Inventory("/dev/zero".into());
    let error = Lake::start().await.create("v1", source).await.unwrap_err();
    assert!(error.to_string().contains("more than 64 MiB"), "{error}");
}

#[tokio::test]
async fn a_wrong_list_is_refused_with_its_cause() {
    let lake = lake_with_files().await;
    let rows = |rows: &str| format!("path,size,etag\n{rows}\n");
    for (text, cause) in [
        (String::new(), "it names no file"),
        (rows(""), "it names no file"),
        ("name,size\na.txt,1".into(), "has the column `path`"),
        ("path,size\na.txt,2".into(), "and not the size 2"),
        (format!("{}a", "d/".repeat(2000)), "or 512 levels"),
        ("path,path\na.txt,b".into(), "several columns"),
        (
            "path\tnote\na.txt\t\"Keep\nunlisted\tb\n".into(),
            "line 2: a row must be one line",
        ),
        (
            "path,note\r\na.txt,\"Keep\r\nunlisted,\"b\" c".into(),
            "line 2: a row must be one line",
        ),
        (
            "\"path\"\n\"unlisted\"\n\"a.txt".into(),
            "line 3: a row must be one line",
        ),
        ("sep=;\r\npath\r\nnone".into(), "line 3: \"none\""),
        (
            "path,mtime\na.txt,2026-01-31T12:00:00.123+02:00".into(),
            "is not like",
        ),
        (
            "a.txt\npath\nunlisted".into(),
            "line 2: \"path\" does not exist",
        ),
        (
            rows("a.txt\n\nunlisted\n./a.txt"),
            "twice, in lines 2 and 5",
        ),
        (rows("../other"), "line 2: \"../other\" leaves the prefix"),
        (rows("s3://lake/test/a.txt"), "leaves the prefix"),
        (rows("d//b"), "is empty"),
        (
            rows("a.txt\n\nnone").replace('\n', "\r\n"),
            "line 4: \"none\"",
        ),
        (rows("a.txt\nnone").replace('\n', "\r"), "line 3: \"none\""),
        (rows(&format!("d/b, c.txt,2,{B}")), "in quotes"),
        (rows("a.txt\na.txt/"), "both a file and a directory"),
        (rows("\n\nnone"), "line 4: \"none\" does not exist"),
        (rows(&format!("a.txt,\"1,000\",{A}")), "write only digits"),
        (
            rows(&format!("a.txt,7,{A}")),
            "has 1 bytes, and not the size 7",
        ),
        (rows(&format!("a.txt,1,{B}")), "has the ETag"),
        (rows(&format!("\"a.txt{}", "\n".repeat(2 << 20))), "quote"),
    ] {
        let error = lake.create_from_csv("v1", &text).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{cause}: {error}");
    }
    assert!(lake.data_set().await.list().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_size_that_no_sample_has_checked_fails_the_read() {
    let lake = Lake::start().await;
    lake.keep_versions();
    let mut writer = crate::format::SnapshotWriter::new(Vec::new(), Default::default()).unwrap();
    for (path, size) in [("longer", 9), ("old", 2), ("right", 4), ("shorter", 2)] {
        let etag = lake.put(path, "four");
        let row = crate::row::Row::directory(path.into());
        writer.push(&crate::row::Row { size, etag, ..row }).unwrap();
    }
    let object = "train/.millpond-snapshots-v1.csv.zst";
    lake.s3.put(BUCKET, object, writer.finish().unwrap().0);
    lake.put("old", "another");
    let snapshot = lake.open("v1").await;
    assert_eq!(read(&*snapshot, "right").await.unwrap(), "four");
    assert_eq!(
        lake.s3.counters().heads,
        1,
        "the read itself shows the size"
    );
    for path in ["longer", "old", "shorter"] {
        let error = read(&*snapshot, path).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corrupt);
        assert!(error.to_string().contains("has 4 bytes"), "{error}");
    }
}

#[tokio::test]
async fn complete_rows_cost_a_sample_of_heads() {
    let lake = Lake::start().await;
    let row = |n| format!("{n},1,{}\n", lake.put(&format!("{n}"), "a"));
    let text = format!("path,size,etag\n{}", (0..500).map(row).collect::<String>());
    assert_eq!(
        lake.create_from_csv("v1", text).await.unwrap().info.files,
        500
    );
    let counters = lake.s3.counters();
    assert!(
        (100..105).contains(&counters.heads) && counters.lists == 0,
        "{counters:?}"
    );
}

#[tokio::test]
async fn an_inventory_gives_the_current_objects_of_the_prefix() {
    let lake = lake_with_files().await;
    lake.s3.create_bucket("reports");
    let time = "2026-01-02T03:04:05.000Z";
    let data = gzip(&format!(
        "\"lake\",\"train/d/b%2C+c.txt\",\"2\",\"true\",\"false\",\"2\",\"{time}\",\"{B}\"\n\
         \"lake\",\"train/a.txt\",\"1\",\"false\",\"false\",\"1\",\"{time}\",\"{A}\"\n\
         \"lake\",\"train/a.txt\",\"2\",\"true\",\"true\",\"\",\"{time}\",\"\"\n\
         \"lake\",\"train2/a.txt\",\"1\",\"true\",\"false\",\"1\",\"{time}\",\"{A}\"\n"
    ));
    let md5 = hex::encode(Md5::digest(&data));
    lake.s3.put("reports", "daily//data/1.csv.gz", data);
    let manifest = format!(
        r#"{{"sourceBucket": "lake", "destinationBucket": "arn:aws:s3:::reports", "fileFormat": "CSV",
        "creationTimestamp": "86400000",
        "fileSchema": "Bucket, Key, VersionId, IsLatest, IsDeleteMarker, Size, LastModifiedDate, ETag",
        "files": [{{"key": "daily//data/1.csv.gz", "size": 1, "MD5checksum": "{md5}"}}]}}"#
    );
    let create = async |manifest: String| {
        lake.s3.put("reports", "daily//day/manifest.json", manifest);
        let source = RowSource::Inventory("s3://reports/daily//day/manifest.json".into());
        lake.create("v1", source).await
    };
    for (right, wrong, cause) in [
        (md5.as_str(), A, "its MD5 is"),
        ("CSV", "Parquet", "made as CSV"),
        (", ETag", "", "no column ETag"),
        ("\"lake\"", "\"other\"", "lists the bucket other"),
    ] {
        let error = create(manifest.replace(right, wrong)).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    let empty = gzip(&format!("lake,train/a.txt,1,true,false,0,{time},{A}\n"));
    let of_empty = manifest.replace(&md5, &hex::encode(Md5::digest(&empty)));
    lake.s3.put("reports", "daily//data/2.csv.gz", empty);
    let error = create(of_empty.replace("daily//data/1", "daily//data/2"))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("not the size 0"), "{error}");
    lake.delete("d/b, c.txt");
    let error = create(manifest.clone()).await.unwrap_err();
    assert!(error.to_string().contains("has changed since"), "{error}");
    lake.put("d/b, c.txt", "bb");
    let created = create(manifest).await.unwrap();
    let time = created.inventory_time.map(humantime::format_rfc3339);
    assert_eq!(time.unwrap().to_string(), "1970-01-02T00:00:00Z");
    assert_eq!(created.info.files, 1);
    assert_eq!(
        read(&*lake.open("v1").await, "d/b, c.txt").await.unwrap(),
        "bb"
    );
}
