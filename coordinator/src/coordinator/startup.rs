//! Brings a coordinator into its group, and records the identity and the certificate authority of a new cluster.

use std::path::Path;
use std::time::Duration;

use millpond_net::ca::ClusterCa;
use millpond_net::tls::PeerRole;
use millpond_process::{Readiness, UsageError};
use millpond_proto::{BlockSize, ClusterId};
use tokio::time::timeout;

use crate::authority;
use crate::config::FirstStart;
use crate::engine::{ClusterOp, SecretText};
use crate::failure::Failure;
use crate::founding::{GroupSearch as _, GroupSeeker};
use crate::raft::{Consensus, GroupStanding};
use crate::service::CoordinatorContext;

/// Pause between two attempts to reach the group.
const RETRY: Duration = Duration::from_millis(500);

/// Enters or founds the group as the settings say, and waits until the cluster has its id and its
/// certificate authority. Returns that id. `readiness` shows what the coordinator waits for.
pub(super) async fn enter_cluster(
    context: &CoordinatorContext,
    dir: &Path,
    readiness: &Readiness,
) -> anyhow::Result<ClusterId> {
    let consensus = &context.consensus;
    match &context.config.first_start {
        FirstStart::Alone => {
            let alone = [(consensus.id(), context.advertised.clone())];
            consensus.found_group(alone.into()).await?;
        }
        FirstStart::Together { peers, own_index } => {
            let seeker = GroupSeeker {
                own: &peers[*own_index],
                peers,
            };
            let report_reason = |why: &str| readiness.set_not_ready(why);
            seeker
                .find_or_found_group(consensus, &*context.peers, report_reason)
                .await?;
        }
        FirstStart::Enter(addrs) => enter_group(context, addrs, readiness).await?,
        FirstStart::Wait => wait_until_added(context, readiness).await?,
    }
    consensus.record_entered().await?;
    let (cluster, authority) = wait_for_identity(context, dir, readiness).await?;
    use_authority(context, &authority)?;
    if cluster.timeouts() != consensus.timeouts {
        tracing::warn!(
            own = consensus.timeouts.patience(),
            founded_with = cluster.timeouts().patience(),
            "nodes and clients keep the --patience of the cluster's first start"
        );
    }
    Ok(cluster)
}

/// Shows nodes and clients a certificate that `authority` signed from now on.
pub(super) fn use_authority(
    context: &CoordinatorContext,
    authority: &ClusterCa,
) -> Result<(), Failure> {
    let own = authority.issue(PeerRole::Coordinator);
    let served = own.and_then(|own| context.peers.serve_cluster(&own));
    served.map_err(authority::unusable)
}

/// Asks the coordinators at `addrs` in turn until the group has added this one.
async fn enter_group(
    context: &CoordinatorContext,
    addrs: &[String],
    readiness: &Readiness,
) -> Result<(), Failure> {
    let consensus = &context.consensus;
    let mut last_error = String::new();
    // Any member of the group will do: it passes the request on to the leader.
    for addr in addrs.iter().cycle() {
        // An earlier start may have been accepted already.
        if consensus.standing().await? == GroupStanding::Voter {
            break;
        }
        readiness.set_not_ready("entering the group of coordinators");
        let entered = context
            .peers
            .request_entry(addr, consensus.id(), &context.advertised);
        match entered.await {
            Ok(()) => break,
            Err(error) => {
                let error = error.to_string();
                if error != last_error {
                    tracing::warn!(error, "not in the group yet, will keep trying");
                    last_error = error;
                }
            }
        }
        tokio::time::sleep(RETRY).await;
    }
    Ok(())
}

/// Waits until an operator adds this coordinator to a group with `millpond coordinators add`.
async fn wait_until_added(
    context: &CoordinatorContext,
    readiness: &Readiness,
) -> Result<(), Failure> {
    let addr = &context.advertised;
    if context.consensus.standing().await? != GroupStanding::Voter {
        tracing::info!(addr, "waiting for `millpond coordinators add {addr}`");
        readiness.set_not_ready("waiting for `millpond coordinators add`");
    }
    while context.consensus.standing().await? != GroupStanding::Voter {
        tokio::time::sleep(RETRY).await;
    }
    Ok(())
}

/// Waits until the replicated state has the cluster's id and its authority, and returns them. If this coordinator
/// leads, it records what is missing.
async fn wait_for_identity(
    context: &CoordinatorContext,
    dir: &Path,
    readiness: &Readiness,
) -> anyhow::Result<(ClusterId, ClusterCa)> {
    let consensus = &context.consensus;
    let requested = context.config.block_size;
    let mut published = consensus.published();
    let mut waited = false;
    loop {
        // Acknowledged entries may be in the log and not applied yet. Without them a leader would take a cluster for a
        // new one.
        let caught_up = consensus.is_leader() && consensus.catch_up().await.is_ok();
        if caught_up {
            match record_missing_identity(consensus, requested, dir).await {
                Ok(()) => {}
                // Another coordinator leads by now, for example. It records the identity, and this one reads it.
                Err(error) if error.kind().is_transient() => {
                    tracing::warn!(%error, "the cluster's identity is not recorded yet");
                }
                Err(error) => return Err(error.into()),
            }
        }
        // Copied at once: a borrowed value blocks the state machine, which sends the next one.
        let (view, cert, key) = {
            let state = published.borrow_and_update();
            (
                state.view.clone(),
                state.ca_pem.clone(),
                state.ca_key.clone(),
            )
        };
        let follows = !consensus.is_leader() && consensus.leader().is_some();
        if let (true, Some(view), Some(cert), Some(key)) = (caught_up || follows, view, cert, key) {
            if let Some(requested) = requested
                && requested != view.block_size
            {
                let message = format!(
                    "block size {requested} differs from the cluster's {}: the block size is fixed \
                     at bootstrap, by the first start; leave out --block-size, or make a new cluster \
                     with another --data-dir",
                    view.block_size
                );
                return Err(UsageError::new(message).into());
            }
            // The key is in the log on the disks of a majority, so the file of an earlier release has become useless.
            authority::remove_old_file(dir);
            return Ok((view.cluster, authority::from_recorded(&cert, &key.0)?));
        }
        // Only after a wait without news. A healthy group is faster, and health checks would show the wrong reason.
        if waited {
            readiness.set_not_ready("waiting for a majority of the group of coordinators");
        }
        waited |= timeout(RETRY, published.changed()).await.is_err();
    }
}

/// Records the cluster's id, block size and authority in the replicated state, each only if it is missing there. `dir`
/// may hold the authority's key file of an earlier release.
async fn record_missing_identity(
    consensus: &Consensus,
    requested: Option<BlockSize>,
    dir: &Path,
) -> Result<(), Failure> {
    if consensus.view().is_err() {
        let cluster = ClusterId::with_timeouts(rand::random(), consensus.timeouts);
        let block_size = requested.unwrap_or_default();
        let bootstrap = ClusterOp::Bootstrap {
            cluster,
            block_size,
        };
        consensus.propose(bootstrap).await?.result?;
        consensus.note_founding();
        tracing::info!(%cluster, %block_size, "new cluster");
    }
    let known = {
        let state = consensus.state();
        if state.ca_key.is_some() {
            return Ok(());
        }
        // Earlier releases recorded the certificate, and kept the key in a file.
        state.ca_pem.clone()
    };
    let cluster = consensus.view()?.cluster;
    let authority = authority::load_or_create(dir, &cluster, known.as_deref())?;
    let record = ClusterOp::AuthorityKey {
        ca_pem: known.map_or_else(|| authority.cert_pem().to_owned(), |pem| pem.to_string()),
        key_pem: SecretText(authority.key_pem().to_owned()),
    };
    consensus.propose(record).await?.result?;
    tracing::info!("the cluster's certificate authority is recorded");
    Ok(())
}

/// Logs the clients whose lease of locks dates from a smaller `--patience`, and may not outlast an election.
pub(super) fn warn_of_short_leases(context: &CoordinatorContext) {
    let lease_ms = context.scale_timeout(context.config.lock_lease).as_millis() as u64;
    let needed_ms = lease_ms.min(3 * context.consensus.timeouts.election().as_millis() as u64);
    let locks = context.consensus.locks().borrow().clone();
    let short = locks
        .sessions()
        .values()
        .filter(|it| it.lease_ms < needed_ms);
    let clients: Vec<_> = short.map(|it| &it.client).collect();
    if !clients.is_empty() {
        tracing::warn!(
            ?clients,
            "these clients would lose their locks in an election with this --patience: restart them once the leader has it"
        );
    }
}
