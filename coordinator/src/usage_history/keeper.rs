//! The tasks that write the history, and copy that of the other coordinators. Each ends when
//! `context.stop` is cancelled.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use millpond_proto::clock::unix_ms;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::hour::HourlyUsage;
use crate::service::CoordinatorContext;

/// Pause between two writes of the present hour, and between two requests for the files of others.
/// The loss of a leader costs the usage of at most two.
const PAUSE: Duration = Duration::from_secs(20);

/// Interval at which the end of an hour, or of the lead, is noticed.
const TICK: Duration = Duration::from_millis(250);

/// Writes the usage while this coordinator leads, and once more when that ends.
pub(crate) async fn record_history(context: Arc<CoordinatorContext>) {
    // `None` while another one leads.
    let mut written_at: Option<Instant> = None;
    let mut has_failed = false;
    loop {
        let is_stopped = context.stop.is_cancelled();
        let now_ms = unix_ms(SystemTime::now());
        let mut due = Vec::new();
        {
            let mut ledger = context.usage.lock();
            due.extend(ledger.take_ended_hour(now_ms));
            if is_stopped || !context.consensus.is_leader() {
                due.extend(written_at.take().map(|_| ledger.end(now_ms)));
            } else if written_at.is_none_or(|at| at.elapsed() >= PAUSE) {
                written_at = Some(Instant::now());
                ledger.begin(now_ms);
                due.push(ledger.present_hour(now_ms));
            }
        }
        if !due.is_empty() {
            let stored = store(&context, due).await;
            if let (Err(error), false) = (&stored, has_failed) {
                tracing::warn!(%error, "cannot write the history of usage: reports will have a gap");
            }
            has_failed = stored.is_err();
        }
        if is_stopped {
            return;
        }
        context.stop.run_until_cancelled(sleep(TICK)).await;
    }
}

/// Copies the files that the other coordinators have and this one lacks: at intervals, and at once
/// when another one begins to lead.
pub(crate) async fn copy_history(context: Arc<CoordinatorContext>) {
    let consensus = &context.consensus;
    let copying = async {
        loop {
            let leader = consensus.leader();
            let members = consensus.group_members();
            for member in members.iter().filter(|it| it.id != consensus.id()) {
                if let Err(error) = copy_from(&context, &member.addr).await {
                    tracing::debug!(%error, "the history of usage is not copied yet");
                }
            }
            let copied_at = Instant::now();
            while copied_at.elapsed() < PAUSE && consensus.leader() == leader {
                sleep(TICK).await;
            }
            // A leader that has stepped down is still writing its last file.
            sleep(2 * TICK).await;
        }
    };
    context.stop.run_until_cancelled(copying).await;
}

/// Copies some files of the coordinator at `addr`.
async fn copy_from(context: &Arc<CoordinatorContext>, addr: &str) -> anyhow::Result<()> {
    let own = Arc::clone(context);
    let names = spawn_blocking(move || own.usage_files.names()).await??;
    let files = context.peers.copy_usage(addr, names).await?;
    let hours = Vec::from_iter(files.values().filter_map(|it| HourlyUsage::decode(it)));
    if !hours.is_empty() {
        store(context, hours).await?;
    }
    Ok(())
}

async fn store(context: &Arc<CoordinatorContext>, hours: Vec<HourlyUsage>) -> io::Result<()> {
    let context = Arc::clone(context);
    spawn_blocking(move || (context.usage_files).store(&hours, unix_ms(SystemTime::now()))).await?
}
