//! Lets the changes of one path take turns between the clients of a cluster.
//!
//! A client asks all nodes in *rounds*, and calls the store after a round in which each has granted
//! its turn. So two clients exclude each other as long as they both reach any one node.
//!
//! Nodes may get requests in different orders, and grant different ones. So each round gives up the
//! grants of the last, and all nodes prefer the same request: the oldest. Clocks decide only that
//! order, and never whether two changes may run.

use std::time::{Duration, Instant};

use hashlink::LinkedHashSet;
use millpond_proto::PathChange;
use serde::{Deserialize, Serialize};

/// Number of ended calls that are remembered, because a request can arrive after its end.
const REMEMBERED_ENDS: usize = 4096;

/// One round of a call's request for its turn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnRequest {
    /// The random number of the call.
    pub number: u64,
    /// The id of the client. Its own calls do not wait for each other.
    pub client: u64,
    /// The time of the first round by the client's clock, in microseconds since 1970.
    pub since_us: u64,
    /// Grows with each round, and is [`RUNNING`](Self::RUNNING) once the call has its turn.
    pub round: u32,
    /// False if the call may run beside others that are not exclusive either.
    pub is_exclusive: bool,
    /// The files and trees that the call changes.
    pub paths: Vec<PathChange>,
}

impl TurnRequest {
    /// The round of a call that has its turn. Every node grants it, also one that has restarted.
    pub const RUNNING: u32 = u32::MAX;

    fn excludes(&self, other: &Self) -> bool {
        let overlaps = |own: &PathChange| {
            let mut theirs = other.paths.iter();
            theirs.any(|it| it.concerns(&own.path) || own.concerns(&it.path))
        };
        self.client != other.client
            && (self.is_exclusive || other.is_exclusive)
            && self.paths.iter().any(overlaps)
    }

    const fn rank(&self) -> (u64, u64) {
        (self.since_us, self.number)
    }
}

/// The calls that have their turn at one node, and those that wait for it.
#[derive(Debug)]
pub struct TurnQueue {
    /// Time after which a client that has not asked again counts as dead.
    lifetime: Duration,
    /// The oldest first.
    entries: Vec<Entry>,
    ended: LinkedHashSet<u64>,
}

#[derive(Debug)]
struct Entry {
    request: TurnRequest,
    is_granted: bool,
    expires: Instant,
}

impl TurnQueue {
    /// Returns an empty queue, whose requests end `lifetime` after they were last made.
    pub fn new(lifetime: Duration) -> Self {
        Self {
            lifetime,
            entries: Vec::new(),
            ended: LinkedHashSet::new(),
        }
    }

    /// Takes `request`, which may repeat a round or arrive after a later one. Reports whether
    /// another call may have got its turn by that.
    pub fn ask(&mut self, request: TurnRequest, now: Instant) -> bool {
        let before = self.entries.len();
        self.entries.retain(|entry| now < entry.expires);
        let mut has_freed = self.entries.len() < before;
        let expires = now + self.lifetime;
        let place = self
            .entries
            .binary_search_by_key(&request.rank(), |entry| entry.request.rank());
        match place {
            _ if self.ended.contains(&request.number) => {}
            Ok(at) if request.round <= self.entries[at].request.round => {
                self.entries[at].expires = expires;
            }
            Ok(at) => {
                has_freed |= self.entries[at].is_granted;
                self.entries.remove(at);
                self.insert(at, request, expires);
            }
            Err(at) => self.insert(at, request, expires),
        }
        has_freed && self.grant_waiting()
    }

    /// Ends the call `number`. Reports whether another one has got its turn by that.
    pub fn end(&mut self, number: u64) -> bool {
        self.ended.insert(number);
        if self.ended.len() > REMEMBERED_ENDS {
            self.ended.pop_front();
        }
        let before = self.entries.len();
        self.entries.retain(|entry| entry.request.number != number);
        self.entries.len() < before && self.grant_waiting()
    }

    /// Reports whether the call `number` has its turn at this node.
    pub fn is_granted(&self, number: u64) -> bool {
        let mut entries = self.entries.iter();
        entries.any(|entry| entry.request.number == number && entry.is_granted)
    }

    fn insert(&mut self, at: usize, request: TurnRequest, expires: Instant) {
        let entry = Entry {
            is_granted: request.round == TurnRequest::RUNNING || self.is_free(&request, at),
            request,
            expires,
        };
        self.entries.insert(at, entry);
    }

    /// Reports whether neither a granted call nor one of the first `older` excludes `request`.
    fn is_free(&self, request: &TurnRequest, older: usize) -> bool {
        let mut entries = self.entries.iter().enumerate();
        !entries.any(|(at, it)| (at < older || it.is_granted) && it.request.excludes(request))
    }

    /// Grants the waiting calls that are free now, and reports whether there were any.
    fn grant_waiting(&mut self) -> bool {
        let mut has_granted = false;
        for at in 0..self.entries.len() {
            if !self.entries[at].is_granted && self.is_free(&self.entries[at].request, at) {
                self.entries[at].is_granted = true;
                has_granted = true;
            }
        }
        has_granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFETIME: Duration = Duration::from_secs(10);

    /// Returns the first round of the call `number`, which is also its client and its time.
    fn request(number: u64, path: &str) -> TurnRequest {
        TurnRequest {
            number,
            client: number,
            since_us: number,
            round: 0,
            is_exclusive: true,
            paths: vec![PathChange {
                path: path.trim_end_matches('/').to_owned(),
                recursive: path.ends_with('/'),
            }],
        }
    }

    fn granted(queue: &TurnQueue) -> Vec<u64> {
        (0..10).filter(|it| queue.is_granted(*it)).collect()
    }

    #[test]
    fn calls_wait_in_order_and_only_for_their_own_paths() {
        let mut queue = TurnQueue::new(LIFETIME);
        for (number, path) in (1..).zip(["/d/f", "/d/", "/d/g", "/dd"]) {
            queue.ask(request(number, path), Instant::now());
        }
        assert_eq!(granted(&queue), [1, 4]);
        assert!(queue.end(1));
        assert_eq!(granted(&queue), [2, 4]);
        assert!(queue.end(2));
        assert_eq!(granted(&queue), [3, 4]);
    }

    #[test]
    fn plain_uploads_run_together_and_so_do_the_calls_of_one_client() {
        let mut queue = TurnQueue::new(LIFETIME);
        for (number, client, is_exclusive) in
            [(1, 1, false), (2, 2, false), (3, 3, true), (4, 3, true)]
        {
            let request = TurnRequest {
                client,
                is_exclusive,
                ..request(number, "/f")
            };
            queue.ask(request, Instant::now());
        }
        assert_eq!(granted(&queue), [1, 2]);
        queue.end(1);
        queue.end(2);
        assert_eq!(granted(&queue), [3, 4]);
    }

    #[test]
    fn only_a_later_round_gives_a_grant_up_to_an_older_call() {
        let mut queue = TurnQueue::new(LIFETIME);
        let now = Instant::now();
        for number in [2, 1, 2] {
            queue.ask(request(number, "/f"), now);
        }
        assert_eq!(granted(&queue), [2]);
        let next = TurnRequest {
            round: 1,
            ..request(2, "/f")
        };
        assert!(queue.ask(next, now));
        assert_eq!(granted(&queue), [1]);
    }

    #[test]
    fn neither_a_dead_client_nor_a_late_request_holds_a_path() {
        let mut queue = TurnQueue::new(LIFETIME);
        let now = Instant::now();
        queue.end(1);
        for number in [1, 2, 3] {
            queue.ask(request(number, "/f"), now);
        }
        queue.ask(request(3, "/f"), now + LIFETIME / 2);
        assert_eq!(granted(&queue), [2]);
        queue.ask(request(3, "/f"), now + LIFETIME);
        assert_eq!(granted(&queue), [3]);
    }
}
