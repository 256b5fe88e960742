//! Reads into the caller's memory, of versions that were listed earlier. The Python package tests nodes on this host.

use millpond_proto::ErrorKind;

use super::node::{BLOCK, Cluster};
use super::*;

#[tokio::test]
async fn a_buffer_longer_than_the_clients_memory_is_filled_up_to_the_end_of_the_file() {
    let (store, uri) = fresh_store();
    let content = pattern(1, 3 * ClientConfig::MIN_MEMORY + 5);
    store.put("f", content.clone());
    let config = ClientConfig {
        memory: ClientConfig::MIN_MEMORY,
        ..ClientConfig::default()
    };
    let file = standalone(&uri, config).await.open("/f").await.unwrap();
    let mut buffer = vec![0; content.len()];
    let len = file.read_into(7, &mut buffer).await.unwrap();
    assert!(buffer[..len] == content[7..]);
    assert_eq!(file.read_into(u64::MAX, &mut buffer).await.unwrap(), 0);
    assert!(file.map(0..10).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_listed_version_is_read_as_far_as_it_is_cached_after_it_was_replaced() {
    let (store, uri) = fresh_store();
    let content = pattern(1, 4 * BLOCK);
    let version = store.put("f", content.clone());
    let cluster = Cluster::start(2, &uri).await;
    let open = || {
        cluster
            .fs
            .reading()
            .open_listed("/data/f", version.clone(), 4 * BLOCK)
    };
    let ranges = [
        (open().await.unwrap(), 1..BLOCK + 1),
        (open().await.unwrap(), BLOCK..BLOCK + 9),
    ];
    let loaded = cluster.fs.load_ranges(&ranges).await.unwrap();
    assert_eq!(
        (loaded.blocks, loaded.filled, loaded.bytes),
        (2, 2, 2 * BLOCK)
    );

    // The nodes of these tests keep no bytes, so the client's own memory stands in for them.
    open().await.unwrap().read(BLOCK - 50, 100).await.unwrap();
    store.put("f", pattern(2, 4 * BLOCK));
    let (file, mut buffer) = (open().await.unwrap(), [0; 100]);
    file.read_into(BLOCK - 50, &mut buffer).await.unwrap();
    assert_eq!(buffer, content[BLOCK as usize - 50..][..100]);
    let error = file.read_into(3 * BLOCK, &mut buffer).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Stale);
}
