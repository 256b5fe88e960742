//! A change that fails because of what another program did in the store ends the old answers.

use millpond_proto::Refusal;
use millpond_ufs::RenameMode;

use super::*;

async fn cluster_with_long_ttl() -> TestCluster {
    let options = [("metadata_ttl", "1h")];
    TestCluster::start(2, &options).await
}

#[tokio::test(start_paused = true)]
async fn a_name_that_is_refused_as_taken_can_be_read_and_is_listed() {
    let cluster = cluster_with_long_ttl().await;
    cluster.store.put("mine", "me");
    let fs = cluster.client().await;
    let none = crate::Attributes::default();
    for name in ["create", "make", "mkdir", "rename"] {
        let path = format!("/data/{name}");
        listed_names(&fs, "/data").await;
        assert!(fs.stat(&path).await.is_err());
        cluster.store.put(name, "other");
        let refused = match name {
            "create" => fs.create(&path, none.clone(), true).await.err(),
            "make" => fs.changing().make_file(&path, &none).await.err(),
            "mkdir" => fs.mkdir(&path, &none).await.err(),
            _ => fs
                .rename("/data/mine", &path, RenameMode::NoReplace)
                .await
                .err(),
        };
        assert_eq!(refused.unwrap().refusal(), Some(Refusal::Exists), "{name}");
        let file = fs.open(&path).await.expect(name);
        assert_eq!(file.read(0, 100).await.unwrap(), "other");
        assert!(
            listed_names(&fs, "/data").await.iter().any(|it| it == name),
            "{name}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_that_is_refused_as_missing_is_gone() {
    let cluster = cluster_with_long_ttl().await;
    cluster.store.put("task", "x");
    let fs = cluster.client().await;
    fs.stat("/data/task").await.unwrap();
    cluster.store.delete("task");
    let renamed = fs.rename("/data/task", "/data/mine", RenameMode::Replace);
    assert!(renamed.await.is_err());
    assert!(fs.stat("/data/task").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_known_lock_file_announces_no_change() {
    let cluster = cluster_with_long_ttl().await;
    cluster.store.put("lock", "other");
    let fs = cluster.client().await;
    fs.stat("/data/lock").await.unwrap();
    let coherence = &fs.services.metadata.coherence;
    let before = coherence.seq();
    let created = fs.create("/data/lock", crate::Attributes::default(), true);
    assert_eq!(created.await.unwrap_err().refusal(), Some(Refusal::Exists));
    assert!(!coherence.knows_change(before, |change| change.path == "/data/lock"));
}
