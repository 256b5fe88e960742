//! Look-ups and reads while the client and its node are short of CPU time.

use tokio::time::timeout;

use super::node::{Cluster, Manner};
use super::*;

/// Longer than a look-up or a read waits for a node in calm.
const BEYOND_PATIENCE: Duration = Duration::from_secs(4);

/// Starts a node that has TCP, and a new client. The store has the files `f` and `g`.
async fn cluster(is_starved: bool) -> Cluster {
    cluster_with(is_starved, Duration::from_secs(60)).await
}

async fn cluster_with(is_starved: bool, deadline: Duration) -> Cluster {
    let (store, uri) = fresh_store();
    store.put("f", "1");
    store.put("g", "2");
    let config = ClientConfig {
        silence: Duration::from_secs(20),
        deadline,
        ..small()
    };
    let cluster = Cluster::start_with(1, &uri, true, &[], config).await;
    cluster.runtime.set_short_of_cpu(is_starved);
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_new_client_waits_for_a_stalled_node_if_it_is_starved_too() {
    let cluster = cluster(true).await;
    let file = cluster.fs.open("/data/f").await.unwrap();
    let frozen = cluster.nodes[0].freeze();
    let mut read = std::pin::pin!(file.read(0, 1));
    assert!(timeout(BEYOND_PATIENCE / 2, &mut read).await.is_err());
    drop(frozen);
    assert_eq!(read.await.unwrap(), "1");
}

#[tokio::test(start_paused = true)]
async fn a_starved_client_leaves_a_stalled_node_before_its_read_runs_out_of_time() {
    let cluster = cluster_with(true, Duration::from_secs(10)).await;
    let file = cluster.fs.open("/data/f").await.unwrap();
    let _frozen = cluster.nodes[0].freeze();
    assert_eq!(file.read(0, 1).await.unwrap(), "1");
}

#[tokio::test(start_paused = true)]
async fn a_late_look_up_goes_to_the_store_in_calm_but_not_in_overload() {
    let cluster = cluster(false).await;
    cluster.nodes[0].behave(Manner::Hesitant);
    let in_calm = timeout(BEYOND_PATIENCE, cluster.fs.stat("/data/g")).await;
    assert_eq!(in_calm.unwrap().unwrap().size, 1);
    cluster.runtime.set_short_of_cpu(true);
    let mut waiting = std::pin::pin!(cluster.fs.stat("/data/f"));
    assert!(timeout(BEYOND_PATIENCE, &mut waiting).await.is_err());
    cluster.nodes[0].behave(Manner::Good);
    assert_eq!(waiting.await.unwrap().size, 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_refuses_look_ups_is_asked_again_but_waited_for_only_once() {
    let cluster = cluster(false).await;
    let node = &cluster.nodes[0];
    node.behave(Manner::Quarantined);
    cluster.fs.stat("/data/f").await.unwrap();
    assert!(node.questions() > 1);
    let health = node.health(&cluster.fs);
    wait_for("the end of the wait", || !health.record_refusal()).await;
    let before = node.questions();
    cluster.fs.stat("/data/g").await.unwrap();
    // After each look-up, the client also asks the node whether it has an outdated answer.
    assert!(node.questions() <= before + 3);
}

#[tokio::test(start_paused = true)]
async fn a_look_up_finds_out_for_later_ones_that_a_node_is_frozen() {
    let cluster = cluster(false).await;
    cluster.fs.stat("/data/f").await.unwrap();
    let _frozen = cluster.nodes[0].freeze();
    cluster.fs.stat("/data/g").await.unwrap();
    assert!(cluster.nodes[0].health(&cluster.fs).is_suspect());
    let late = || cluster.metric("millpond_client_fallbacks_total{reason=\"slow\"}");
    let before = late();
    cluster.fs.stat("/data/h").await.unwrap_err();
    assert_eq!(late(), before);
}
