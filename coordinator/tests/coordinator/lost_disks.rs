//! Tests of coordinators that lose their data directories.

use std::path::Path;

use millpond_net::control::{ViewWatch, WatchConfig};
use millpond_proto::wire::pb;
use millpond_test_cluster::run_to_end;

use super::common::PATIENCE;
use super::group::{Group, add_mount, fresh_status, group_where};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_that_lost_its_disk_enters_again_and_no_change_is_lost() {
    let mut group = Group::start(3);
    let client = group.client();
    let peers = group.addrs[..3].join(",");
    let peers = ["--peers", &peers];
    let before = client.coordinators().await.unwrap();

    // Coordinators 0 and 1 have a change that 2 lacks. Then 1 loses its data while 0 is stopped.
    group.kill(2);
    let path = add_mount(&client, "/after").await;
    group.kill(0);
    group.kill(1);
    std::fs::remove_dir_all(group.data_dir(1)).unwrap();
    group.spawn_with(2, &peers);
    let emptied = group.spawn_with(1, &peers);
    emptied.wait_for_log("--recover", 1, PATIENCE).unwrap();
    let log = emptied.own_log();
    let mut earlier = log.lines().take_while(|line| !line.contains("--recover"));
    assert!(!earlier.any(|line| line.contains("founding it")), "{log}");

    // With 0 there is a majority that has the change.
    group.restart_with(0, &peers);
    group.wait_ready(1).unwrap();
    group.wait_ready(2).unwrap();
    let status = fresh_status(&client).await;
    assert!(status.view.mounts.at(&path).is_some());
    let whole = |g: &[pb::Coordinator]| g.len() == 3 && g.iter().all(|m| m.votes);
    let after = group_where(&client, "three voters", whole).await;
    let id = |members: &[pb::Coordinator], i: usize| {
        let member = members.iter().find(|m| m.addr == group.addrs[i]);
        member.unwrap().id
    };
    assert_eq!(id(&before, 0), id(&after, 0));
    assert_ne!(id(&before, 1), id(&after, 1), "it votes under its old id");

    // Two lose their data. The third continues alone after `--recover`, and the others enter its group.
    for i in 0..3 {
        group.kill(i);
    }
    for lost in [0, 1] {
        std::fs::remove_dir_all(group.data_dir(lost)).unwrap();
    }
    let recovered = run_to_end(group.command_with(2, &["--recover"]), PATIENCE).unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    let empty = run_to_end(group.command_with(0, &["--recover"]), PATIENCE).unwrap();
    assert!(!empty.status.success(), "{empty:?}");
    for i in [2, 0, 1] {
        group.restart_with(i, &peers);
    }
    group_where(&client, "three voters again", whole).await;
    let status = fresh_status(&client).await;
    assert!(status.view.mounts.at(&path).is_some());
    assert_ne!(status.view.history(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restored_backup_running_processes_follow_and_no_mount_number_returns() {
    let mut group = Group::start(1);
    let client = group.client();
    let copy = |from: &Path, to: &Path| {
        let _ = std::fs::remove_dir_all(to);
        assert!(
            std::process::Command::new("cp")
                .arg("-a")
                .args([from, to])
                .status()
                .unwrap()
                .success()
        );
    };
    let backup = group.dir.path().join("backup");
    add_mount(&client, "/first").await;
    group.kill(0);
    copy(group.data_dir(0), &backup);
    group.restart_with(0, &[]);
    for path in ["/lost", "/lost-too", "/lost-as-well"] {
        add_mount(&client, path).await;
    }
    let lost = fresh_status(&client).await.view;
    group.kill(0);
    copy(&backup, group.data_dir(0));
    group.restart_with(0, &[]);

    // No process with the lost view has called yet.
    let path = add_mount(&client, "/new").await;
    let number = fresh_status(&client)
        .await
        .view
        .mounts
        .at(&path)
        .unwrap()
        .id;
    assert!(lost.mounts.by_id(number).is_none());

    let config = WatchConfig {
        initial: Some(lost.clone()),
        ..WatchConfig::default()
    };
    let watch = ViewWatch::start(client.clone(), config).await.unwrap();
    let view = &watch.wait_for_view(PATIENCE).await.unwrap().view;
    let paths: Vec<_> = view
        .mounts
        .iter()
        .map(|mount| mount.path.as_str())
        .collect();
    assert_eq!(paths, ["/first", "/new"]);
    assert!(view.history() > lost.history());
}
