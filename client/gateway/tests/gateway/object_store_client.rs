//! The crate `object_store` as a client, as in Polars, DataFusion and Lance.

use futures::TryStreamExt as _;
use millpond_s3_fixture::pattern;
use object_store::aws::AmazonS3Builder;
use object_store::path::Path;
use object_store::{Error, ObjectStore as _, ObjectStoreExt as _, PutMode, WriteMultipart};

use super::cluster::{Cluster, LAKE};

#[tokio::test]
async fn object_store_writes_commits_and_reads() {
    let cluster = Cluster::start().await;
    let builder = AmazonS3Builder::new()
        .with_endpoint(format!("http://{}", cluster.gateway.addr()))
        .with_allow_http(true);
    let store = builder
        .with_bucket_name(LAKE)
        .with_access_key_id("READER")
        .with_secret_access_key("secret")
        .build()
        .unwrap();
    let [long, commit, moved] =
        ["t/a b+ü", "t/commit", "t/moved"].map(|key| Path::parse(key).unwrap());

    let data = pattern(1, 0, 6 << 20);
    let mut upload = WriteMultipart::new(store.put_multipart(&long).await.unwrap());
    upload.put(data.clone());
    upload.finish().await.unwrap();
    assert!(
        store.get_range(&long, 5_000_000..6_000_000).await.unwrap() == data[5_000_000..6_000_000]
    );

    let put = |text: &'static str, mode: PutMode| store.put_opts(&commit, text.into(), mode.into());
    let update = PutMode::Update(put("1", PutMode::Create).await.unwrap().into());
    assert!(matches!(
        put("2", PutMode::Create).await,
        Err(Error::AlreadyExists { .. })
    ));
    put("3", update.clone()).await.unwrap();
    assert!(matches!(
        put("4", update).await,
        Err(Error::Precondition { .. })
    ));

    store.rename(&commit, &moved).await.unwrap();
    assert_eq!(store.get(&moved).await.unwrap().bytes().await.unwrap(), "3");
    let listed: Vec<_> = store
        .list(None)
        .map_ok(|object| object.location)
        .try_collect()
        .await
        .unwrap();
    assert_eq!(listed, [long, moved]);
    cluster.end().await;
}
