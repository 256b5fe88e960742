//! The state of each store, as the requests of nodes and clients show it. No request is made for it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{MountId, NodeId};

/// Most nodes that a sentence names.
const MAX_NAMED_NODES: usize = 5;

crate::named_enum! {
    /// The state of a store. Later states are worse.
    #[derive(Default, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
    pub enum StoreState {
        /// It has had no request for a minute.
        #[default]
        Idle = "idle",
        /// It answers.
        Ok = "ok",
        /// Clients or gateways have lately read it themselves, past the cache nodes.
        Bypassed = "bypassed",
        /// It asks for fewer requests.
        Throttling = "throttling",
        /// It refuses the credentials or the access, or is full.
        Refusing = "refusing",
        /// It cannot be reached, does not answer, or answers with errors of its own.
        Failing = "failing",
    }
}

impl StoreState {
    /// The states that an operator should look into.
    pub const FAULTS: [Self; 3] = [Self::Throttling, Self::Refusing, Self::Failing];

    /// Returns the advice for a store in this state; `None` if it needs none.
    pub const fn remedy(self) -> Option<&'static str> {
        match self {
            Self::Idle | Self::Ok => None,
            Self::Bypassed => Some(
                "such reads are not cached; if they should be, give the mount credentials with which the nodes can make them",
            ),
            Self::Throttling => Some(
                "lower the mount's option concurrency or ufs_requests, or ask the provider for more",
            ),
            Self::Refusing => {
                Some("check the mount's credentials and their rights, and the store's free space")
            }
            Self::Failing => {
                Some("check that the store is up and has its bucket, and that these hosts reach it")
            }
        }
    }
}

/// Numbers of requests that stores did not serve. Each retry counts.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoreErrors {
    /// Requests that got no answer, or an error of the store itself.
    pub failed: u64,
    /// Requests that were refused for their credentials, their rights, or lack of space.
    pub refused: u64,
    /// Requests that the store asked to be sent later.
    pub throttled: u64,
}

impl StoreErrors {
    /// Returns the numbers that `combine` makes of each of these and the same one of `other`.
    #[must_use]
    pub fn zip(&self, other: &Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            failed: combine(self.failed, other.failed),
            refused: combine(self.refused, other.refused),
            throttled: combine(self.throttled, other.throttled),
        }
    }

    /// Counts a request that showed `state`.
    pub const fn count(&mut self, state: StoreState) {
        match state {
            StoreState::Failing => self.failed += 1,
            StoreState::Refusing => self.refused += 1,
            StoreState::Throttling => self.throttled += 1,
            StoreState::Idle | StoreState::Ok | StoreState::Bypassed => {}
        }
    }
}

/// The word of one process that a store is in trouble.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreComplaint {
    /// The mount of the store.
    pub mount: MountId,
    /// One of [`StoreState::FAULTS`], or [`StoreState::Bypassed`]. [`StoreState::Ok`] says that
    /// readers mostly wait for the store to confirm their files.
    pub state: StoreState,
    /// Time since the first error. Durations need no agreement of clocks.
    pub duration: Duration,
    /// The last error, free of secrets.
    pub last_error: String,
    /// Time since the last error.
    pub error_age: Duration,
}

impl StoreComplaint {
    /// Returns the complaint with these fields.
    pub const fn new(
        mount: MountId,
        state: StoreState,
        duration: Duration,
        last_error: String,
        error_age: Duration,
    ) -> Self {
        Self {
            mount,
            state,
            duration,
            last_error,
            error_age,
        }
    }
}

/// The state of the store of one mount, over all nodes and clients.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoreHealth {
    /// The path of the mount.
    pub mount: String,
    /// The worst state that a node or client sees.
    pub state: StoreState,
    /// The start of the trouble, in Unix milliseconds; `None` without any.
    pub since_ms: Option<u64>,
    /// The nodes that see this trouble.
    pub nodes: Vec<NodeId>,
    /// Number of clients that see it.
    pub clients: u64,
    /// The last error; `None` without trouble.
    pub last_error: Option<String>,
    /// True if the readers of some client mostly wait for the store to confirm their files.
    pub slow_opens: bool,
}

impl StoreHealth {
    /// Returns the finding of [`slow_opens`](Self::slow_opens) and its remedy, for the mount of a
    /// cluster or one without any.
    pub fn advice(&self, is_in_cluster: bool) -> Option<(String, String)> {
        let mount = self.slow_opens.then_some(&self.mount)?;
        let command = match is_in_cluster {
            true => format!("run `millpond mounts update {mount} --option metadata_ttl=1h`"),
            false => "mount it with `--option metadata_ttl=1h`".to_owned(),
        };
        Some((
            format!(
                "readers of {mount} spend most of their time asking its store whether files have changed"
            ),
            format!(
                "{command}; changes that other tools make in the store then take up to an hour to show"
            ),
        ))
    }

    /// Says what is wrong at `now_ms`, for how long, and where; `None` if nothing is. The words
    /// have no names of files or clients, so everybody may see them.
    pub fn describe(&self, now_ms: u64) -> Option<String> {
        let seconds = now_ms.saturating_sub(self.since_ms?) / 1000;
        let time = match seconds {
            0..120 => format!("{seconds} s"),
            120..7200 => format!("{} min", seconds / 60),
            _ => format!("{} h", seconds / 3600),
        };
        let state = match self.state {
            StoreState::Failing => "failing".to_owned(),
            StoreState::Bypassed => "read past the cache".to_owned(),
            other => format!("{} requests", other.name()),
        };
        let (mount, places) = (&self.mount, self.places());
        Some(format!(
            "store of {mount} has been {state} for {time}, on {places}"
        ))
    }

    /// Names the nodes and counts the clients that see the trouble.
    fn places(&self) -> String {
        let mut places = Vec::new();
        match self.nodes.len() {
            0..=MAX_NAMED_NODES => places.extend(self.nodes.iter().map(NodeId::to_string)),
            many => places.push(format!("{many} nodes")),
        }
        match self.clients {
            0 => {}
            1 => places.push("1 client".to_owned()),
            many => places.push(format!("{many} clients")),
        }
        let last = places.pop().unwrap_or_else(|| "cache jobs".to_owned());
        match places.is_empty() {
            true => last,
            false => format!("{} and {last}", places.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_says_what_since_when_and_where() {
        let mut health = StoreHealth {
            mount: "/data".to_owned(),
            ..StoreHealth::default()
        };
        assert_eq!(health.describe(9000), None);
        health.state = StoreState::Refusing;
        health.since_ms = Some(1000);
        health.nodes = vec![NodeId(1), NodeId(3)];
        health.clients = 2;
        assert_eq!(
            health.describe(9000).unwrap(),
            "store of /data has been refusing requests for 8 s, on node-1, node-3 and 2 clients"
        );
        health.state = StoreState::Failing;
        health.nodes = (1..=200).map(NodeId).collect();
        health.clients = 0;
        assert_eq!(
            health.describe(601_000).unwrap(),
            "store of /data has been failing for 10 min, on 200 nodes"
        );
    }
}
