//! The S3 gateway as a process.

use std::fs;
use std::process::{Command, Stdio};

use millpond_process::ready;
use millpond_s3_fixture::S3Client;
use millpond_test_cluster::ready_line;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::support::cluster::Cluster;
use super::support::mount_fixture::{MILLPOND, succeeds};

#[tokio::test]
async fn a_gateway_serves_the_directory_of_its_bucket_until_it_is_stopped() {
    let cluster = Cluster::start(1, 10);
    fs::create_dir_all(cluster.path("store/models")).unwrap();
    fs::write(cluster.path("store/models/a.pt"), "weights").unwrap();
    let store = format!("file://{}", cluster.path("store").display());
    succeeds(&cluster.command(&["mounts", "add", "/data", &store, "--no-check"]));
    let mut gateway = Command::new(MILLPOND)
        .args(["gateway", "--listen", "127.0.0.1:0"])
        .args(["--bucket", "models=/data/models", "--state-dir"])
        .arg(cluster.path("gateway"))
        .env("MILLPOND_COORDINATOR", cluster.addrs.join(","))
        .env("MILLPOND_GATEWAY_KEYS", "READER:secret")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let line = ready_line(&mut gateway);
    let addr = ready::field(&line, "listen").unwrap().parse().unwrap();

    let client = S3Client::new(addr, "READER", "secret");
    let read = client.request("GET", "/models/a.pt", "", &[], b"").await;
    assert_eq!(read.text(), "weights");
    // A local directory has no ETags, so this one must not look like the MD5 of the content.
    let etag = read.header("etag").unwrap();
    assert!(etag.ends_with("-1\""), "{etag}");
    let hidden = client.request("GET", "/data/models/a.pt", "", &[], b"");
    assert_eq!(hidden.await.elements("Code"), ["NoSuchBucket"]);
    let new = client.request("PUT", "/models/new/b.pt", "", &[], b"more");
    assert_eq!(new.await.status, 200);
    let stored = fs::read_to_string(cluster.path("store/models/new/b.pt"));
    assert_eq!(stored.unwrap(), "more");

    kill(Pid::from_raw(gateway.id() as i32), Signal::SIGTERM).unwrap();
    assert!(gateway.wait().unwrap().success());
}
