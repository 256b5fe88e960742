//! Collection, packing and backups when processes are short-lived or unfit, or data is damaged.

use std::sync::Arc;
use std::time::Duration;

use millpond_ufs::{Attributes, Condition, RemoveMode, UfsContext, UfsMetrics};
use millpond_volume::{FormatOptions, StoreOptions};
use prometheus_client::registry::Registry;

use super::support::{LONG, Rig, Server, assert_fails, context, pattern, wait_for};

over_both_databases!(
    short_jobs_collect_pack_and_back_up_also_after_one_was_killed,
    a_worker_that_keeps_failing_steps_down_and_its_metrics_tell,
    damaged_slices_and_packs_keep_no_others_from_being_packed,
);

fn backups(rig: &Rig) -> Vec<String> {
    let mut keys = rig.store.keys();
    keys.retain(|key| key.starts_with("backups/"));
    keys
}

async fn short_jobs_collect_pack_and_back_up_also_after_one_was_killed(server: Server) {
    // No job lives to see a round of its worker, so the test sets the times back.
    let settings = FormatOptions {
        lease: Duration::from_secs(3600),
        ..FormatOptions::default()
    };
    let rig = Rig::format(server, &StoreOptions::new(), settings).await;
    rig.put("short", "inline".into()).await;
    rig.put("long", pattern(1, LONG)).await;
    rig.ufs.remove("long", RemoveMode::Any).await.unwrap();
    rig.sql(
        "UPDATE sessions SET heartbeat = 1; UPDATE inodes SET ctime = 2;
         UPDATE slices SET inlined_at = 2 WHERE inlined_at IS NOT NULL; UPDATE volume SET created = 0",
    );
    wait_for("the upkeep", async || {
        rig.other().await.inodes().unwrap().close().await;
        rig.sql("UPDATE silent_sessions SET noticed = 2; UPDATE garbage SET since = 2");
        rig.stored_bytes() == "inline".len() as u64
    })
    .await;
    assert!(rig.volume.status().await.unwrap().sessions.is_empty());
    assert_eq!(backups(&rig).len(), 1);
    assert_eq!(rig.content("short").await, "inline");
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_a_changed_sqlite_volume_leaves_a_backup_unless_they_are_turned_off() {
    for (hours, expected) in [(1, [0, 1, 1, 2]), (0, [0; 4])] {
        let settings = FormatOptions {
            backup_interval: Duration::from_secs(hours * 3600),
            ..FormatOptions::default()
        };
        let rig = Rig::format(None, &StoreOptions::new(), settings).await;
        for (step, expected) in expected.into_iter().enumerate() {
            match step {
                1 => drop(rig.put("f", "new".into()).await),
                3 => drop(rig.patch("f", None, 1, "o".into()).await),
                _ => {}
            }
            rig.other().await.inodes().unwrap().close().await;
            assert_eq!(backups(&rig).len(), expected, "{hours} h, step {step}");
        }
    }
}

async fn a_worker_that_keeps_failing_steps_down_and_its_metrics_tell(server: Server) {
    let settings = FormatOptions {
        lease: Duration::from_secs(1),
        retention: Duration::ZERO,
        ..FormatOptions::default()
    };
    let (none, mut registry) = (StoreOptions::new(), Registry::default());
    let rig = Rig::format(server, &none, settings).await;
    rig.ufs.inodes().unwrap().close().await;
    let context = UfsContext {
        metrics: Arc::new(UfsMetrics::new(&mut registry)),
        ..context()
    };
    let metric = |name: &str| {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let start = format!("millpond_volume_{name}{{volume=\"{}\"}} ", rig.volume.uri());
        let value = text.lines().find_map(|line| line.strip_prefix(&start));
        value.map(|value| value.parse::<u64>().unwrap())
    };
    let unfit = millpond_volume::open(rig.volume.uri(), &none, context)
        .await
        .unwrap();
    assert_eq!(metric("backup_interval_seconds"), Some(3600));
    // A process that has read an earlier descriptor neither deletes blocks nor makes backups.
    let text = String::from_utf8(rig.store.get("volume.json").unwrap().into()).unwrap();
    let respelled = match server {
        Some(_) => rig.database.replace("postgres:", "postgresql:"),
        None => format!("/{}", rig.database),
    };
    rig.store
        .put("volume.json", text.replace(&rig.database, &respelled));
    let (data, attributes) = (pattern(1, LONG), Attributes::default());
    unfit
        .put("f", data, &attributes, &Condition::Any)
        .await
        .unwrap();
    unfit.remove("f", RemoveMode::Any).await.unwrap();
    rig.sql("UPDATE volume SET created = 0");
    wait_for("the metrics", async || {
        metric("upkeep_failures_total") > Some(0)
            && metric("garbage_bytes") >= Some(LONG)
            && metric("garbage_age_seconds") > Some(0)
            && metric("backup_age_seconds") > Some(3600)
    })
    .await;

    let _fit = rig.other().await;
    wait_for("a backup", async || {
        metric("backup_age_seconds") < Some(3600)
    })
    .await;
    wait_for("the deletion", async || rig.blocks().is_empty()).await;
    assert_eq!(metric("database_errors_total"), Some(0));
    rig.sql("DELETE FROM stores");
    wait_for("an error", async || {
        metric("database_errors_total") > Some(0)
    })
    .await;
    drop(unfit);
    wait_for("its end", async || metric("backup_age_seconds").is_none()).await;
}

async fn damaged_slices_and_packs_keep_no_others_from_being_packed(server: Server) {
    let settings = FormatOptions {
        lease: Duration::from_secs(3600),
        ..FormatOptions::default()
    };
    let rig = Rig::format(server, &StoreOptions::new(), settings).await;
    rig.put("packed", "in a damaged pack".into()).await;
    rig.volume.compact().await.unwrap();
    rig.store.put(&rig.blocks()[0], "in a DAMAGED pack");
    for (name, len) in [("a", 10), ("damaged", 7), ("empty", 8), ("b", 10)] {
        rig.put(name, pattern(1, len)).await;
    }
    rig.sql(
        "UPDATE slices SET unused = size WHERE unused IS NOT NULL;
         UPDATE slices SET inline = id WHERE size = 7; UPDATE slices SET inline = NULL WHERE size = 8",
    );
    assert_fails(rig.volume.compact().await, "fsck");
    assert_eq!(rig.volume.status().await.unwrap().inline_bytes, 7 + 8);
    assert_eq!(rig.content("b").await, pattern(1, 10));
}
