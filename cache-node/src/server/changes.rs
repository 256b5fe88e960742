//! Takes the changes that clients announce, under each path that shows their files.

use std::time::Duration;

use millpond_names::TurnRequest;
use millpond_names::calls::changes::AboutChanges;
use millpond_net::tls::PeerIdentity;
use millpond_proto::PathChange;
use millpond_proto::wire::call::NO_MOUNT;
use millpond_proto::wire::query::decode;

use super::access::check_path_access;
use super::calls::admit;
use super::{NodeService, RequestRefusal};
use crate::catalog::Depth;

impl NodeService {
    /// Carries out an encoded call about changes, and returns its encoded answer.
    pub(super) async fn run_change_call(
        &self,
        caller: &PeerIdentity,
        call: &[u8],
    ) -> Result<Vec<u8>, RequestRefusal> {
        let waiting = |mut numbers: Vec<u64>| {
            numbers.retain(|number| !self.metadata.turns.is_granted(*number));
            numbers
        };
        Ok(match admit(caller, decode(call).ok(), NO_MOUNT)? {
            AboutChanges::Begin(call, to) => {
                let numbers = call.turns.iter().map(|turn| turn.number).collect();
                self.update_pending(caller, call.begun, call.ended, call.origin, call.turns)
                    .await?;
                to.encode(&waiting(numbers))
            }
            AboutChanges::AwaitTurn(call, to) => {
                let number = call.turn.number;
                check_access(caller, &call.turn.paths)?;
                self.ask_for_turn(call.turn);
                self.metadata.turns.wait(number).await;
                to.encode(&waiting(vec![number]))
            }
            AboutChanges::AskFate(call, to) => {
                check_path_access(caller, &call.path)?;
                to.encode(&self.metadata.fate(&call))
            }
            AboutChanges::FillAndDescribe(call, to) => {
                to.encode(&self.fill_and_describe(caller, call).await?)
            }
        }?)
    }

    /// Ends the calls `ended` of the client `origin`, queues `turns`, and makes the changes pending
    /// that it has `begun`. Returns when no client of this node caches their paths any more.
    pub(super) async fn update_pending(
        &self,
        caller: &PeerIdentity,
        begun: Vec<(u64, PathChange)>,
        ended: Vec<u64>,
        origin: u64,
        turns: Vec<TurnRequest>,
    ) -> Result<(), RequestRefusal> {
        // All are checked first, so that a refused request changes nothing.
        check_access(caller, begun.iter().map(|(_, change)| change))?;
        check_access(caller, turns.iter().flat_map(|turn| &turn.paths))?;
        for number in ended {
            self.metadata.end_changes(origin, number);
            self.metadata.end_changes(alias_origin(origin), number);
            self.metadata.turns.end(number);
        }
        for turn in turns {
            self.ask_for_turn(turn);
        }
        self.begin_under_all_paths(begun, origin).await;
        Ok(())
    }

    /// Queues `turn` in each mount that shows its files.
    fn ask_for_turn(&self, mut turn: TurnRequest) {
        let aliases = turn.paths.iter().flat_map(|it| self.aliases_of(it));
        turn.paths.extend(aliases.collect::<Vec<_>>());
        self.metadata.turns.ask(turn);
    }

    /// Forgets `changes` of the client `origin` in each mount that shows their files. With
    /// `publish`, waits until this node's clients have done so too.
    pub(super) async fn forget_under_all_paths(
        &self,
        changes: &[PathChange],
        origin: u64,
        publish: bool,
    ) {
        let aliases: Vec<_> = changes.iter().flat_map(|it| self.aliases_of(it)).collect();
        tokio::join!(
            self.metadata.forget_announced(changes, origin, publish),
            self.metadata
                .forget_announced(&aliases, alias_origin(origin), publish),
        );
        // The refresh of a tree is followed by listings, which cost the store less.
        for change in changes.iter().chain(&aliases).filter(|it| !it.recursive) {
            self.suspect_change(change);
        }
    }

    /// Makes the changes that the client `origin` has `begun` pending, in each mount that shows
    /// their files.
    async fn begin_under_all_paths(&self, begun: Vec<(u64, PathChange)>, origin: u64) {
        let mut aliases = Vec::new();
        for (number, change) in &begun {
            aliases.extend(self.aliases_of(change).into_iter().map(|it| (*number, it)));
        }
        let all: Vec<_> = begun.iter().chain(&aliases).cloned().collect();
        tokio::join!(
            self.metadata.begin_changes(begun, origin),
            self.metadata.begin_changes(aliases, alias_origin(origin)),
        );
        for (_, change) in &all {
            self.suspect_change(change);
        }
    }

    /// Has the cached files checked that `change` concerns, as soon as it is not pending.
    fn suspect_change(&self, change: &PathChange) {
        let (placement, depth) = (self.view.load(), Depth::of_change(change.recursive));
        if let Some((mount, below)) = placement.view().mounts.resolve(&change.path)
            && self.quotas.catalog.has_files_at(mount.id, below, depth)
        {
            self.suspects.add(mount.id, below, depth, Duration::ZERO);
        }
    }

    /// Returns `change` under the other paths of its files. Nodes find these, because a writer's
    /// token may not cover the other mounts.
    fn aliases_of(&self, change: &PathChange) -> Vec<PathChange> {
        self.view.load().aliases().of_change(change).collect()
    }
}

/// Refuses a caller that may not use the path of one of `changes`.
fn check_access<'a>(
    caller: &PeerIdentity,
    changes: impl IntoIterator<Item = &'a PathChange>,
) -> Result<(), RequestRefusal> {
    let mut changes = changes.into_iter();
    changes.try_for_each(|change| check_path_access(caller, &change.path))
}

/// Returns the id under which the changes of the client `origin` are announced for their other
/// paths. It is not the client's own, so that the client and its kernel are told like any other.
const fn alias_origin(origin: u64) -> u64 {
    !origin
}
