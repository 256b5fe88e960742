//! Clients that use the same names at once.

use futures::future::join_all;
use millpond_proto::{ErrorKind, Refusal};

use super::*;
use crate::{Attributes, RenameMode};

async fn rename(fs: &FileSystem, from: &str, to: &str) {
    fs.rename(from, to, RenameMode::Replace).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_open_file_follows_renames_and_never_gets_the_bytes_of_another() {
    for is_cached in [false, true] {
        let cluster = TestCluster::start(2, &[]).await;
        let weights = pattern(1, MIB / 2);
        cluster.store.put("step/model", weights.clone());
        let reader = cluster.client().await;
        let other = cluster.client().await;
        if is_cached {
            let file = other.open("/data/step/model").await.unwrap();
            file.read(0, MIB as u32).await.unwrap();
        }
        let file = reader.open("/data/step/model").await.unwrap();
        rename(&other, "/data/step", "/data/best").await;
        rename(&other, "/data/best/model", "/data/final").await;
        // Another file takes the same way.
        cluster.store.put("step/model", pattern(2, MIB / 2));
        rename(&other, "/data/step", "/data/best").await;
        assert_eq!(
            file.read(400_000, 9).await.unwrap(),
            weights[400_000..][..9]
        );
        rename(&other, "/data/final", "/data/last").await;
        assert_eq!(
            file.read(250_000, 9).await.unwrap(),
            weights[250_000..][..9]
        );
        rename(&other, "/data/best/model", "/data/last").await;
        match file.read(100_000, 9).await {
            Ok(cached) => assert_eq!(cached, weights[100_000..][..9]),
            Err(error) => assert_eq!(error.kind(), ErrorKind::Stale),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_several_directories_with_different_files_gets_a_name() {
    for onto_empty in [false, true] {
        let cluster = TestCluster::start(1, &[]).await;
        cluster.store.set_round_trip_ms(20);
        let clients = cluster.clients(4).await;
        if onto_empty {
            clients[0]
                .mkdir("/data/kernel", &Attributes::default())
                .await
                .unwrap();
        }
        let store = &cluster.store;
        let renames = clients.iter().enumerate().map(|(rank, fs)| async move {
            store.put(&format!("tmp{rank}/part{rank}"), "x");
            let from = format!("/data/tmp{rank}");
            let renamed = fs.rename(&from, "/data/kernel", RenameMode::Replace).await;
            let has = |key: String| store.keys().contains(&key);
            // Also a loser finds the directory complete.
            assert_eq!((0..4).filter(|n| has(format!("kernel/part{n}"))).count(), 1);
            assert_eq!(has(format!("tmp{rank}/part{rank}")), renamed.is_err());
            renamed.err().and_then(|error| error.refusal())
        });
        let refusals: Vec<_> = join_all(renames).await.into_iter().flatten().collect();
        assert_eq!(refusals, [Refusal::NotEmpty; 3]);
        assert!(!store.keys().iter().any(|key| key.starts_with('.')));
    }
}

#[tokio::test(start_paused = true)]
async fn the_claim_of_a_dead_client_is_taken_over() {
    let cluster = TestCluster::start(1, &[]).await;
    cluster.store.set_round_trip_ms(20);
    cluster.store.put("dead/a", "x");
    cluster.store.put("alive/b", "x");
    let clients = cluster.clients(2).await;
    let has_claim = || cluster.store.keys().iter().any(|key| key.starts_with('.'));
    tokio::select! {
        () = rename(&clients[0], "/data/dead", "/data/kernel") => panic!("no claim was seen"),
        () = wait_for("the claim", has_claim) => {}
    }
    rename(&clients[1], "/data/alive", "/data/kernel").await;
    assert!(!has_claim());
    clients[0].stat("/data/kernel/b").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_that_syncs_without_a_pause_lets_others_append_and_rotate() {
    let cluster = TestCluster::start(1, &[]).await;
    cluster.store.set_round_trip_ms(20);
    let clients = cluster.clients(3).await;
    let write = async |fs: &FileSystem, lines: u64| {
        let log = fs
            .create("/data/log", Attributes::default(), false)
            .await
            .unwrap();
        for _ in 0..lines {
            log.append("\n".into()).await.unwrap();
            log.flush().await.unwrap();
        }
    };
    let others = async {
        write(&clients[1], 3).await;
        rename(&clients[2], "/data/log", "/data/log.1").await;
    };
    tokio::join!(write(&clients[0], 100), others);
    let rotated = clients[2].stat("/data/log.1").await.unwrap().size;
    let rest = clients[2].stat("/data/log").await.unwrap().size;
    assert_eq!(rotated + rest, 103);
}
