//! A gateway that is the S3 server of a directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use millpond_client::{ClientConfig, FileSystem};
use millpond_gateway::{AccessKeys, Buckets, GatewayOptions, GatewayServer};
use millpond_process::{init_crypto, shared_registry};
use millpond_proto::MountPath;
use millpond_s3_fixture::{HttpReply, S3Client, pattern};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::cluster::options_of_gateway;

const KEYS: &str =
    "ADMIN:1\nREADER:1 read-only\nTEAM:1 buckets=lab\nNONE:1 buckets=v1\npublic buckets=open";

struct Server {
    gateway: GatewayServer,
    fs: FileSystem,
    dir: TempDir,
}

impl Server {
    /// Starts a gateway with the empty buckets `lab`, `open` and `other`.
    async fn start() -> Self {
        Self::start_on(None).await
    }

    /// Does the same as [`start`](Self::start) on the store `uri`, if that is given.
    async fn start_on(uri: Option<&str>) -> Self {
        init_crypto();
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("store")).unwrap();
        let config = ClientConfig {
            state_dir: dir.path().join("state"),
            memory: 32 << 20,
            ..ClientConfig::default()
        };
        let (uri, registry) = (
            uri.map_or_else(
                || format!("file://{}/store", dir.path().display()),
                str::to_owned,
            ),
            shared_registry(),
        );
        let fs = FileSystem::standalone(&uri, BTreeMap::new(), config, &registry);
        let fs = fs.await.unwrap();
        let options = GatewayOptions {
            buckets: Buckets::default().with_parent(MountPath::root()),
            keys: Some(AccessKeys::parse(KEYS).unwrap()),
            ..options_of_gateway(dir.path())
        };
        let gateway = GatewayServer::start(fs.clone(), options, shared_registry())
            .await
            .unwrap();
        let server = Self { gateway, fs, dir };
        for bucket in ["/lab", "/open", "/other"] {
            assert_eq!(server.ask("PUT", bucket, &[], b"").await.status, 200);
        }
        server
    }

    async fn ask(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> HttpReply {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        self.client("ADMIN")
            .request(method, path, query, headers, body)
            .await
    }

    fn client(&self, key: &str) -> S3Client {
        S3Client::new(self.gateway.addr(), key, "1")
    }

    fn path(&self, below: &str) -> PathBuf {
        self.dir.path().join("store").join(below)
    }

    async fn end(self) {
        self.gateway.shutdown().await;
        self.fs.shutdown().await;
    }
}

#[tokio::test]
async fn keys_have_the_rights_of_their_lines() {
    let server = Server::start().await;
    for bucket in ["lab", "open", "other"] {
        server.ask("PUT", &format!("/{bucket}/k"), &[], b"x").await;
    }
    for (key, readable, writable) in [
        ("READER", &["lab", "open", "other"][..], &[][..]),
        ("TEAM", &["lab", "open"], &["lab"]),
        ("NONE", &["open"], &[]),
        ("", &["open"], &[]),
    ] {
        let client = server.client(key);
        for bucket in ["lab", "open", "other"] {
            for (method, name, allowed) in [
                ("GET", "/k", readable),
                ("GET", "", readable),
                ("PUT", "/k", writable),
            ] {
                let path = format!("/{bucket}{name}");
                let reply = match key {
                    "" => client.send(method, &path, "", &[], b"").await,
                    _ => client.request(method, &path, "", &[], b"").await,
                };
                let expected = if allowed.contains(&bucket) { 200 } else { 403 };
                assert_eq!(reply.status, expected, "{key}: {method} {path}");
            }
        }
    }
    let team = server.client("TEAM");
    let buckets = team.request("GET", "/", "", &[], b"").await;
    assert_eq!(buckets.elements("Name"), ["lab", "open"]);
    let from = [("x-amz-copy-source", "/other/k")];
    assert_eq!(
        team.request("PUT", "/lab/copy", "", &from, b"")
            .await
            .status,
        403
    );
    server.end().await;
}

#[tokio::test]
async fn a_delete_spares_an_object_with_another_etag() {
    let server = Server::start().await;
    let old = server.ask("PUT", "/lab/d/k", &[], b"old").await;
    let new = server.ask("PUT", "/lab/d/k", &[], b"new").await;
    for (put, status, stays) in [(&old, 412, true), (&new, 204, false), (&new, 204, false)] {
        let condition = [("if-match", put.header("etag").unwrap())];
        assert_eq!(
            server
                .ask("DELETE", "/lab/d/k", &condition, b"")
                .await
                .status,
            status
        );
        assert_eq!(server.path("lab/d").exists(), stays);
    }
    server.end().await;
}

#[tokio::test]
async fn a_running_put_does_not_bring_back_its_bucket() {
    for uri in [None, Some("memory:///deleted-bucket")] {
        let server = Server::start_on(uri).await;
        let mut put = TcpStream::connect(server.gateway.addr()).await.unwrap();
        let head = "PUT /lab/d/k HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nx-access-key: ADMIN\r\n\
            x-secret-key: 1\r\nexpect: 100-continue\r\ncontent-length: 300000\r\n\r\n";
        put.write_all(head.as_bytes()).await.unwrap();
        let mut invitation = [0; 12];
        put.read_exact(&mut invitation).await.unwrap();
        assert_eq!(&invitation, b"HTTP/1.1 100");
        assert_eq!(server.ask("DELETE", "/lab", &[], b"").await.status, 204);
        put.write_all(&vec![0; 300_000]).await.unwrap();
        let mut response = String::new();
        put.read_to_string(&mut response).await.unwrap();
        assert!(response.contains("NoSuchBucket"), "{response}");
        for (key, etag) in [
            ("/lab/k", None),
            ("/lab/d/", None),
            ("/lab/k", Some(("if-match", "x"))),
        ] {
            let short = server.ask("PUT", key, etag.as_slice(), b"x").await;
            assert_eq!(short.elements("Code"), ["NoSuchBucket"]);
        }
        assert_eq!(server.ask("HEAD", "/lab", &[], b"").await.status, 404);
        server.end().await;
    }
}

#[tokio::test]
async fn a_key_has_1024_bytes_and_a_name_in_it_255() {
    let server = Server::start().await;
    let key = format!("/lab/{}kkkk", format!("{}/", "d".repeat(254)).repeat(4));
    assert_eq!(server.ask("PUT", &key, &[], b"x").await.status, 200);
    assert_eq!(server.ask("GET", &key, &[], b"").await.text(), "x");
    let long_name = format!("/lab/{}", "k".repeat(256));
    let refused = server.ask("PUT", &long_name, &[], b"x").await;
    assert_eq!(refused.status, 400);
    assert!(refused.text().contains("1 to 255 bytes"));
    server.end().await;
}

#[tokio::test]
async fn the_longest_tags_and_metadata_are_stored_and_go_with_their_object() {
    let server = Server::start().await;
    let tag = |n| format!("{n:0128}={}", "v".repeat(256));
    let (tags, metadata) = (Vec::from_iter((0..10).map(tag)).join("&"), "m".repeat(2000));
    let headers = [("x-amz-meta-m", &*metadata), ("x-amz-tagging", &*tags)];
    for _ in 0..2 {
        let put = server.ask("PUT", "/lab/k", &headers, b"x").await;
        assert_eq!(put.status, 200, "{}", put.text());
        let got = server.ask("GET", "/lab/k", &[], b"").await;
        assert_eq!(got.header("x-amz-meta-m"), Some(&*metadata));
        assert_eq!(got.header("etag"), put.header("etag"));
        let tagging = server.ask("GET", "/lab/k?tagging=", &[], b"").await;
        assert_eq!(tagging.elements("Key").len(), 10);
    }
    server.ask("DELETE", "/lab/k", &[], b"").await;
    let left = fs::read_dir(server.path(".millpond-headers"));
    assert_eq!(left.map_or(0, Iterator::count), 0);
    server.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_download_ends_with_the_version_that_it_began_with() {
    let server = Server::start().await;
    // More than the cache and the sockets hold.
    let old = pattern(1, 0, 64 << 20);
    fs::write(server.path("open/k"), &old).unwrap();
    fs::hard_link(server.path("open/k"), server.path("open/link")).unwrap();
    let mut download = TcpStream::connect(server.gateway.addr()).await.unwrap();
    download
        .write_all(b"GET /open/k HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        .await
        .unwrap();
    download.read_u8().await.unwrap();
    assert_eq!(server.ask("PUT", "/open/k", &[], b"new").await.status, 200);
    assert_eq!(server.ask("GET", "/open/k", &[], b"").await.text(), "new");
    let mut response = Vec::new();
    download.read_to_end(&mut response).await.unwrap();
    assert!(response.ends_with(&old), "{} bytes", response.len());
    server.end().await;
}

#[tokio::test]
async fn directories_that_a_crash_has_left_go_with_their_bucket_but_markers_do_not() {
    let server = Server::start().await;
    fs::create_dir_all(server.path("lab/a/b")).unwrap();
    server.ask("PUT", "/other/marked/", &[], b"").await;
    server.fs.forget_everything();
    assert_eq!(server.ask("DELETE", "/lab", &[], b"").await.status, 204);
    assert_eq!(server.ask("DELETE", "/other", &[], b"").await.status, 409);
    server.end().await;
}

#[tokio::test]
async fn a_put_shows_its_new_prefixes_and_is_refused_where_a_file_or_directory_is_in_the_way() {
    let server = Server::start().await;
    let prefixes = async |query| {
        server
            .ask("GET", query, &[], b"")
            .await
            .elements("Prefix")
            .join(" ")
    };
    let query = "/lab?delimiter=%2F&list-type=2&prefix=a%2F";
    assert_eq!(prefixes(query).await, "a/");
    assert_eq!(server.ask("HEAD", "/lab/a/b/k", &[], b"").await.status, 404);
    assert_eq!(server.ask("PUT", "/lab/a/b/k", &[], b"x").await.status, 200);
    assert!(prefixes(query).await.contains("a/b/"));
    for key in ["/lab/a/b", "/lab/a/b/k/below"] {
        assert_eq!(
            server.ask("PUT", key, &[], b"x").await.elements("Code"),
            ["InvalidRequest"]
        );
    }
    server.end().await;
}

#[tokio::test]
async fn a_bucket_keeps_its_time_of_creation() {
    let server = Server::start().await;
    let times = async || {
        server
            .ask("GET", "/", &[], b"")
            .await
            .elements("CreationDate")
            .join(" ")
    };
    let before = times().await;
    let dir = fs::File::open(server.path("lab")).unwrap();
    dir.set_modified(std::time::UNIX_EPOCH).unwrap();
    server.fs.forget_everything();
    // Not every file system keeps that time.
    assert_eq!(
        times().await == before,
        dir.metadata().unwrap().created().is_ok()
    );
    server.end().await;
}
