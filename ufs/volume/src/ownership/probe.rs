//! Finds out whether two URIs lead to the same objects: writes through one, and looks through the
//! other. Marks cannot prove that, since they can be rewritten, and differ between protocols.

use std::time::Duration;

use millpond_ufs::error::if_found;
use millpond_ufs::{RemoveMode, Ufs, UfsContext, UfsUri};
use tokio::time::timeout;

use super::known_stores;
use super::location::Location;
use crate::descriptor::{new_id, plain_options};
use crate::failure::{Failure, Result};
use crate::format::put_new;
use crate::{StoreOptions, Volume};

/// Longest wait for a known store, which may be out of reach from this host.
const REACH_TIMEOUT: Duration = Duration::from_secs(15);

/// The relation of a store to the one that its database knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    Same,
    Copy,
    /// The known store cannot be found from here, or the probe cannot be written.
    Unknown,
}

/// Compares the store of `volume` with the first known one that its `options` reach.
pub(crate) async fn relation(
    volume: &Volume,
    options: &StoreOptions,
    context: &UfsContext,
) -> Result<Relation> {
    let scheme = |uri: &str| UfsUri::parse(uri).ok().map(|uri| uri.scheme());
    let options = plain_options(options);
    for (_, place) in known_stores(volume).await? {
        // The options are those of one kind of store.
        if scheme(&place.uri) != scheme(volume.plain.uri()) {
            continue;
        }
        let reach = Box::pin(async {
            let store = millpond_ufs::open(&place.uri, &options, context.clone()).await?;
            let found = Location::find(&*store).await?;
            Ok::<_, Failure>(found.is_some_and(|it| it.is_same(&place)).then_some(store))
        });
        if let Ok(Ok(Some(known))) = timeout(REACH_TIMEOUT, reach).await {
            let probed = probe(&*volume.plain, &*known).await;
            return Ok(probed.unwrap_or(Relation::Unknown));
        }
    }
    Ok(Relation::Unknown)
}

async fn probe(here: &dyn Ufs, known: &dyn Ufs) -> Result<Relation> {
    let key = format!("probe-{}", new_id());
    put_new(here, &key, "Millpond deletes this at once.\n".to_owned()).await?;
    let found = known.stat(&key).await;
    here.remove(&key, RemoveMode::Member).await?;
    Ok(if_found(found)?.map_or(Relation::Copy, |_| Relation::Same))
}
