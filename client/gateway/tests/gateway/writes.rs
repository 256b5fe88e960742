//! Changes of objects, compared with what the store has then.

use millpond_s3_fixture::{HttpReply, pattern};

use super::cluster::Cluster;

impl Cluster {
    /// Sends a request that changes something.
    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> HttpReply {
        self.client().request(method, path, "", headers, body).await
    }

    /// Returns the content of an object in the store.
    fn stored(&self, key: &str) -> Option<Vec<u8>> {
        let object = self.store.object("lake", key)?;
        let len = usize::try_from(object.content.len()).unwrap();
        Some(object.content.read(0, len).to_vec())
    }
}

#[tokio::test]
async fn a_stored_object_is_in_the_store_and_read_at_once() {
    let cluster = Cluster::start().await;
    // One waits in memory, one in a file, and one is sent to the store in parts.
    for (key, size) in [
        ("new/short", 5),
        ("new/medium", 1 << 20),
        ("new/long", (20 << 20) + 3),
    ] {
        let (path, data) = (format!("/lake/{key}"), pattern(1, 0, size));
        assert_eq!(cluster.get(&path, "", &[]).await.status, 404);
        let put = cluster.send("PUT", &path, &[], &data).await;
        assert_eq!(put.status, 200, "{}", put.text());
        let etag = format!("\"{}\"", cluster.store.object("lake", key).unwrap().etag);
        assert_eq!(put.header("etag"), Some(etag.as_str()));
        assert!(cluster.stored(key).unwrap() == data, "{key}: other bytes");
        let read = cluster.get(&path, "", &[]).await;
        assert!(
            read.body == data && read.header("etag") == Some(etag.as_str()),
            "{key}"
        );
    }
    let replaced = cluster.send("PUT", "/lake/new/short", &[], b"other").await;
    assert_eq!(replaced.status, 200);
    assert_eq!(
        cluster.get("/lake/new/short", "", &[]).await.text(),
        "other"
    );
    cluster.end().await;
}

#[tokio::test]
async fn a_damaged_or_conflicting_object_is_not_stored() {
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "d/x", "x");
    let refused = async |path: &str, headers: &[(&str, &str)], code: &str| {
        let reply = cluster.send("PUT", path, headers, b"hello").await;
        assert_eq!(reply.elements("Code"), [code], "{path} {headers:?}");
    };
    let md5 = "XUFAKrxLKna5cZ2REBfFkg==";
    let crc32 = "NhCmhg==";
    refused(
        "/lake/k",
        &[("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==")],
        "BadDigest",
    )
    .await;
    refused(
        "/lake/k",
        &[("x-amz-checksum-crc32", "AAAAAA==")],
        "BadDigest",
    )
    .await;
    refused("/lake/k", &[("x-amz-acl", "public-read")], "NotImplemented").await;
    refused("/lake/d/x", &[("if-none-match", "*")], "PreconditionFailed").await;
    refused("/lake/a//b", &[], "InvalidArgument").await;
    assert!(cluster.stored("k").is_none());

    let sums = [("content-md5", md5), ("x-amz-checksum-crc32", crc32)];
    let put = cluster.send("PUT", "/lake/k", &sums, b"hello").await;
    assert_eq!(
        (put.status, put.header("x-amz-checksum-crc32")),
        (200, Some(crc32))
    );
    cluster.end().await;
}

#[tokio::test]
async fn copies_and_deletes_change_the_store() {
    let cluster = Cluster::start().await;
    let etag = cluster.store.put("lake", "a b", "content");
    let from = ("x-amz-copy-source", "/lake/a%20b");
    let copy = cluster.send("PUT", "/lake/copy", &[from], b"").await;
    assert_eq!(copy.status, 200, "{}", copy.text());
    assert_eq!(cluster.stored("copy").unwrap(), b"content");
    let wrong = [from, ("x-amz-copy-source-if-match", "\"other\"")];
    let refused = cluster.send("PUT", "/lake/copy-2", &wrong, b"").await;
    assert_eq!(refused.status, 412);
    let right = [from, ("x-amz-copy-source-if-match", etag.as_str())];
    assert_eq!(
        cluster
            .send("PUT", "/lake/copy-2", &right, b"")
            .await
            .status,
        200
    );

    for path in ["/lake/copy", "/lake/copy", "/lake/missing/x"] {
        assert_eq!(
            cluster.send("DELETE", path, &[], b"").await.status,
            204,
            "{path}"
        );
    }
    assert!(cluster.stored("copy").is_none());
    assert_eq!(cluster.get("/lake/copy", "", &[]).await.status, 404);
    let document = "<Delete><Object><Key>a b</Key></Object><Object><Key>copy-2</Key></Object>\
                    <Object><Key>a//b</Key></Object></Delete>";
    let client = cluster.client();
    let many = client
        .request("POST", "/lake", "delete=", &[], document.as_bytes())
        .await;
    assert_eq!(
        many.elements("Key"),
        ["a b", "copy-2", "a//b"],
        "{}",
        many.text()
    );
    assert_eq!(many.elements("Code"), ["InvalidArgument"]);
    assert!(cluster.stored("a b").is_none() && cluster.stored("copy-2").is_none());
    cluster.end().await;
}

#[tokio::test]
async fn an_upload_in_parts_is_stored_when_it_is_complete() {
    const PART: usize = 5 << 20;
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "old", "0123456789");
    let client = cluster.client();
    let begun = client
        .request("POST", "/lake/big", "uploads=", &[], b"")
        .await;
    let id = begun.elements("UploadId")[0].to_owned();
    let query = |number: u32| format!("partNumber={number}&uploadId={id}");
    let data = pattern(1, 0, PART + 3);
    let mut etags = Vec::new();
    for (number, part) in [(2, &data[..PART]), (7, &data[PART..])] {
        let sent = client
            .request("PUT", "/lake/big", &query(number), &[], part)
            .await;
        assert_eq!(sent.status, 200, "{}", sent.text());
        etags.push(sent.header("etag").unwrap().trim_matches('"').to_owned());
    }
    let source = [
        ("x-amz-copy-source", "/lake/old"),
        ("x-amz-copy-source-range", "bytes=2-4"),
    ];
    let copied = client
        .request("PUT", "/lake/big", &query(9), &source, b"")
        .await;
    let copied = copied.elements("ETag")[0]
        .replace("&quot;", "")
        .replace('"', "");
    assert!(cluster.stored("big").is_none());

    let complete = async |parts: &[(u32, &str)]| {
        let part = |(number, etag): &(u32, &str)| {
            format!("<Part><PartNumber>{number}</PartNumber><ETag>\"{etag}\"</ETag></Part>")
        };
        let parts: String = parts.iter().map(part).collect();
        let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let query = format!("uploadId={id}");
        client
            .request("POST", "/lake/big", &query, &[], document.as_bytes())
            .await
    };
    let (first, second, third) = ((2, &*etags[0]), (7, &*etags[1]), (9, &*copied));
    for (parts, code) in [
        (&[(2, "0")][..], "InvalidPart"),
        (&[(3, &*etags[0])], "InvalidPart"),
        (&[second, first], "InvalidPartOrder"),
        (&[first, second, third], "EntityTooSmall"),
        (&[], "MalformedXML"),
    ] {
        assert_eq!(complete(parts).await.elements("Code"), [code], "{parts:?}");
    }
    let completed = complete(&[first, third]).await;
    assert_eq!(completed.status, 200, "{}", completed.text());
    assert!(cluster.stored("big").unwrap() == [&data[..PART], b"234"].concat());
    let repeated = complete(&[first, third]).await;
    assert_eq!(
        (repeated.status, repeated.elements("ETag")),
        (200, completed.elements("ETag"))
    );
    assert_eq!(complete(&[first]).await.elements("Code"), ["NoSuchUpload"]);

    let begun = client
        .request("POST", "/lake/big", "uploads=", &[], b"")
        .await;
    let query = format!("uploadId={}", begun.elements("UploadId")[0]);
    for status in [204, 404] {
        let aborted = client
            .request("DELETE", "/lake/big", &query, &[], b"")
            .await;
        assert_eq!(aborted.status, status);
    }
    cluster.end().await;
}

#[tokio::test]
async fn a_gateway_passes_the_trials_of_a_store() {
    let cluster = Cluster::start().await;
    let endpoint = format!("http://{}", cluster.gateway.addr());
    let options = [
        ("endpoint", &*endpoint),
        ("region", "us-east-1"),
        ("allow_http", "true"),
        ("access_key_id", "READER"),
        ("secret_access_key", "secret"),
    ];
    let options = options
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    let context = millpond_ufs::UfsContext::detached;
    let opening = millpond_ufs::open("s3://lake", &options, context());
    let findings = millpond_ufs::trial::try_out("s3://lake", opening).await;
    assert!(findings.iter().any(|it| it.what == "write"), "{findings:?}");
    assert!(
        findings.iter().all(|it| it.problem.is_none()),
        "{findings:?}"
    );
    let store = millpond_ufs::open("s3://lake", &options, context()).await;
    store.unwrap().check_name("back\\slash").await.unwrap();
    cluster.end().await;
}
