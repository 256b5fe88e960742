//! Processes that change one volume at the same time. These races have damaged other file systems.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use futures::future::join_all;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::object_call::{KeyBatch, KeyQuery, ObjectCall};
use millpond_ufs::{AttributeChange, Attributes, Condition, RemoveMode, RenameMode};
use millpond_volume::StoreOptions;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::support::{Rig, Server, assert_fails, open};

over_both_databases!(
    of_two_changes_that_exclude_each_other_one_fails,
    a_change_applies_to_the_present_rows_and_not_to_those_that_were_seen,
    many_writers_of_few_names_never_deadlock_and_share_four_connections,
    a_directory_can_be_the_root_and_is_listed_in_the_order_of_keys,
);

async fn of_two_changes_that_exclude_each_other_one_fails(server: Server) {
    let rig = Rig::format(server, &StoreOptions::new(), Default::default()).await;
    let none = Attributes::default();
    let (one, two) = (&rig.ufs, rig.other().await);
    for round in 0..40 {
        let [a, b, c, a_in, b_in, a_moved, b_moved, file] =
            ["a", "b", "c", "a/in", "b/in", "b/in/a", "a/in/b", "c/f"]
                .map(|path| format!("{round}{path}"));
        for dir in [&a, &b, &c, &a_in, &b_in] {
            one.create_dir(dir, &none).await.unwrap();
            two.stat(dir).await.unwrap();
        }
        assert_fails(
            two.rename(&a, &b_moved, RenameMode::Replace).await,
            "below itself",
        );
        let (first, second) = tokio::join!(
            one.rename(&a, &a_moved, RenameMode::Replace),
            two.rename(&b, &b_moved, RenameMode::Replace)
        );
        assert_ne!(first.is_ok(), second.is_ok(), "a loop");
        let (removed, made) = tokio::join!(
            one.remove_dir(&c),
            two.put(&file, "".into(), &none, &Condition::Absent)
        );
        assert_ne!(
            removed.is_ok(),
            made.is_ok(),
            "a file in a removed directory"
        );
    }
    assert_eq!(rig.check(false).await, "");
}

async fn a_change_applies_to_the_present_rows_and_not_to_those_that_were_seen(server: Server) {
    let (rig, none) = (Rig::new(server).await, Attributes::default());
    let other = rig.other().await;
    rig.put("f", "old".into()).await;
    other
        .rename("f", "kept", RenameMode::Replace)
        .await
        .unwrap();
    other
        .put("f", "new".into(), &none, &Condition::Absent)
        .await
        .unwrap();
    rig.ufs.remove("f", RemoveMode::Any).await.unwrap();
    assert_eq!(rig.ufs.stat("kept").await.unwrap().nlink, Some(1));

    other.hard_link("kept", "f").await.unwrap();
    let change = AttributeChange {
        mode: Some(0o600),
        ..Default::default()
    };
    assert_eq!(
        rig.ufs
            .set_attributes("kept", None, &change)
            .await
            .unwrap()
            .nlink,
        Some(2)
    );
    assert_eq!(
        rig.ufs.create_dir("f", &none).await.unwrap_err().refusal(),
        Some(Refusal::Exists)
    );
    other.remove("f", RemoveMode::Any).await.unwrap();
    rig.ufs.create_dir("f", &none).await.unwrap();
    assert_eq!(rig.check(false).await, "");
}

async fn many_writers_of_few_names_never_deadlock_and_share_four_connections(server: Server) {
    let rig = Rig::format(server, &StoreOptions::new(), Default::default()).await;
    let (hosts, none) = (&[&*rig.ufs, &*rig.other().await], &Attributes::default());
    let writers = (0..32).map(|seed| async move {
        let (ufs, mut random) = (hosts[seed as usize % 2], StdRng::seed_from_u64(seed));
        for _ in 0..40 {
            let [from, to] =
                [(); 2].map(|()| ["a", "b", "c", "a/a", "a/b", "b/a"][random.random_range(0..6)]);
            let result = match random.random_range(0..7) {
                0 => ufs
                    .put(to, "x".into(), none, &Condition::Any)
                    .await
                    .map(drop),
                1 => ufs.create_dir(to, none).await,
                2 => ufs.remove(to, RemoveMode::Any).await,
                3 => ufs.remove_dir(to).await,
                4 => ufs.hard_link(from, to).await,
                5 => ufs.rename(from, to, RenameMode::Exchange).await,
                _ => ufs.rename(from, to, RenameMode::Replace).await,
            };
            if let Err(error) = result {
                assert!(
                    error.refusal().is_some()
                        || matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Invalid),
                    "{error}"
                );
            }
        }
    });
    join_all(writers).await;
    assert_eq!(rig.check(false).await, "");
    if let Some(server) = server {
        let sql = "SELECT count(*) FROM pg_stat_activity
                   WHERE datname = current_database() AND usename = 'pond'";
        assert!(
            server
                .sql(&rig.database, sql)
                .unwrap()
                .parse::<u32>()
                .unwrap()
                <= 2 * 4 + 1
        );
        let sql = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()";
        assert_eq!(server.sql(&rig.database, sql).unwrap(), "0");
    }
}

async fn a_directory_can_be_the_root_and_is_listed_in_the_order_of_keys(server: Server) {
    let rig = Rig::new(server).await;
    rig.ufs
        .create_dir("team", &Attributes::default())
        .await
        .unwrap();
    let keys = BTreeSet::from(["B", "a/", "a-/", "a-.1", "a-.2", "a.txt", "a0", "b/", "é"]);
    for key in &keys {
        match key.strip_suffix('/') {
            Some(dir) => rig
                .ufs
                .create_dir(&format!("team/{dir}"), &Attributes::default())
                .await
                .unwrap(),
            None => drop(rig.put(&format!("team/{key}"), "".into()).await),
        }
    }
    let open = async |path| {
        open(
            &format!("{}/{path}", rig.volume.uri()),
            &StoreOptions::new(),
        )
        .await
    };
    assert_fails(open("other").await, "no such file");
    let team = open("team/").await.unwrap();
    assert_eq!(team.list("").try_concat().await.unwrap().len(), keys.len());
    for (prefix, limit) in [("", 1), ("", 2), ("a", 1), ("a-", 1), ("", 1000)] {
        let (mut query, mut listed) = (
            KeyQuery {
                prefix: prefix.into(),
                limit,
                ..Default::default()
            },
            Vec::new(),
        );
        while listed.is_empty() || query.token.is_some() {
            let page = team
                .object_call("", &ObjectCall::ListKeys(query.clone()))
                .await;
            let page = KeyBatch::try_from(page.unwrap()).unwrap();
            listed.extend(
                page.keys
                    .into_iter()
                    .map(|(key, _)| key)
                    .collect::<BTreeSet<_>>(),
            );
            query.token = page.next;
        }
        assert!(
            listed
                .iter()
                .eq(keys.iter().filter(|key| key.starts_with(prefix))),
            "{listed:?}"
        );
    }
}
