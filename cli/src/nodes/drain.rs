//! The progress of `millpond node drain`.

use std::time::Duration;

use anyhow::bail;
use indicatif::{ProgressBar, ProgressStyle};
use millpond_net::control::ControlClient;
use millpond_proto::{MemberState, NodeId};
use tokio::time::sleep;

/// Interval between two requests for the node's progress.
// The node itself reports once a second.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until `node` has left the cluster, and shows how many blocks it has moved.
///
/// # Errors
/// If the node dies or is uncordoned, or if no coordinator answers.
pub(super) async fn wait(control: &ControlClient, node: NodeId) -> anyhow::Result<()> {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} blocks {wide_msg}")?;
    let bar = ProgressBar::new(0).with_style(style);
    bar.set_message(format!("moved from {node}"));
    let (mut process, mut moved_before) = (None, None);
    loop {
        let status = control.status().await?;
        let Some(member) = status.view.member(node) else {
            break;
        };
        // A service manager may have restarted the node already. The new process has another incarnation number.
        if *process.get_or_insert(member.incarnation) != member.incarnation {
            break;
        }
        match member.state {
            MemberState::Draining => {}
            MemberState::Left => break,
            MemberState::Dead => bail!(
                "{node} died before it had moved all its blocks: the new owners read the rest from the \
                 store"
            ),
            MemberState::Joining | MemberState::Active => {
                bail!("{node} was uncordoned, which ended the drain")
            }
        }
        if let Some(known) = status.nodes.iter().find(|known| known.node == node) {
            let stats = known.stats;
            // The count includes blocks that have followed earlier changes of the ring.
            let moved = stats
                .drained
                .saturating_sub(*moved_before.get_or_insert(stats.drained));
            bar.set_length(moved + stats.drain_left);
            bar.set_position(moved);
        }
        sleep(POLL_INTERVAL).await;
    }
    bar.finish_and_clear();
    Ok(())
}
