//! Declares silent nodes dead, unless their silence has another likely cause.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_proto::{ClusterView, NodeId};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, timeout};

use crate::engine::ClusterOp;
use crate::service::CoordinatorContext;
use crate::service::audit::audited;

/// Declares nodes dead that sent no heartbeat for `death_timeout`, while this coordinator leads.
pub(super) async fn declare_dead_nodes(context: Arc<CoordinatorContext>) {
    let death_timeout = context.config.death_timeout;
    // Well below half the timeout: `NodeLiveness::sweep` takes a longer gap for a stall of this process.
    let period = (context.scale_timeout(death_timeout) / 10)
        .clamp(Duration::from_millis(5), Duration::from_millis(500));
    let mut ticks = tokio::time::interval(period);
    // The sweeps that a stalled process missed need not be made up for.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let stop = &context.stop;
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let Ok(view) = context.consensus.view() else {
            continue;
        };
        // A restored backup brings the factor of its cluster.
        let death_timeout = context.scale_timeout(death_timeout);
        context.liveness.lock().set_death_timeout(death_timeout);
        if !context.consensus.is_leader() {
            context.liveness.lock().reset();
            continue;
        }
        // The lock is released at once: every heartbeat needs it, and the proposal below may take seconds.
        let overdue = context.liveness.lock().sweep(&view, Instant::now());
        let overdue = without_running(&context, &view, overdue, period).await;
        if overdue.is_empty() {
            continue;
        }
        let names: Vec<_> = overdue.iter().map(|(node, _)| node.to_string()).collect();
        let names = names.join(", ");
        tracing::warn!(nodes = names, silent_for = ?death_timeout, "no heartbeat: declared dead");
        let deaths = overdue.iter();
        let deaths = deaths.map(|&(node, incarnation)| ClusterOp::MarkDead { node, incarnation });
        let by = format!("coordinator {}", context.consensus.id());
        let what = format!("{names} declared dead after {death_timeout:?} without a heartbeat");
        // One command for all: nodes that fall silent together leave the ring in one epoch, so blocks move once.
        let mark = audited(ClusterOp::Batch(deaths.collect()), by, what);
        match context.propose(mark).await {
            // Counted only after the commit: a death that was not recorded is proposed again.
            Ok(_) => {
                let mut liveness = context.liveness.lock();
                for (node, _) in overdue {
                    liveness.record_death(node, Instant::now());
                }
            }
            Err(error) => {
                tracing::warn!(nodes = names, %error, "death not recorded, will try again");
            }
        }
    }
}

/// Leaves out those of the `overdue` nodes that may be overloaded, or that this coordinator may be
/// unable to hear, if their ports confirm that within `patience`.
async fn without_running(
    context: &CoordinatorContext,
    view: &ClusterView,
    overdue: Vec<(NodeId, u64)>,
    patience: Duration,
) -> Vec<(NodeId, u64)> {
    let now = Instant::now();
    let may_be_deaf = !overdue.is_empty() && context.liveness.lock().may_be_deaf(view, now);
    let if_dead = |(node, incarnation)| async move {
        let may_be_overloaded = context.liveness.lock().may_be_overloaded(view, node, now);
        let confirms = async {
            let member = view.member(node);
            let member = member.filter(|_| may_be_overloaded || may_be_deaf)?;
            let port = TcpStream::connect(&member.addr).await.ok()?;
            if !may_be_overloaded {
                wait_for_close(port).await;
            }
            Some(())
        };
        let is_running = matches!(timeout(patience, confirms).await, Ok(Some(())));
        (!is_running).then_some((node, incarnation))
    };
    let dead = futures::future::join_all(overdue.into_iter().map(if_dead)).await;
    dead.into_iter().flatten().collect()
}

/// Ends an unused connection, and waits until the other side has done so too. The kernel accepts
/// connections for a frozen process, but does not close them.
async fn wait_for_close(mut connection: TcpStream) {
    // An error is the other side's close, too.
    let _ = connection.shutdown().await;
    let _ = tokio::io::copy(&mut connection, &mut tokio::io::sink()).await;
}
