//! Decides which directories may be presumed, by the proofs that have followed earlier look-ups.
//! Pure: time is an argument.

use std::time::{Duration, Instant};

use hashlink::LinkedHashMap;
use millpond_proto::change::{common_ancestor, is_below, parent};

/// Time within which a proof has to follow the look-up of a directory.
pub(super) const PROOF_WAIT: Duration = Duration::from_secs(1);

/// Time for which a directory is presumed. After it, callers wait for the store.
const PRESUMED_FOR: Duration = Duration::from_millis(500);

/// Number of different directories that are proven after their look-ups before one is presumed.
const PROOFS_TO_PRESUME: u32 = 2;

/// Most such proofs that count. Each presumption without a proof takes one away.
const MAX_CREDIT: u32 = 8;

/// Time without a proof after which the earlier ones count no more.
const CREDIT_LIFETIME: Duration = Duration::from_secs(60);

/// Most directories that wait for a proof, of each kind.
const MAX_WAITING: usize = 256;

/// The directories that wait for a proof, and the tree in which proofs have come.
#[derive(Debug, Default)]
pub(in crate::metadata) struct ProofLedger {
    /// The directories for which the store was asked, with the time. The oldest is first.
    looked_up: LinkedHashMap<String, Instant>,
    /// The directories that were presumed without a request, with the time.
    presumed: LinkedHashMap<String, Instant>,
    tree: Option<ProvenTree>,
}

#[derive(Debug)]
struct ProvenTree {
    root: String,
    /// The directory that was proven last after its look-up.
    latest: String,
    credit: u32,
    /// The time of the last proof of any directory in it.
    proven_at: Instant,
}

/// The permission to presume a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Presumption {
    pub(super) valid: Duration,
    /// True if the caller has to see to the check that follows without a proof.
    pub(super) is_new: bool,
}

impl ProofLedger {
    /// Records that the store was asked for the directory `dir`.
    pub(super) fn note_look_up(&mut self, dir: &str, now: Instant) {
        self.presumed.remove(dir);
        self.looked_up.insert(dir.to_owned(), now);
        if self.looked_up.len() > MAX_WAITING {
            self.looked_up.pop_front();
        }
    }

    /// Records that the store has shown an entry of `dir`. Returns false if nobody looks up
    /// directories, so that proofs are of no use.
    pub(super) fn note_proof(&mut self, dir: &str, now: Instant) -> bool {
        if self.tree.is_none() && self.looked_up.is_empty() {
            return false;
        }
        let mut deepest_awaited = None;
        for dir in std::iter::successors(Some(dir), |dir| parent(dir)) {
            let asked_at = self.looked_up.remove(dir).max(self.presumed.remove(dir));
            if asked_at.is_some_and(|at| now - at <= PROOF_WAIT) {
                deepest_awaited = deepest_awaited.or(Some(dir));
            }
        }
        self.tree.take_if(|it| now - it.proven_at > CREDIT_LIFETIME);
        if let Some(dir) = deepest_awaited {
            let tree = self.tree.get_or_insert_with(|| ProvenTree {
                root: dir.to_owned(),
                latest: String::new(),
                credit: 0,
                proven_at: now,
            });
            tree.credit = MAX_CREDIT.min(tree.credit + u32::from(tree.latest != dir));
            tree.root = common_ancestor(&tree.root, dir).to_owned();
            dir.clone_into(&mut tree.latest);
        }
        if let Some(tree) = self.tree.as_mut().filter(|it| it.holds(dir)) {
            tree.proven_at = now;
        }
        true
    }

    /// Reports whether `path` lies in or above a tree whose directories are being proven. A program that
    /// looks after a pause of their `lifetime` gets the answer of the store.
    pub(super) fn expects_proof(&self, path: &str, lifetime: Duration, now: Instant) -> bool {
        self.tree.as_ref().is_some_and(|tree| {
            tree.credit >= PROOFS_TO_PRESUME
                && now - tree.proven_at < lifetime.min(PROOF_WAIT)
                && (tree.holds(path) || is_below(&tree.root, path))
        })
    }

    /// Has `dir` presumed, unless that has lasted too long or too many wait for their proofs.
    pub(super) fn presume(&mut self, dir: &str, now: Instant) -> Option<Presumption> {
        let since = self.presumed.get(dir).copied();
        if since.is_none() {
            (self.presumed.len() < MAX_WAITING)
                .then(|| self.presumed.insert(dir.to_owned(), now))?;
        }
        let valid = PRESUMED_FOR.saturating_sub(now - since.unwrap_or(now));
        (!valid.is_zero()).then_some(Presumption {
            valid,
            is_new: since.is_none(),
        })
    }

    /// Reports whether `dir` was presumed, and neither a file nor the store has confirmed it since.
    pub(super) fn is_presumed(&self, dir: &str) -> bool {
        self.presumed.contains_key(dir)
    }

    /// Reports whether `dir` has been presumed for too long without a proof.
    pub(super) fn is_overdue(&self, dir: &str, now: Instant) -> bool {
        let since = self.presumed.get(dir);
        since.is_some_and(|at| now - *at >= PROOF_WAIT)
    }

    /// Records that no proof has come for the presumed `dir`. Unless the store has answered for it,
    /// nothing is presumed until proofs have come again.
    pub(super) fn end_unproven(&mut self, dir: &str, is_checked: bool) {
        self.presumed.remove(dir);
        match &mut self.tree {
            Some(tree) if is_checked => tree.credit = tree.credit.saturating_sub(1),
            _ => self.tree = None,
        }
    }
}

impl ProvenTree {
    fn holds(&self, path: &str) -> bool {
        path == self.root || is_below(path, &self.root)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(1);

    fn after_opens(dirs: &[&str], now: Instant) -> ProofLedger {
        let mut ledger = ProofLedger::default();
        for dir in dirs {
            ledger.note_look_up(dir, now);
            assert!(ledger.note_proof(dir, now));
        }
        ledger
    }

    #[test]
    fn proofs_are_expected_only_in_the_tree_of_recent_opens_in_different_directories() {
        let now = Instant::now();
        let ledger = after_opens(&["/d/set/1", "/d/set/2"], now);
        assert!(ledger.expects_proof("/d/set/3/a", TTL, now));
        assert!(!ledger.expects_proof("/d/out", TTL, now));
        assert!(!ledger.expects_proof("/d/set/3", TTL, now + TTL));
        let same = after_opens(&["/d/set"; 5], now);
        assert!(!same.expects_proof("/d/set/3", TTL, now));
    }

    #[test]
    fn a_directory_is_presumed_briefly_and_checked_unless_it_is_proven() {
        let now = Instant::now();
        let mut ledger = after_opens(&["/d/1", "/d/2"], now);
        for dir in ["/d/3", "/d/4"] {
            assert!(ledger.presume(dir, now).unwrap().is_new);
        }
        ledger.note_proof("/d/3/deeper", now);
        assert_eq!(ledger.presume("/d/4", now + PRESUMED_FOR), None);
        assert!(!ledger.is_overdue("/d/3", now + PROOF_WAIT));
        assert!(ledger.is_overdue("/d/4", now + PROOF_WAIT));
    }
}
