//! Tells a database from its older copies, which would delete blocks that the later one needs.
//!
//! Each session and each backup is a *step*. The database counts them, and the store is told the
//! count once that is durable. So only a copy from before some step has counted fewer.

use std::time::Duration;

use millpond_proto::ErrorKind;
use millpond_ufs::{Attributes, Condition};
use tokio::time::{sleep, timeout};

use crate::Volume;
use crate::database::Access;
use crate::descriptor::read_short;
use crate::failure::{Failure, Result};

/// The object with the id of the volume and the count.
const STEP: &str = "database-step";

/// Longest time by which a step delays its session or backup.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two looks whether another process has stored a later step meanwhile.
const OVERTAKEN_POLL: Duration = Duration::from_millis(700);

/// Reads of the object while other processes replace it.
const MAX_READS: u32 = 8;

/// Counts a step. A failure is only logged, since a volume must open on a full disk too.
pub(crate) async fn advance(volume: &Volume) {
    let step = Box::pin(async {
        let counted = volume.database.transact(Access::Housekeeping, |tx| {
            tx.value::<i64>("UPDATE history SET step = step + 1 RETURNING step", ())
        });
        let step = counted.await?.unwrap_or_default();
        volume.database.sync().await?;
        let text = format!("{} {step}\n", volume.descriptor.id);
        let attributes = Attributes::default();
        let stored = (volume.plain).put(STEP, text.into(), &attributes, &Condition::Any);
        // Google takes one write a second to a name, and many workers may start together.
        let overtaken = async {
            loop {
                sleep(OVERTAKEN_POLL).await;
                if Box::pin(stored_step(volume))
                    .await
                    .is_ok_and(|it| it >= step)
                {
                    break;
                }
            }
        };
        tokio::select! {
            stored = stored => drop(stored?),
            () = overtaken => {}
        }
        Ok::<_, Failure>(())
    });
    let error = match timeout(STEP_TIMEOUT, step).await {
        Ok(Ok(())) => return,
        Ok(Err(failure)) => failure.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    tracing::warn!(%error, "{STEP} is not renewed, so older copies of the database may be accepted");
}

/// Refuses a database that has counted fewer steps than its store knows of.
pub(crate) async fn check(volume: &Volume) -> Result<()> {
    // The store comes first, because other processes go on counting.
    let stored = Box::pin(stored_step(volume)).await?;
    let counted = volume.database.transact(Access::LookUp, |tx| {
        tx.value::<i64>("SELECT step FROM history", ())
    });
    if counted.await?.unwrap_or_default() >= stored {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "{} is an older copy of its database; use the later one. If that is lost, `millpond volume \
         restore --force` loads the last backup, and `millpond volume adopt --force` keeps this copy",
        volume.database.address
    )))
}

/// Makes this database the latest one. All others are then older copies.
pub(super) async fn overtake(volume: &Volume) -> Result<()> {
    let stored = Box::pin(stored_step(volume)).await?;
    let raised = volume.database.transact(Access::Housekeeping, move |tx| {
        tx.run("UPDATE history SET step = ?1 WHERE step < ?1", [stored])
    });
    raised.await?;
    advance(volume).await;
    Ok(())
}

/// Returns the count in the store; 0 if it has none, or one from before a restore.
async fn stored_step(volume: &Volume) -> Result<i64> {
    let mut reads = 1;
    let bytes = loop {
        match read_short(&*volume.plain, STEP).await {
            Err(failure) if failure.kind() == ErrorKind::NotFound => return Ok(0),
            Err(failure) if failure.kind() == ErrorKind::Stale && reads < MAX_READS => reads += 1,
            read => break read?.0,
        }
    };
    let text = String::from_utf8_lossy(&bytes);
    let step = text.strip_prefix(volume.descriptor.id.as_str());
    Ok(step.and_then(|step| step.trim().parse().ok()).unwrap_or(0))
}
