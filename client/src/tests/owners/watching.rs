//! The clients that a change waits for: those that have looked at its directory, and no others.

use super::*;
use crate::Attributes;

async fn create(fs: &FileSystem, path: &str) {
    let writer = fs.create(path, Attributes::default(), false).await.unwrap();
    writer.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_confirms_holds_up_only_the_directories_that_it_has_looked_at() {
    let cluster = TestCluster::start(1, &[("metadata", "immutable")]).await;
    for key in ["train/f", "ckpt/f"] {
        cluster.store.put(key, "x");
    }
    let clients = cluster.clients(2).await;
    let (reader, writer) = (&clients[0], &clients[1]);
    create(writer, "/data/ckpt/first").await;
    reader.stat("/data/train/f").await.unwrap();
    // A writer that waits for this follower goes on only when the reader's lease has ended.
    let _stuck = reader.changes_to_confirm();
    create(writer, "/data/ckpt/second").await;
    assert!(reader.stat_cached("/data/train/f").is_some());
    create(writer, "/data/train/g").await;
    assert!(!reader.hears_changes());
}

#[tokio::test(start_paused = true)]
async fn a_client_sees_each_change_in_directories_that_it_has_just_begun_to_look_at() {
    let cluster = TestCluster::start(2, &[("metadata", "immutable")]).await;
    // More than are watched one by one.
    let dirs: Vec<_> = (0..80).map(|n| format!("/data/{}/{n}", n % 3)).collect();
    for dir in &dirs {
        cluster.store.put(&format!("{}/old", &dir[6..]), "x");
    }
    let clients = cluster.clients(2).await;
    let (reader, writer) = (&clients[0], &clients[1]);
    for dir in &dirs {
        let (old, new) = (format!("{dir}/old"), format!("{dir}/new"));
        // The first look falls into the change.
        let (removed, _) = tokio::join!(writer.unlink(&old), reader.stat(&old));
        removed.unwrap();
        reader.stat(&old).await.unwrap_err();
        assert_eq!(listed_names(reader, dir).await.len(), 0);
        create(writer, &new).await;
        assert_eq!(listed_names(reader, dir).await, ["new"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_sees_the_directories_that_come_with_a_file() {
    let cluster = TestCluster::start(2, &[("metadata", "immutable")]).await;
    cluster.store.put("d/old", "x");
    let clients = cluster.clients(2).await;
    let (reader, writer) = (&clients[0], &clients[1]);
    reader.stat("/data/d/x").await.unwrap_err();
    assert_eq!(listed_names(reader, "/data/d").await, ["old"]);
    writer
        .copy("/data/d/old", writer, "/data/d/x/y/z")
        .await
        .unwrap();
    assert!(reader.stat("/data/d/x").await.unwrap().is_dir());
    assert_eq!(listed_names(reader, "/data/d").await, ["old", "x"]);

    // A directory that exists is no news.
    let _stuck = reader.changes_to_confirm();
    writer
        .copy("/data/d/old", writer, "/data/d/x/y/more")
        .await
        .unwrap();
    assert!(reader.stat_cached("/data/d/x").is_some());
}
