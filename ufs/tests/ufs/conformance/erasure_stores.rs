//! Erasure-coded stores, with all disks and without each choice of as many as their parity.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use millpond_ufs::UfsError;
use millpond_ufs::erasure::ErasureStore;

use super::super::erasure::disks::{Disks, URI, choices};
use super::stores::{ROOT, Store, Stores};

/// A store that the test fills on all disks, while its mounts lack some.
struct Degraded {
    whole: Arc<ErasureStore>,
    disks: Disks,
}

/// Returns stores of 2+1 and 4+2. The rule that writes thousands of files gets only one, see
/// [`long_listings_need_no_particular_disk`].
pub(crate) async fn erasure(rule: &str) -> Stores {
    let mut stores = Vec::<Box<dyn Store>>::new();
    for (data, parity) in [(2, 1), (4, 2)] {
        for absent in choices(data + parity, parity).chain([Vec::new()]) {
            let mut disks = Disks::formatted(data, parity).await;
            let whole = disks.store().await;
            for place in absent {
                disks.paths[place].set_extension("missing");
            }
            stores.push(Box::new(Degraded { whole, disks }));
            if rule.starts_with("long_listings") {
                return Stores(stores);
            }
        }
    }
    Stores(stores)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_listings_need_no_particular_disk() {
    for store in erasure("").await.0 {
        super::suite::long_listings_have_pages_with_each_name_once(&*store).await;
    }
}

fn finish(change: impl Future<Output = Result<(), UfsError>>) {
    // Tokio would otherwise wait for the blocked test to yield.
    futures::executor::block_on(tokio::task::unconstrained(change)).unwrap();
}

impl Store for Degraded {
    fn put(&self, key: &str, data: &[u8]) {
        finish(
            self.whole
                .put(&format!("{ROOT}/{key}"), Bytes::copy_from_slice(data)),
        );
    }

    fn delete(&self, key: &str) {
        finish(self.whole.delete(&format!("{ROOT}/{key}")));
    }

    fn uri(&self) -> String {
        format!("{URI}/{ROOT}")
    }

    fn options(&self) -> BTreeMap<String, String> {
        self.disks.options()
    }
}
