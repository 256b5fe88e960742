//! Divides the memory limit of a process among its clients.

use std::sync::Arc;
use std::time::Duration;

use millpond_client::{FileSystem, SourceBytes};
use parking_lot::Mutex;
use tokio::task::JoinSet;

/// Time between two divisions.
const INTERVAL: Duration = Duration::from_millis(500);
/// Clients that do not read get one of so many parts of the memory, all together.
const IDLE_DIVISOR: u64 = 8;

/// The memory for data of all clients of a process.
#[derive(Debug, Default, Clone)]
pub(crate) struct SharedMemory(Arc<Mutex<Shares>>);

#[derive(Debug, Default)]
struct Shares {
    /// The largest option `memory` of any client; `None` if none has it.
    limit: Option<u64>,
    clients: Vec<Share>,
    /// Runs from the second client on.
    watcher: JoinSet<()>,
}

#[derive(Debug)]
struct Share {
    client: FileSystem,
    /// The bytes that the client had read at the last division.
    read: SourceBytes,
    is_busy: bool,
}

impl SharedMemory {
    /// Takes the option `memory` of a client that is about to connect, and returns the limit of the process.
    pub(crate) fn limit(&self, option: Option<u64>) -> Option<u64> {
        let mut shares = self.0.lock();
        shares.limit = shares.limit.max(option);
        shares.limit
    }

    /// Gives `client` its share. Must be called in the runtime.
    pub(crate) fn add(&self, client: FileSystem) {
        let mut shares = self.0.lock();
        shares.clients.push(Share {
            read: client.sources(),
            is_busy: true,
            client,
        });
        shares.divide();
        if shares.clients.len() > 1 && shares.watcher.is_empty() {
            shares.watcher.spawn(follow_reads(Arc::clone(&self.0)));
        }
    }

    /// Forgets all clients, and the limit.
    pub(crate) fn clear(&self) {
        *self.0.lock() = Shares::default();
    }
}

impl Shares {
    /// Sets the sizes of the memory tiers, which together are as large as that of a single client.
    fn divide(&self) {
        // The newest client was configured with the present limit.
        let newest = self.clients.last();
        let all = newest.map_or(0, |share| share.client.memory().tier_capacity);
        let busy = self.clients.iter().filter(|share| share.is_busy).count() as u64;
        let idle = self.clients.len() as u64 - busy;
        let for_idle = if idle == 0 { 0 } else { all / IDLE_DIVISOR };
        for share in &self.clients {
            share.client.limit_memory_tier(match share.is_busy {
                true => (all - for_idle) / busy,
                false => for_idle / idle,
            });
        }
    }
}

/// Moves the memory to the clients that read. While none does, all keep their data.
async fn follow_reads(shares: Arc<Mutex<Shares>>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let mut shares = shares.lock();
        let has_read = |share: &Share| share.client.sources() != share.read;
        if shares.clients.iter().any(has_read) {
            for share in &mut shares.clients {
                (share.is_busy, share.read) = (has_read(share), share.client.sources());
            }
            shares.divide();
        }
    }
}
