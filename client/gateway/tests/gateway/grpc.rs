//! The gRPC object API.

use futures::{TryStreamExt as _, stream};
use millpond_proto::wire::pb::objects::objects_client::ObjectsClient;
use millpond_proto::wire::pb::objects::{
    CopyRequest, DeleteRequest, GetRequest, ListRequest, PutRequest, PutTarget, StatRequest,
};
use millpond_s3_fixture::pattern;
use tonic::transport::Channel;
use tonic::{Code, Request};

use super::cluster::Cluster;

async fn connect(cluster: &Cluster) -> ObjectsClient<Channel> {
    ObjectsClient::connect(format!("http://{}", cluster.gateway.addr()))
        .await
        .unwrap()
}

fn with_key<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert("authorization", "Bearer READER:secret".parse().unwrap());
    request
}

#[tokio::test]
async fn a_file_is_streamed_copied_and_deleted() {
    let cluster = Cluster::start().await;
    let (mut client, data) = (connect(&cluster).await, pattern(1, 0, 5_000_000));
    let (path, copy) = (|| "/lake/d/a ü".to_owned(), || "/lake/d/copy".to_owned());
    let put = |len: usize| {
        let metadata = [("by".to_owned(), "a".to_owned())].into();
        let mut target = Some(PutTarget {
            path: path(),
            size: 5_000_000,
            metadata,
            if_absent: true,
            ..PutTarget::default()
        });
        let messages = data[..len].chunks(1 << 20).map(|piece| PutRequest {
            target: target.take(),
            data: data.slice_ref(piece),
        });
        with_key(stream::iter(messages.collect::<Vec<_>>()))
    };
    assert_eq!(
        client.put(put(100)).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    client.put(put(5_000_000)).await.unwrap();
    assert_eq!(
        client.put(put(5_000_000)).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    client
        .copy(with_key(CopyRequest {
            source: path(),
            target: copy(),
        }))
        .await
        .unwrap();

    for (offset, length, end) in [
        (0, None, 5_000_000),
        (7, Some(2_000_000), 2_000_007),
        (5_000_000, None, 5_000_000),
    ] {
        let get = client.get(with_key(GetRequest {
            path: copy(),
            offset,
            length,
            ..GetRequest::default()
        }));
        let messages: Vec<_> = get.await.unwrap().into_inner().try_collect().await.unwrap();
        assert_eq!(messages[0].entry.as_ref().unwrap().metadata["by"], "a");
        let pieces: Vec<_> = messages.into_iter().map(|message| message.data).collect();
        assert!(pieces.concat() == data[offset as usize..end]);
    }
    assert_eq!(
        client
            .delete(DeleteRequest { path: path() })
            .await
            .unwrap_err()
            .code(),
        Code::Unauthenticated
    );
    client
        .delete(with_key(DeleteRequest { path: path() }))
        .await
        .unwrap();
    assert_eq!(
        client
            .stat(with_key(StatRequest { path: path() }))
            .await
            .unwrap_err()
            .code(),
        Code::NotFound
    );
    cluster.end().await;
}

#[tokio::test]
async fn a_long_listing_has_each_path_once() {
    let cluster = Cluster::start().await;
    let files: Vec<_> = (0..1100)
        .map(|number| format!("/lake/d/{number:04}"))
        .collect();
    for path in &files {
        cluster.store.put("lake", &path["/lake/".len()..], "x");
    }
    let mut client = connect(&cluster).await;
    for (recursive, expected) in [(true, files), (false, vec!["/lake/d".to_owned()])] {
        let pages = client
            .list(with_key(ListRequest {
                path: "/lake".to_owned(),
                recursive,
            }))
            .await
            .unwrap();
        let entries = pages
            .into_inner()
            .map_ok(|page| page.entries)
            .try_concat()
            .await
            .unwrap();
        assert!(entries.into_iter().map(|entry| entry.path).eq(expected));
    }
    cluster.end().await;
}
