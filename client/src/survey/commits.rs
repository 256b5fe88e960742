//! Finds the cached commits of a model hub, which cannot list its repositories itself.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use millpond_names::calls::trees::CachedCommits;
use millpond_net::block_client::PeerAddr;
use millpond_ufs::hub::HubMount;

use crate::cluster::ClusterService;

/// Longest wait for a node. It goes through all its files of the hub.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the directories of the commits below `dir` of which any node that answers has a file.
/// Returns `None` unless `dir` lies above the repositories of a hub, in a cluster.
pub(crate) async fn cached_commits(cluster: &ClusterService, dir: &str) -> Option<Vec<String>> {
    let (snapshot, peers) = (cluster.snapshot(), cluster.peers.as_ref()?);
    let (mount, below) = snapshot.view().mounts.resolve(dir)?;
    HubMount::of(&mount.ufs).filter(|hub| hub.is_above_repositories(below))?;
    let call = &CachedCommits {
        mount: mount.id,
        dir: below.to_owned(),
    };
    let ask = |node: PeerAddr| async move {
        let client = &peers.client;
        let answer = client.call(&node, call.clone(), ANSWER_TIMEOUT);
        answer.await.unwrap_or_default()
    };
    let answers = join_all(snapshot.view().serving().map(PeerAddr::from).map(ask)).await;
    let commits: BTreeSet<_> = answers.into_iter().flatten().collect();
    Some(commits.iter().map(|it| mount.path.join(it)).collect())
}
