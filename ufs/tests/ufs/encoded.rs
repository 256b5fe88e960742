//! Encrypted and compressed objects as the store has them: their sizes, their damage, and the requests for them.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt as _;
use millpond_proto::{ErrorKind, Refusal};
use millpond_s3_fixture::{S3Fixture, pattern};
use millpond_ufs::keyset::Keyset;
use millpond_ufs::{Attributes, Condition, RemoveMode, Ufs, UfsContext, open, read_to_bytes};

use super::support::text_map;

const SEGMENT: usize = 16 << 10;
const ZSTD: (&str, &str) = ("compression", "zstd");
const PLAIN: (&str, &str) = ("encryption", "none");

/// A bucket and a keyset.
struct KeyedBucket {
    server: S3Fixture,
    keyset: PathBuf,
    _dir: tempfile::TempDir,
}

impl KeyedBucket {
    async fn start() -> Self {
        let (server, dir) = (S3Fixture::start().await, tempfile::tempdir().unwrap());
        server.create_bucket("bucket");
        let keyset = dir.path().join("keys.json");
        Keyset::generate().create(&keyset).unwrap();
        Self {
            server,
            keyset,
            _dir: dir,
        }
    }

    async fn mount(&self, more: &[(&str, &str)]) -> Arc<dyn Ufs> {
        let mut options = self.server.options();
        options.insert("encryption".to_owned(), self.keyset.display().to_string());
        options.extend(text_map(more));
        open("s3://bucket", &options, UfsContext::detached())
            .await
            .unwrap()
    }

    fn stored(&self, key: &str) -> Vec<u8> {
        let content = &self.server.object("bucket", key).unwrap().content;
        content.read(0, content.len() as usize).to_vec()
    }
}

/// Returns bytes that compress to about a half.
fn compressible(len: usize) -> Bytes {
    let random = pattern(3, 0, len);
    let doubled: Vec<&[u8]> = random[..len.div_ceil(2)]
        .chunks(4096)
        .flat_map(|piece| [piece; 2])
        .collect();
    Bytes::from(doubled.concat()).slice(..len)
}

async fn write(ufs: &dyn Ufs, path: &str, data: &Bytes) {
    ufs.put(path, data.clone(), &Attributes::default(), &Condition::Any)
        .await
        .unwrap();
}

async fn read(ufs: &dyn Ufs, path: &str) -> Result<Bytes, ErrorKind> {
    let file = ufs.stat(path).await.unwrap();
    read_to_bytes(ufs, path, &file.version.unwrap(), 0..file.size)
        .await
        .map_err(|error| error.kind())
}

#[tokio::test]
async fn sizes_at_the_edges_of_segments_and_frames_are_read_back() {
    let bucket = KeyedBucket::start().await;
    for options in [&[][..], &[ZSTD], &[ZSTD, PLAIN]] {
        let (writer, reader) = (bucket.mount(options).await, bucket.mount(options).await);
        for edge in [1, SEGMENT - 56, 2 * SEGMENT - 72, 256 << 10] {
            for data in [edge - 1, edge, edge + 1].map(compressible) {
                write(&*writer, "f", &data).await;
                assert!(
                    read(&*reader, "f").await.unwrap() == data,
                    "{options:?} {}",
                    data.len()
                );
            }
        }
    }
}

#[tokio::test]
async fn truncated_swapped_and_modified_objects_fail_to_read_and_can_be_removed() {
    let bucket = KeyedBucket::start().await;
    for options in [&[][..], &[ZSTD], &[ZSTD, PLAIN]] {
        let ufs = bucket.mount(options).await;
        write(&*ufs, "f", &compressible(600_000)).await;
        let good = bucket.stored("f");
        let mut damaged = [40, 56, SEGMENT, SEGMENT + 16, good.len() - 1]
            .map(|len| good[..len].to_vec())
            .to_vec();
        for at in [30, 100_000, good.len() - 1] {
            damaged.push([&good[..at], &[!good[at]], &good[at + 1..]].concat());
        }
        let mut swapped = good.clone();
        swapped[SEGMENT..3 * SEGMENT].rotate_left(SEGMENT);
        damaged.extend([swapped, [&good[..], b"more"].concat()]);
        if !options.contains(&PLAIN) {
            damaged.extend([Vec::new(), vec![b'x'; 1000]]);
        }
        for (number, object) in damaged.into_iter().enumerate() {
            bucket.server.put("bucket", "f", object);
            assert_eq!(
                read(&*ufs, "f").await.err(),
                Some(ErrorKind::Corrupt),
                "{options:?} {number}"
            );
            assert_eq!(ufs.list("").try_concat().await.unwrap().len(), 1);
            ufs.remove("f", RemoveMode::Any).await.unwrap();
        }
    }
}

#[tokio::test]
async fn an_object_fails_to_read_where_its_binding_differs() {
    let bucket = KeyedBucket::start().await;
    for (options, readable) in [
        (&[][..], [false, true]),
        (&[("bind_to", "path")], [false, false]),
        (&[("bind_to", "nothing")], [true, true]),
    ] {
        let ufs = bucket.mount(options).await;
        write(&*ufs, "run1/a", &"secret".into()).await;
        for (other, is_readable) in ["run1/b", "run2/a"].into_iter().zip(readable) {
            bucket.server.put("bucket", other, bucket.stored("run1/a"));
            let expected = is_readable.then(|| Bytes::from("secret"));
            assert_eq!(read(&*ufs, other).await, expected.ok_or(ErrorKind::Corrupt));
            ufs.copy("run1/a", None, other, &Condition::Any)
                .await
                .unwrap();
            assert_eq!(read(&*ufs, other).await.unwrap(), "secret");
            let is_copied_by_store = bucket.stored(other) == bucket.stored("run1/a");
            assert_eq!(is_copied_by_store, is_readable, "{options:?} {other}");
        }
    }
}

#[tokio::test]
async fn running_mounts_follow_a_rotation_and_read_old_files() {
    let bucket = KeyedBucket::start().await;
    let copy = bucket.keyset.with_extension("copy");
    std::fs::copy(&bucket.keyset, &copy).unwrap();
    let names = ("encrypt_names", "true");
    let writer = bucket.mount(&[ZSTD, names]).await;
    let reader = bucket
        .mount(&[ZSTD, names, ("encryption", copy.to_str().unwrap())])
        .await;
    write(&*writer, "old", &"first".into()).await;
    let id = Keyset::update(&bucket.keyset, Keyset::add_key).unwrap();
    assert!(Keyset::update(&bucket.keyset, |keys| keys.promote(id)).unwrap());
    write(&*writer, "new", &"second".into()).await;
    assert_eq!(read(&*reader, "new").await, Err(ErrorKind::Corrupt));
    std::fs::copy(&bucket.keyset, &copy).unwrap();
    assert_eq!(read(&*reader, "new").await.unwrap(), "second");
    assert_eq!(read(&*reader, "old").await.unwrap(), "first");
}

#[tokio::test]
async fn only_files_that_compress_are_changed() {
    let bucket = KeyedBucket::start().await;
    let ufs = bucket.mount(&[ZSTD, PLAIN]).await;
    let (random, text) = (pattern(1, 0, 300_000), compressible(300_000));
    write(&*ufs, "random", &random).await;
    write(&*ufs, "text", &text).await;
    assert!(bucket.stored("random") == random);
    let object = Bytes::from(bucket.stored("text"));
    assert!(object.len() < 200_000 && zstd::decode_all(&object[..]).unwrap() == text);
    // A backup of a compressed object must come back as it was given.
    write(&*ufs, "backup", &object).await;
    assert!(read(&*ufs, "backup").await.unwrap() == object);
}

#[tokio::test]
async fn a_long_upload_is_read_at_random_with_one_short_request() {
    const PART: usize = 7 << 20;
    let bucket = KeyedBucket::start().await;
    let (ufs, data) = (bucket.mount(&[ZSTD]).await, compressible(6 * PART));
    let send_all = async || {
        let upload = ufs
            .upload("f", &Attributes::default(), false)
            .await
            .unwrap();
        for number in [1, 0, 3, 2, 5, 4] {
            let at = number as usize * PART;
            upload
                .part(number, at as u64, data.slice(at..at + PART))
                .await
                .unwrap();
        }
        upload
    };
    let too_late = send_all().await.part(0, 0, data.slice(..PART)).await;
    assert_eq!(too_late.unwrap_err().refusal(), Some(Refusal::InUse));
    let file = send_all()
        .await
        .complete(data.len() as u64, &Condition::Any)
        .await
        .unwrap();
    assert!(read(&*ufs, "f").await.unwrap() == data);

    bucket.server.reset_counters();
    let some = read_to_bytes(&*ufs, "f", &file.version.unwrap(), 30_000_000..30_000_100).await;
    assert_eq!(some.unwrap(), data[30_000_000..30_000_100]);
    let used = bucket.server.counters();
    assert!(used.requests == 1 && used.get_bytes < 200_000, "{used:?}");
}
