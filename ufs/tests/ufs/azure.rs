//! Tests of the differences between Azure and other object stores, with an account that has a
//! hierarchical namespace.

use std::sync::Arc;

use axum::http::Method;
use bytes::Bytes;
use futures::TryStreamExt;
use millpond_proto::{ErrorKind, Refusal as Refused};
use millpond_ufs::{Attributes, Condition, RemoveMode, RenameMode, Ufs, UfsError, read_to_bytes};

use super::support::mount_anonymously;
use account::{Account, Blob, Refusal};

mod account;

#[tokio::test]
async fn real_directories_are_listed_created_and_removed() {
    let (account, ufs) = mount().await;
    account.put("dir/f", blob("hello"));
    assert_eq!(read(&*ufs, "dir/f").await.unwrap(), "hello");
    assert!(ufs.stat("dir").await.unwrap().is_directory());

    let none = Attributes::default();
    ufs.create_dir("dir/empty", &none).await.unwrap();
    let again = ufs.create_dir("dir/empty", &none).await;
    assert_eq!(refusal(again), Some(Refused::Exists));
    assert!(ufs.stat("dir/empty").await.unwrap().is_directory());
    assert_eq!(names(&*ufs, "dir").await.unwrap(), ["empty", "f"]);
    assert!(names(&*ufs, "dir/empty").await.unwrap().is_empty());
    let missing = names(&*ufs, "dir/none").await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::NotFound);

    assert_eq!(
        refusal(ufs.remove_dir("dir").await),
        Some(Refused::NotEmpty)
    );
    ufs.remove_dir("dir/empty").await.unwrap();
    ufs.remove("dir/f", RemoveMode::Any).await.unwrap();
    assert!(ufs.stat("dir").await.unwrap().is_directory());
    ufs.remove_dir("dir").await.unwrap();
    let gone = ufs.stat("dir").await.unwrap_err();
    assert_eq!(gone.kind(), ErrorKind::NotFound);
}

#[tokio::test]
async fn only_a_tree_without_directories_of_any_kind_is_listed_flat() {
    let (account, ufs) = mount().await;
    for (key, data) in [("dir/a", "1"), ("dir/b/c", ""), ("dir/b/d", "3")] {
        account.put(key, blob(data));
    }
    let keys = async |after| {
        let page = ufs.sorted_keys("dir", after, None).await;
        page.map(|page| page.entries).map_err(|error| error.kind())
    };
    assert_eq!(keys("").await, Err(ErrorKind::Unsupported));

    account.state.lock().is_flat = true;
    let all = keys("").await.unwrap();
    let names = all.iter().map(|entry| &*entry.name);
    assert_eq!(names.collect::<Vec<_>>(), ["a", "b/c", "b/d"]);
    assert_eq!(all[0], ufs.list("dir").try_concat().await.unwrap()[0]);
    assert_eq!(keys("b/c").await.unwrap(), all[2..]);

    let folder = Blob {
        is_folder: true,
        ..blob("")
    };
    account.put("dir/folder", folder);
    assert_eq!(keys("").await, Err(ErrorKind::Unsupported));
}

#[tokio::test]
async fn a_folder_blob_is_a_directory_and_is_removed_as_one() {
    let (account, ufs) = mount().await;
    let folder = Blob {
        is_folder: true,
        ..blob("")
    };
    account.put("dir/folder", folder);
    account.put("dir/empty", blob(""));
    // Only a listing without metadata leaves a question about each empty blob.
    for (omits_metadata, requests) in [(false, 1), (true, 3)] {
        account.state.lock().omits_metadata = omits_metadata;
        let before = account.state.lock().requests;
        let entries = ufs.list("dir").try_concat().await.unwrap();
        let kinds = entries
            .iter()
            .map(|entry| (&*entry.name, entry.metadata.is_directory()));
        assert_eq!(
            kinds.collect::<Vec<_>>(),
            [("empty", false), ("folder", true)]
        );
        assert_eq!(account.state.lock().requests - before, requests);
    }
    assert!(ufs.stat("dir/folder").await.unwrap().is_directory());
    assert!(names(&*ufs, "dir/folder").await.unwrap().is_empty());
    ufs.remove_dir("dir/folder").await.unwrap();
    assert_eq!(names(&*ufs, "dir").await.unwrap(), ["empty"]);
}

#[tokio::test]
async fn a_file_of_the_data_lake_is_replaced_although_it_accepts_no_blocks() {
    let (account, ufs) = mount().await;
    let of_lake = Blob {
        is_of_lake: true,
        ..blob("old")
    };
    account.put("dir/f", of_lake);
    let version = ufs.stat("dir/f").await.unwrap().version.unwrap();
    let upload = ufs
        .upload("dir/f", &Attributes::default(), false)
        .await
        .unwrap();
    for (number, data) in [(0, "new "), (1, "text")] {
        let offset = u64::from(number) * 4;
        let data = Bytes::from_static(data.as_bytes());
        upload.part(number, offset, data).await.unwrap();
    }
    assert_eq!(read(&*ufs, "dir/f").await.unwrap(), "old");
    let replaced = Condition::Version(version);
    upload.complete(8, &replaced).await.unwrap();
    assert_eq!(read(&*ufs, "dir/f").await.unwrap(), "new text");
    let keys: Vec<String> = account.state.lock().blobs.keys().cloned().collect();
    assert_eq!(keys, ["dir/f"]);
}

#[tokio::test]
async fn empty_pages_do_not_end_a_listing() {
    let (account, ufs) = mount().await;
    account.put("dir/f", blob("hello"));
    account.state.lock().has_empty_pages = true;
    assert!(ufs.stat("dir").await.unwrap().is_directory());
    assert_eq!(names(&*ufs, "dir").await.unwrap(), ["f"]);
    assert_eq!(
        refusal(ufs.remove_dir("dir").await),
        Some(Refused::NotEmpty)
    );
}

#[tokio::test]
async fn a_name_with_a_backslash_is_refused_in_every_call() {
    let (account, ufs) = mount().await;
    account.put("dir/f", blob("precious"));
    let (name, none) = ("dir\\f", Attributes::default());
    let data = Bytes::from_static(b"other");
    let refused: [Result<(), UfsError>; 9] = [
        ufs.stat(name).await.map(drop),
        ufs.check_name(name).await,
        ufs.put(name, data, &none, &Condition::Any).await.map(drop),
        ufs.upload(name, &none, false).await.map(drop),
        ufs.create_dir(name, &none).await,
        ufs.rename("dir/f", name, RenameMode::Replace).await,
        ufs.copy("dir/f", None, name, &Condition::Any)
            .await
            .map(drop),
        ufs.remove(name, RemoveMode::Any).await,
        names(&*ufs, name).await.map(drop),
    ];
    for (index, result) in refused.into_iter().enumerate() {
        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{index}: {error}");
    }
    assert_eq!(read(&*ufs, "dir/f").await.unwrap(), "precious");
}

#[tokio::test]
async fn permanent_refusals_are_reported_without_retries() {
    let (account, ufs) = mount().await;
    let refuse = |method: Method, status: u16, code: &'static str, unless: &'static str| {
        account.put("f", blob("hello"));
        let refusal = Refusal {
            method,
            answer: (status, code),
            unless,
        };
        account.state.lock().refused.insert("f".into(), refusal);
    };
    refuse(Method::GET, 409, "BlobArchived", "none");
    let archived = read(&*ufs, "f").await.unwrap_err();
    assert_eq!(archived.refusal(), Some(Refused::Archived));
    assert!(archived.to_string().contains("archived"), "{archived}");

    refuse(Method::DELETE, 412, "LeaseIdMissing", "x-ms-lease-id");
    assert_eq!(
        refusal(ufs.remove("f", RemoveMode::Any).await),
        Some(Refused::InUse)
    );
    let renamed = ufs.rename("f", "g", RenameMode::Replace).await;
    assert_eq!(refusal(renamed), Some(Refused::InUse));
    assert!(!account.state.lock().blobs.contains_key("g"));
    refuse(Method::PUT, 409, "BlobImmutableDueToLegalHold", "none");
    let none = Attributes::default();
    let put = ufs.put("f", Bytes::new(), &none, &Condition::Any);
    assert_eq!(refusal(put.await), Some(Refused::NotPermitted));

    refuse(
        Method::DELETE,
        409,
        "SnapshotsPresent",
        "x-ms-delete-snapshots",
    );
    ufs.remove("f", RemoveMode::Any).await.unwrap();
}

#[tokio::test]
async fn a_blob_with_an_outdated_md5_is_readable() {
    let (account, ufs) = mount().await;
    let outdated = Blob {
        md5: Some("AAAAAAAAAAAAAAAAAAAAAA==".into()),
        ..blob("hello")
    };
    account.put("f", outdated);
    assert_eq!(read(&*ufs, "f").await.unwrap(), "hello");
}

#[tokio::test]
async fn after_a_lost_answer_only_the_creator_of_an_empty_blob_succeeds() {
    let (account, ufs) = mount().await;
    let none = Attributes::default();
    for expected in [Ok(()), Err(Some(Refused::Exists))] {
        account.state.lock().loses_next_answer = true;
        let put = ufs
            .put("lock", Bytes::new(), &none, &Condition::Absent)
            .await;
        assert_eq!(put.map(drop).map_err(|error| error.refusal()), expected);
    }
}

async fn mount() -> (Account, Arc<dyn Ufs>) {
    let account = Account::start().await;
    let ufs = mount_anonymously("abfs://c@account", &account.server.endpoint).await;
    (account, ufs)
}

fn blob(data: &'static str) -> Blob {
    Blob {
        data: Bytes::from_static(data.as_bytes()),
        ..Blob::default()
    }
}

async fn read(ufs: &dyn Ufs, path: &str) -> Result<Bytes, UfsError> {
    let metadata = ufs.stat(path).await?;
    read_to_bytes(ufs, path, &metadata.version.unwrap(), 0..metadata.size).await
}

async fn names(ufs: &dyn Ufs, dir: &str) -> Result<Vec<String>, UfsError> {
    let entries = ufs.list(dir).try_concat().await?;
    Ok(entries.into_iter().map(|entry| entry.name).collect())
}

fn refusal<T>(result: Result<T, UfsError>) -> Option<Refused> {
    result.err().and_then(|error| error.refusal())
}
