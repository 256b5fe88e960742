//! Resolves the name of a store once for all connections that are opened together.
//!
//! A burst of reads opens hundreds, and EC2 drops what exceeds 1,024 DNS packets a second.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use object_store::client::{DnsFuture, DnsResolver};
use rand::seq::SliceRandom as _;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::time::Instant;

/// Time for which connections share a look-up. Short, since S3 names other servers each time.
const SHARED_FOR: Duration = Duration::from_secs(2);

type LookUp = Shared<BoxFuture<'static, Result<Vec<IpAddr>, Arc<io::Error>>>>;

/// The latest look-ups of one HTTP client, by name, each with its beginning.
// The lock of the standard library, because `DnsResolver` demands one that survives a panic.
#[derive(Debug, Default)]
pub(super) struct SharedResolver(Mutex<HashMap<String, (Instant, LookUp)>>);

impl SharedResolver {
    /// Returns the recent look-up of `host`, or a new one if there is none or it has failed.
    fn look_up(&self, host: &str) -> LookUp {
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|_, (began, look_up)| {
            began.elapsed() < SHARED_FOR && !matches!(look_up.peek(), Some(Err(_)))
        });
        let (_, look_up) = recent.entry(host.to_owned()).or_insert_with(|| {
            let asking = tokio::net::lookup_host((host.to_owned(), 0)).map(|found| {
                let found = found.map_err(Arc::new)?;
                Ok(found.map(|addr| addr.ip()).collect())
            });
            (Instant::now(), asking.boxed().shared())
        });
        look_up.clone()
    }
}

impl DnsResolver for SharedResolver {
    /// Returns the addresses in a random order, which spreads connections over all of them.
    fn resolve(&self, host: &str) -> DnsFuture {
        let look_up = self.look_up(host);
        Box::pin(async {
            let failed = |error: Arc<io::Error>| io::Error::new(error.kind(), error.to_string());
            let mut addresses = look_up.await.map_err(failed)?;
            addresses.shuffle(&mut rand::rng());
            Ok(addresses)
        })
    }
}

impl Resolve for SharedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let found = DnsResolver::resolve(self, name.as_str());
        Box::pin(async {
            let addresses = found.await?.into_iter().map(|ip| SocketAddr::new(ip, 0));
            Ok(Box::new(addresses) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_look_up_is_shared_for_a_moment_unless_it_fails() {
        let resolver = SharedResolver::default();
        let is_known = |host| resolver.look_up(host).peek().is_some();
        let first = resolver.look_up("127.0.0.1");
        assert!(first.ptr_eq(&resolver.look_up("127.0.0.1")));
        assert_eq!(first.await.unwrap(), [IpAddr::from([127, 0, 0, 1])]);
        assert!(is_known("127.0.0.1"));
        tokio::time::advance(SHARED_FOR).await;
        assert!(!is_known("127.0.0.1"));
        // This fails without a query.
        resolver.look_up("\0").await.unwrap_err();
        assert!(!is_known("\0"));
    }

    #[tokio::test(start_paused = true)]
    async fn each_address_of_a_shared_look_up_comes_first_at_times() {
        let all = [1, 2, 3].map(|host| IpAddr::from([127, 0, 0, host]));
        let look_up = futures::future::ok(all.to_vec()).boxed().shared();
        let recent = HashMap::from([("store".to_owned(), (Instant::now(), look_up))]);
        let resolver = SharedResolver(Mutex::new(recent));
        let mut firsts = std::collections::BTreeSet::new();
        for _ in 0..200 {
            firsts.insert(DnsResolver::resolve(&resolver, "store").await.unwrap()[0]);
        }
        assert_eq!(firsts, all.into());
    }
}
