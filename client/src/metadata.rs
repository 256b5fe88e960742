//! Attributes and directories by path: cached here, and forgotten everywhere when they change.
//!
//! | module | holds |
//! |---|---|
//! | `cache` | attributes and pages of listings, for a limited time |
//! | `lookup`, `listing` | questions to the stores, each asked once for all waiting callers |
//! | `owner`, `late_owner` | the same questions to the cache node that owns a directory; when the store is asked in its place |
//! | `flat_trees` | requests to a node that it list a tree, or a page of it |
//! | `path_proofs` | directories that are not looked up, because their files prove them |
//! | `expired_files` | attributes that a read renews |
//! | `without_lease` | the answers that serve one `open` while nothing can be cached |
//! | `outage`, `last_known` | stores that are down; the expired answers that serve meanwhile |
//! | `object_info`, `new_keys` | headers and user metadata of objects; objects that a HEAD finds without a look-up |
//! | `name_search` | look-ups of new names, many of which one request answers |
//! | `seen`, `markers` | the cached entries that changes begin with; directories that have a marker object |
//! | `unfinished_renames` | directories to which a rename is still copying |
//! | `own_changes`, `announcements` | changes of this client: forgotten here, and reported to the nodes in batches |
//! | `remote_changes`, `change_feed` | changes of other clients: received with a lease, and passed on to followers |
//! | `watched_paths`, `stalls` | the directories for which writers wait for this client; the time that it loses itself |

pub(crate) mod announcements;
pub(crate) mod append_note;
pub(crate) mod cache;
pub(crate) mod change_feed;
mod expired_files;
pub(crate) mod flat_trees;
pub(crate) mod key_answers;
mod last_known;
mod late_owner;
pub(crate) mod listing;
pub(crate) mod lookup;
mod markers;
pub(crate) mod name_search;
mod new_keys;
pub(crate) mod object_info;
pub(crate) mod outage;
pub(crate) mod own_changes;
pub(crate) mod owner;
mod path_proofs;
pub(crate) mod remote_changes;
pub(crate) mod seen;
mod stalls;
pub(crate) mod turns;
mod unfinished_renames;
pub(crate) mod unlinks;
mod watched_paths;
mod without_lease;

use std::sync::{Arc, Weak};

use millpond_proto::MetadataTrust;
use millpond_proto::change::PathChange;
use tokio_util::sync::CancellationToken;

use crate::cluster::ClusterService;
use crate::cluster::hedge_budget::HedgeBudget;
use crate::coherence::Coherence;
use crate::flights::SharedCalls;
use crate::shareable::shareable;
use announcements::{Announcements, MissedObserver};
use cache::MetadataCache;
use change_feed::ChangeFeed;
use listing::{EarnedListings, ListingObserver, Listings, Walks};
use lookup::{LookupKey, LookupOutcome};
use markers::MarkedDirectories;
use name_search::GroupKey;

/// Metadata of one client: its cache, and its questions and changes in flight.
#[derive(Debug)]
pub struct MetadataService {
    cluster: Arc<ClusterService>,
    pub(crate) coherence: Arc<Coherence>,
    pub(crate) cache: MetadataCache,
    /// Look-ups in flight.
    lookups: Arc<SharedCalls<LookupKey, LookupOutcome>>,
    /// Listings in flight.
    listings: Arc<Listings>,
    earned: EarnedListings,
    pub(crate) walks: Walks,
    /// First requests in flight for objects of gateways, by path.
    new_keys: Arc<SharedCalls<String, Option<()>>>,
    proofs: parking_lot::Mutex<path_proofs::ProofLedger>,
    last_answers: parking_lot::Mutex<without_lease::LastAnswers>,
    /// Groups of names that are being listed.
    groups: Arc<SharedCalls<GroupKey, ()>>,
    /// Passes changes on to followers.
    pub(crate) feed: ChangeFeed,
    pub(crate) announcements: Arc<Announcements>,
    /// The budget for questions to stores in place of overloaded nodes.
    hedges: parking_lot::Mutex<HedgeBudget>,
    outages: outage::Outages,
    /// Cancelled when nobody waits for the first lease any more.
    first_lease: CancellationToken,
    /// Held while the node is told of watched paths, so that callers share the next message.
    watch_turn: tokio::sync::Mutex<()>,
    unlinks: unlinks::Unlinks,
    /// Directories that remain when their last entry is removed.
    pub(crate) marked: MarkedDirectories,
    pub(crate) suspects: unfinished_renames::Suspects,
}

shareable!(MetadataService {
    cluster,
    coherence,
    cache,
    lookups,
    listings,
    earned,
    walks,
    new_keys,
    proofs,
    last_answers,
    groups,
    feed,
    announcements,
    hedges,
    outages,
    first_lease,
    watch_turn,
    unlinks,
    marked,
    suspects
});

impl MetadataService {
    /// Returns the service with an empty cache. `observer` gets the file names of each directory that is listed to its
    /// end.
    pub(crate) fn new(cluster: Arc<ClusterService>, observer: ListingObserver) -> Arc<Self> {
        let config = &cluster.config;
        let trust = MetadataTrust {
            mode: config.metadata_mode,
            ttl: config.metadata_ttl,
        };
        let coherence = Arc::new(Coherence::new(cluster.peers.is_some(), cluster.timeouts()));
        Arc::new_cyclic(|service: &Weak<Self>| Self {
            cache: MetadataCache::new(
                cluster.config.metadata_memory,
                trust,
                &cluster.snapshot(),
                Arc::clone(&coherence),
            ),
            coherence,
            lookups: SharedCalls::new(),
            listings: Listings::new(observer),
            earned: EarnedListings::new(),
            walks: Walks::default(),
            new_keys: SharedCalls::new(),
            proofs: Default::default(),
            last_answers: Default::default(),
            groups: SharedCalls::new(),
            feed: ChangeFeed::new(),
            announcements: Announcements::new(
                Arc::clone(&cluster),
                publisher(Weak::clone(service)),
            ),
            hedges: Default::default(),
            outages: outage::Outages::default(),
            first_lease: CancellationToken::new(),
            watch_turn: tokio::sync::Mutex::default(),
            unlinks: unlinks::Unlinks::default(),
            marked: MarkedDirectories::default(),
            suspects: Default::default(),
            cluster,
        })
    }
}

/// Returns a function that publishes a change, as long as `service` lives.
fn publisher(service: Weak<MetadataService>) -> MissedObserver {
    Box::new(move |change| {
        if let Some(service) = service.upgrade() {
            service.publish(change);
        }
    })
}

/// Returns the change of `path` alone, without anything below it.
pub(crate) fn change_of(path: &str) -> PathChange {
    PathChange {
        path: path.to_owned(),
        recursive: false,
    }
}
