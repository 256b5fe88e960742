//! Makes and restores backups of the state, and defines their file.

use std::sync::Arc;
use std::time::SystemTime;

use millpond_proto::wire::pb;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ControlService;
use super::audit::audited;
use super::rights::{now_ms, sha256};
use crate::authority;
use crate::engine::ClusterOp;
use crate::engine::backup::Backup;
use crate::engine::state::NOT_BOOTSTRAPPED;
use crate::failure::Failure;

/// The format of backup files that this release writes, and the latest that it reads.
const FILE_FORMAT: u32 = 1;

/// A backup as JSON.
#[derive(Serialize, Deserialize)]
struct BackupFile {
    /// The format.
    millpond_backup: u32,
    /// The time of the backup, in RFC 3339.
    created: String,
    /// The [`checksum`] of `state`.
    sha256: String,
    state: Value,
}

impl ControlService {
    /// Returns the text of a backup with all acknowledged changes.
    pub(super) async fn make_backup(&self, by: String) -> Result<String, Failure> {
        // The caller gets every secret, which the audit must show.
        self.context
            .propose(audited(ClusterOp::AuditOnly, by, "backup made"))
            .await?;
        encode(&*self.present_state()?).map_err(|error| Failure::internal(error.to_string()))
    }

    /// Restores a backup, unless the request is a dry run. Returns the changes in words.
    pub(super) async fn restore_backup(
        &self,
        request: &pb::RestoreRequest,
        by: String,
    ) -> Result<Vec<String>, Failure> {
        let (backup, created) = decode(&request.backup)?;
        self.context.consensus.catch_up().await?;
        let changes = backup.changes_from(&*self.present_state()?)?;
        if request.dry_run || changes.is_empty() {
            return Ok(changes);
        }
        if self.view()?.members.is_empty() {
            // Restored nodes get as much time to report as after an election.
            self.context.liveness.lock().reset();
        }
        let restore = ClusterOp::Restore {
            backup,
            now_ms: now_ms(),
        };
        self.context
            .propose(audited(
                restore,
                by,
                format!("backup of {created} restored"),
            ))
            .await?;
        Ok(changes)
    }

    fn present_state(&self) -> Result<Arc<Backup>, Failure> {
        let state = self.context.consensus.state().backup.clone();
        state.ok_or(NOT_BOOTSTRAPPED)
    }
}

fn encode(backup: &Backup) -> serde_json::Result<String> {
    let mut state = serde_json::to_value(backup)?;
    serde_json::to_string_pretty(&BackupFile {
        millpond_backup: FILE_FORMAT,
        created: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
        sha256: checksum(&mut state),
        state,
    })
}

/// Checks the text of a backup, and returns its state and its time.
fn decode(text: &str) -> Result<(Box<Backup>, String), Failure> {
    let mut file: BackupFile = serde_json::from_str(text).map_err(|error| {
        Failure::invalid(format!(
            "the file is not a complete output of `millpond backup`: {error}"
        ))
    })?;
    if file.millpond_backup > FILE_FORMAT {
        return Err(Failure::invalid(
            "a later release made this backup: upgrade the coordinators",
        ));
    }
    let damaged =
        |why: String| Failure::invalid(format!("the backup is damaged ({why}): use another one"));
    if checksum(&mut file.state) != file.sha256 {
        return Err(damaged("it does not match its checksum".to_owned()));
    }
    let backup: Box<Backup> =
        serde_json::from_value(file.state).map_err(|error| damaged(error.to_string()))?;
    // No coordinator could start with an unusable authority in its log.
    authority::from_recorded(&backup.ca_pem, &backup.ca_key_pem.0)
        .map_err(|error| damaged(error.to_string()))?;
    Ok((backup, file.created))
}

/// Returns a hash of `state` that does not depend on white space or the order of keys.
fn checksum(state: &mut Value) -> String {
    state.sort_all_objects();
    sha256(&state.to_string())
}
