//! Pinned loads: a `load --pin` of a path stands until the path is unpinned. Nodes count what they
//! have of it, and the leading coordinator has the rest loaded again.

use serde::{Deserialize, Serialize};

use crate::cached::Percent;
use crate::id::Epoch;
use crate::mount::MountPath;
use crate::mount_report::GoneSnapshot;

/// The start of the reason why a load fails for a file that finds no room.
pub const NO_ROOM: &str = "the cache did not keep all of it: there is no room";

/// A pinned load, as nodes know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadToKeep {
    /// Its file or directory.
    pub path: MountPath,
    /// Number of owners that keep each block.
    pub replicas: u8,
    /// Its number in a [`Census`]. It gets a new one after each job, so that no older count is used.
    pub stamp: u64,
}

/// All pinned loads, as nodes know them.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadsToKeep {
    /// The highest stamp that was given out.
    pub last_stamp: u64,
    /// The loads, sorted by their paths.
    pub loads: Vec<LoadToKeep>,
}

/// The bytes of the pinned loads that one node has as one of their ordered owners.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Census {
    /// The ring by which the node has counted.
    pub epoch: Epoch,
    /// It has counted all loads up to this stamp.
    pub last_stamp: u64,
    /// The stamps of those of which it has anything, with the bytes.
    pub bytes: Vec<(u64, u64)>,
}

/// The state of a pinned load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoadState {
    /// All copies are cached.
    Complete,
    /// The job that a user has ordered has not ended.
    Loading,
    /// The lacking copies are being loaded again, or soon will be.
    Restoring,
    /// Nothing is lost: copies have new owners, as after a cordon, and are on their way to them.
    Moving,
    /// A node is away, and may bring the lacking copies back.
    WaitsForNode,
    /// The nodes or the quota have no room for the lacking copies.
    DoesNotFit,
    /// There are fewer nodes than replicas.
    TooFewNodes,
    /// The last restore has failed for another reason than room.
    Failed,
    /// A cluster mount has `cache_restore=false`.
    RestoreOff,
    /// The token of the team that ordered it has expired or was revoked.
    TokenEnded,
    /// All copies are cached, but no new process can read them: their snapshot is gone.
    SnapshotGone,
    /// A node has not counted since the last change, or cannot count.
    #[serde(other)]
    Counting,
}

/// A pinned load, and how much of it is cached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedLoad {
    /// Its file or directory.
    pub path: MountPath,
    /// Number of copies of each block.
    pub replicas: u8,
    /// Its state.
    pub state: LoadState,
    /// Bytes of all ordered copies; `None` until a job has listed the files.
    pub wanted_bytes: Option<u64>,
    /// Bytes of those that the nodes had at the last count; `None` before the first.
    pub present_bytes: Option<u64>,
    /// The first failure of its last job.
    pub failure: Option<String>,
    /// Seconds until a restore is due, if one waits only for time to pass.
    #[serde(default)]
    pub restore_in_seconds: Option<u64>,
}

impl PinnedLoad {
    /// Reports whether copies lack that no user's job is loading.
    pub fn is_incomplete(&self) -> bool {
        match self.state {
            LoadState::Complete | LoadState::Loading | LoadState::Moving => false,
            LoadState::Counting => (self.present_bytes.zip(self.wanted_bytes))
                .is_some_and(|(present, wanted)| present < wanted),
            _ => true,
        }
    }

    /// Returns the state in words, such as `/data: 97 % of pinned bytes present, restoring`.
    pub fn describe(&self) -> String {
        format!("{}: {}", self.path, self.describe_state())
    }

    /// Returns the same without the path.
    pub fn describe_state(&self) -> String {
        let state = match self.state {
            LoadState::Complete => "complete".to_owned(),
            LoadState::Loading => "loading".to_owned(),
            LoadState::Restoring => "restoring".to_owned(),
            // The count leaves out the copies that are on their way.
            LoadState::Moving => return "moving to other nodes".to_owned(),
            LoadState::WaitsForNode => "waiting for a node that is away".to_owned(),
            LoadState::DoesNotFit => "does not fit".to_owned(),
            LoadState::TooFewNodes => "too few nodes".to_owned(),
            LoadState::Failed => match &self.failure {
                Some(failure) => format!("its restore has failed ({failure})"),
                None => "its restore has failed".to_owned(),
            },
            LoadState::RestoreOff => "restoring is off".to_owned(),
            LoadState::TokenEnded => "its token has ended".to_owned(),
            LoadState::SnapshotGone => "its snapshot is gone".to_owned(),
            LoadState::Counting => "counting".to_owned(),
        };
        match self.present_bytes.zip(self.wanted_bytes) {
            Some((present, wanted)) => {
                let share = Percent::of(present, wanted);
                format!("{share} of pinned bytes present, {state}")
            }
            None => state,
        }
    }

    /// Returns the advice for a load that [is incomplete](Self::is_incomplete).
    pub const fn remedy(&self) -> &'static str {
        match self.state {
            LoadState::DoesNotFit => "add cache nodes, raise cache_quota, or unpin something",
            LoadState::TooFewNodes => "start as many cache nodes as it has replicas",
            LoadState::Failed => "mend the cause and repeat `millpond load --pin`, or unpin it",
            LoadState::RestoreOff | LoadState::TokenEnded => "repeat `millpond load --pin`",
            LoadState::SnapshotGone => GoneSnapshot::REMEDY,
            LoadState::WaitsForNode => {
                "start that node, or remove it with `millpond node rm` to restore at once"
            }
            _ => "wait, or repeat `millpond load --pin` to restore at once",
        }
    }
}
