//! Requests that the gateway serves although the S3 library, left to itself, refuses them.

use std::collections::BTreeMap;

use millpond_proto::MountPath;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::cluster::Cluster;

const LOGIN: [(&str, &str); 2] = [("x-access-key", "READER"), ("x-secret-key", "secret")];

#[tokio::test]
async fn what_follows_the_file_of_a_form_is_ignored() {
    let cluster = Cluster::start().await;
    let part =
        |name: &str| format!("--*****\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n");
    let kind = ("content-type", "multipart/form-data; boundary=*****");
    let submit = format!("{}Upload\r\n--*****--\r\n", part("submit"));
    for (end, status) in [
        ("--*****--\r\n", 204),
        ("--*****--", 204),
        (&submit, 204),
        ("--**", 400),
    ] {
        let key = format!("form{}", end.len());
        let form = format!("{}{key}\r\n{}content\r\n{end}", part("key"), part("file"));
        let headers = [LOGIN[0], LOGIN[1], kind];
        let client = cluster.client();
        let reply = client
            .send("POST", "/lake", "", &headers, form.as_bytes())
            .await;
        assert_eq!(reply.status, status, "{end:?}: {}", reply.text());
        let read = cluster.get(&format!("/lake/{key}"), "", &[]).await;
        assert_eq!(read.text() == "content", status == 204, "{end:?}");
    }
    cluster.end().await;
}

#[tokio::test]
async fn a_signature_must_cover_the_headers_of_s3_and_no_others() {
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "private", "secret");
    cluster.store.put("lake", "k", "");
    let client = cluster.client();
    for (added, status) in [
        (("x-forwarded-for", "192.0.2.1"), 200),
        (("x-amz-copy-source", "/lake/private"), 403),
        (("x-amz-checksum-mode", "ENABLED"), 403),
        (("x-amz-meta-a", "b"), 403),
    ] {
        // The first is a plain read, and the library parses the others.
        for (method, query) in [("GET", ""), ("GET", "x-id=Other"), ("PUT", "")] {
            let signed = client.sign(method, "/lake/k", query);
            let mut headers = vec![added];
            headers.extend(signed.iter().map(|(name, value)| (*name, value.as_str())));
            let reply = client.send(method, "/lake/k", query, &headers, b"").await;
            assert_eq!(reply.status, status, "{method} {query} {added:?}");
        }
    }
    assert_eq!(cluster.get("/lake/k", "", &[]).await.text(), "");
    cluster.end().await;
}

#[tokio::test]
async fn control_characters_cause_no_internal_error() {
    // The S3 server for tests has the same library, and so cannot return such a tag.
    let dir = tempfile::tempdir().unwrap();
    let uri = format!("file://{}", dir.path().display());
    let mount = (MountPath::parse("/local").unwrap(), &*uri, BTreeMap::new());
    let cluster = Cluster::start_with(Some(mount)).await;
    let client = cluster.client();
    let listed = cluster
        .get("/lake", "list-type=2&start-after=a%01", &[])
        .await;
    assert_eq!(listed.elements("StartAfter"), ["a\u{fffd}"]);
    let put = client.request("PUT", "/lake/a%01", "", &[], b"").await;
    assert_eq!(put.elements("Code"), ["InvalidArgument"]);

    let tagged = [("x-amz-tagging", "a=%01")];
    client.request("PUT", "/local/k", "", &tagged, b"").await;
    let tags = cluster.get("/local/k", "tagging=", &[]).await;
    assert_eq!(tags.elements("Value"), ["\u{fffd}"]);

    let keys = b"<Delete><Object><Key>a\x01</Key></Object><Object><Key>k</Key></Object></Delete>";
    let deleted = client.request("POST", "/lake", "delete=", &[], keys).await;
    assert_eq!(deleted.elements("Key"), ["k", "a\u{fffd}"]);
    cluster.end().await;
}

#[tokio::test]
async fn a_checksum_that_is_not_kept_is_verified() {
    let cluster = Cluster::start().await;
    let client = cluster.client();
    let trailer = [
        ("x-amz-trailer", "x-amz-checksum-md5"),
        ("x-amz-decoded-content-length", "5"),
    ];
    let headers = [LOGIN, trailer].concat();
    for (content, status) in [("hello", 200), ("other", 400)] {
        let body =
            format!("5\r\n{content}\r\n0\r\nx-amz-checksum-md5:XUFAKrxLKna5cZ2REBfFkg==\r\n\r\n");
        let reply = client
            .send("PUT", "/lake/k", "", &headers, body.as_bytes())
            .await;
        assert_eq!(reply.status, status, "{}", reply.text());
    }
    let algorithm = [("x-amz-checksum-algorithm", "MD5")];
    let begun = client
        .request("POST", "/lake/k", "uploads=", &algorithm, b"")
        .await;
    assert_eq!(begun.elements("Code"), ["NotImplemented"]);
    cluster.end().await;
}

#[tokio::test]
async fn only_the_staging_space_limits_an_object() {
    let cluster = Cluster::start().await;
    let length = (6_u64 << 30).to_string();
    let mut stream = tokio::net::TcpStream::connect(cluster.gateway.addr())
        .await
        .unwrap();
    let head = format!(
        "PUT /lake/k HTTP/1.1\r\nhost: localhost\r\nx-access-key: READER\r\nx-secret-key: secret\r\n\
         expect: 100-continue\r\ncontent-length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 100");
    drop(stream);
    cluster.end().await;
}
