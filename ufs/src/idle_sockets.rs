//! Bounds the connections that the HTTP clients of all stores keep for later requests. Pure.
//!
//! A client tells nobody which connections it keeps. But it has no more of them than it has lately
//! had requests at once, so those are counted.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Time after which a client closes an idle connection.
// Common stores, and the proxies in front of them, close connections later than this.
pub(crate) const IDLE: Duration = Duration::from_secs(15);

/// Time after which such a connection is certainly closed. A client looks once in [`IDLE`].
const CLOSED: Duration = IDLE.saturating_mul(2);

/// Connections that a client may keep whatever the others have, so that a program which reads one
/// file after the other never pays a handshake for each.
const OWN_CONNECTIONS: u32 = 1;

/// The connections that HTTP clients keep.
#[derive(Debug, Default)]
pub(crate) struct IdleSockets {
    /// Most connections of all clients together.
    pub(crate) limit: u32,
    by_client: HashMap<usize, Kept>,
}

#[derive(Debug, Clone, Copy)]
struct Kept {
    count: u32,
    /// The last time at which the client has needed all of them.
    needed_at: Instant,
}

impl IdleSockets {
    /// Notes that `client` sends one of `requests` that are in flight at its store. Reports whether
    /// it may keep the connection afterwards.
    pub(crate) fn may_keep(&mut self, client: usize, requests: u32, now: Instant) -> bool {
        (self.by_client).retain(|_, kept| now.duration_since(kept.needed_at) < CLOSED);
        let own = self.by_client.get(&client).map_or(0, |kept| kept.count);
        if requests < own {
            return true;
        }
        let others = self.by_client.values().map(|kept| kept.count).sum::<u32>() - own;
        let allowed = self.limit.saturating_sub(others).max(OWN_CONNECTIONS);
        let kept = Kept {
            count: requests.min(allowed).max(own),
            needed_at: now,
        };
        self.by_client.insert(client, kept);
        requests <= kept.count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_keep_what_they_need_until_others_have_the_limit() {
        let mut sockets = IdleSockets {
            limit: 100,
            ..IdleSockets::default()
        };
        let start = Instant::now();
        let mut kept = |client, now| {
            (1..=64)
                .filter(|requests| sockets.may_keep(client, *requests, now))
                .count()
        };
        assert_eq!([1, 2, 3, 1].map(|it| kept(it, start)), [64, 36, 1, 64]);
        assert_eq!(kept(1, start + IDLE), 64);
        assert_eq!(kept(3, start + CLOSED), 36, "the second has closed its own");
    }
}
