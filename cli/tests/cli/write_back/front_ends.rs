//! Write-back through the gateway, clients without credentials, and the CSI driver.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use millpond_process::ready;
use millpond_s3_fixture::{HttpReply, S3Client};
use millpond_test_cluster::ready_line;
use tokio::runtime::Runtime;

use super::fixture::{Fixture, MIB, assert_same, content, read_tree, save, tree_of};
use crate::cli::support::kubelet::Kubelet;
use crate::cli::support::mount_fixture::wait_for;
use crate::cli::support::process::{Process, isolated_millpond};

/// A gateway with the bucket `data`.
struct Gateway {
    client: S3Client,
    runtime: Runtime,
    _process: Process,
}

impl Gateway {
    fn start(pond: &Fixture) -> Self {
        let mut command = isolated_millpond();
        command
            .args([
                "gateway",
                "--listen=127.0.0.1:0",
                "--coordinator",
                &pond.addrs[0],
            ])
            .arg("--state-dir")
            .arg(pond.path("gateway"))
            .env("MILLPOND_GATEWAY_KEYS", "WRITER:secret");
        let mut process = Process(command.stdout(Stdio::piped()).spawn().unwrap());
        let line = ready_line(&mut process.0);
        let addr = ready::field(&line, "listen").unwrap().parse().unwrap();
        Self {
            client: S3Client::new(addr, "WRITER", "secret"),
            runtime: Runtime::new().unwrap(),
            _process: process,
        }
    }

    /// Sends `request`, such as `GET key?query`, and checks the `status` of its reply.
    #[track_caller]
    fn expect(
        &self,
        status: u16,
        request: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> HttpReply {
        let (method, target) = request.split_once(' ').unwrap();
        let (key, query) = target.split_once('?').unwrap_or((target, ""));
        let reply = self.runtime.block_on(self.client.request(
            method,
            &format!("/data/{key}"),
            query,
            headers,
            body,
        ));
        assert_eq!(reply.status, status, "{request}: {}", reply.text());
        reply
    }
}

#[test]
fn a_gateway_puts_copies_lists_and_deletes_before_the_store_has_anything() {
    let Some(pond) = Fixture::start(3, "2+1") else {
        return;
    };
    let gateway = Gateway::start(&pond);
    pond.block_shipping();
    let headers = [("content-type", "text/plain"), ("x-amz-meta-step", "7")];
    let put = gateway.expect(200, "PUT run/a", &headers, b"first");
    gateway.expect(412, "PUT run/a", &[("if-none-match", "*")], b"refused");
    let unchanged = ("if-match", put.header("etag").unwrap());
    gateway.expect(
        200,
        "PUT run/a",
        &[headers[0], headers[1], unchanged],
        b"second",
    );
    gateway.expect(412, "PUT run/a", &[unchanged], b"refused");
    gateway.expect(
        200,
        "PUT copies/b",
        &[("x-amz-copy-source", "/data/run/a")],
        b"",
    );
    assert_eq!(
        gateway
            .expect(200, "GET ?list-type=2", &[], b"")
            .elements("Key"),
        ["copies/b", "run/a"]
    );
    gateway.expect(204, "DELETE run/a", &[], b"");
    gateway.expect(404, "GET run/a", &[], b"");
    let check = || {
        assert_eq!(
            gateway
                .expect(200, "GET ?list-type=2", &[], b"")
                .elements("Key"),
            ["copies/b"]
        );
        let copy = gateway.expect(200, "GET copies/b", &[], b"");
        assert_eq!(copy.text(), "second");
        for (name, value) in headers {
            assert_eq!(copy.header(name), Some(value));
        }
    };
    check();
    pond.assert_ships(&tree_of(&[("copies/", b""), ("copies/b", b"second")]));
    check();
}

#[test]
fn new_attributes_keep_a_directory_whose_last_key_is_deleted_before_shipping() {
    let Some(pond) = Fixture::without_write_back(1, 2, &[]) else {
        return;
    };
    pond.set_option("posix_attributes=full");
    let pond = pond.with_layout("2");
    let gateway = Gateway::start(&pond);
    gateway.expect(200, "PUT shipped/a", &[], b"1");
    pond.flush();
    pond.block_shipping();
    let set_mode =
        |path| fs::set_permissions(pond.at(path), Permissions::from_mode(0o700)).unwrap();
    for key in ["kept/inner/a", "gone/a", "file/a"] {
        gateway.expect(200, &format!("PUT {key}"), &[], b"1");
    }
    set_mode("kept/inner");
    for key in ["kept/inner/a", "gone/a", "file/a"] {
        gateway.expect(204, &format!("DELETE {key}"), &[], b"");
    }
    // The store has this directory until the deletion is shipped, which is before its new time.
    gateway.expect(204, "DELETE shipped/a", &[], b"");
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    let shipped = fs::File::open(pond.at("shipped")).unwrap();
    shipped.set_modified(time).unwrap();
    assert_eq!(shipped.metadata().unwrap().modified().unwrap(), time);
    // The mode of a file that has taken a directory's name brings no directory back.
    gateway.expect(200, "PUT file", &[], b"2");
    gateway.expect(200, "PUT later", &[], b"3");
    set_mode("file");
    let check = || {
        pond.run(&["fs", "refresh", "-r", "/data"]);
        let inner = fs::metadata(pond.at("kept/inner")).unwrap();
        assert_eq!((inner.is_dir(), inner.mode() & 0o777), (true, 0o700));
        assert_eq!(fs::read_dir(pond.at("kept")).unwrap().count(), 1);
        assert_eq!(fs::read_dir(pond.at("kept/inner")).unwrap().count(), 0);
        assert_eq!(fs::read(pond.at("file")).unwrap(), b"2");
        assert!(!pond.at("gone").exists());
        assert!(pond.at("shipped").is_dir());
    };
    check();
    pond.flush();
    check();
}

#[test]
fn a_download_in_ranges_goes_on_when_its_file_is_shipped() {
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    let gateway = Gateway::start(&pond);
    pond.block_shipping();
    save(pond.at("model"), b"weights").unwrap();
    let put = gateway.expect(200, "PUT config", &[], b"{}");
    let head = gateway.expect(200, "HEAD model", &[], b"");
    let etags = [&put, &head].map(|reply| reply.header("etag").unwrap());
    let rest = [("if-match", etags[1]), ("range", "bytes=3-")];
    pond.flush();
    pond.run(&["fs", "refresh", "/data"]);
    let listed = gateway
        .expect(200, "GET ?list-type=2", &[], b"")
        .text()
        .to_owned();
    assert!(
        etags.iter().all(|it| listed.contains(it.trim_matches('"'))),
        "{listed}"
    );
    assert_eq!(gateway.expect(206, "GET model", &rest, b"").text(), "ghts");

    pond.release_records("2");
    wait_for("the ETag of the store", || {
        pond.run(&["fs", "refresh", "/data"]);
        gateway.expect(200, "HEAD model", &[], b"").header("etag") != Some(etags[1])
    });
    assert_eq!(gateway.expect(206, "GET model", &rest, b"").text(), "ghts");
    gateway.expect(200, "PUT model", &rest[..1], b"replace");
    gateway.expect(412, "GET model", &rest, b"");
}

#[test]
fn the_parts_of_a_gateways_upload_reach_the_store_only_as_the_whole_object() {
    let Some(pond) = Fixture::start(3, "2+1") else {
        return;
    };
    let (gateway, bytes) = (Gateway::start(&pond), content("model", 11 * MIB));
    pond.block_shipping();
    let begun = gateway.expect(200, "POST model?uploads=", &[], b"");
    let (id, mut parts) = (begun.elements("UploadId")[0], String::new());
    for (part, number) in bytes.chunks(5 * MIB).zip(1..) {
        let sent = gateway.expect(
            200,
            &format!("PUT model?partNumber={number}&uploadId={id}"),
            &[],
            part,
        );
        let etag = sent.header("etag").unwrap();
        parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    }
    let parts = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    gateway.expect(
        200,
        &format!("POST model?uploadId={id}"),
        &[],
        parts.as_bytes(),
    );
    assert!(gateway.expect(200, "GET model", &[], b"").body == bytes);
    assert!(fs::read(pond.at("model")).unwrap() == bytes);
    pond.assert_ships(&tree_of(&[("model", &bytes)]));
    assert_eq!(pond.store.counters().put_bytes, bytes.len() as u64);
}

#[test]
fn clients_without_credentials_write_back_through_the_nodes() {
    let Some(pond) = Fixture::without_write_back(1, 3, &[]) else {
        return;
    };
    pond.set_option("nodes_only=true");
    let mut pond = pond.with_layout("2+1");
    pond.block_shipping();
    let saved = pond.save_checkpoint("step");
    fs::rename(pond.at("step"), pond.at("moved")).unwrap();
    let saved = saved
        .into_iter()
        .map(|(path, bytes)| (path.replace("step", "moved"), bytes))
        .collect();
    assert_same(&read_tree(&pond.mount("reader")), &saved);
    pond.assert_ships(&saved);
}

#[test]
fn uploads_through_small_nodes_leave_memory_for_their_own_shards() {
    let Some(pond) = Fixture::without_write_back(1, 3, &["--memory=64MiB"]) else {
        return;
    };
    pond.set_option("nodes_only=true");
    let pond = pond.with_layout("2+1");
    pond.block_shipping();
    let bytes = content("model", 17 * MIB);
    std::thread::scope(|scope| {
        for rank in 0..8 {
            let (path, bytes) = (pond.at(&format!("rank-{rank}")), &bytes);
            scope.spawn(move || save(path, bytes).unwrap());
        }
    });
    assert!(fs::read(pond.at("rank-7")).unwrap() == bytes);
    assert_eq!(pond.store.counters().put_bytes, 0, "all went to the nodes");
}

/// The node has memory for two parts, and refuses a third after 10 s.
#[test]
#[ignore = "long"]
fn saves_wait_for_a_node_whose_memory_is_taken_by_other_uploads() {
    let Some(mut pond) = Fixture::without_write_back(1, 1, &["--memory=64MiB"]) else {
        return;
    };
    pond.set_option("nodes_only=true");
    let hosts = ["a", "b", "c"];
    let paths = hosts.map(|host| pond.mount(host).join(host));
    pond.store.faults().set_total_bandwidth(Some(600_000));
    let bytes = &content("model", 16 * MIB);
    std::thread::scope(|scope| {
        for path in paths {
            scope.spawn(move || save(path, bytes).unwrap());
        }
        wait_for("a refusal", || {
            (pond.metrics("node-1")).contains(r#"op="store",outcome="busy""#)
        });
        pond.store.faults().set_total_bandwidth(None);
    });
    assert_same(&pond.bucket(), &tree_of(&hosts.map(|it| (it, &bytes[..]))));
}

#[test]
fn the_files_of_a_pod_are_shipped_after_its_volume_is_gone() {
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let token = kubelet.path("token");
    fs::write(&token, pond.run(&["token", "create", "--role", "client"])).unwrap();
    kubelet.add_flags(&[
        "--coordinator",
        &pond.addrs[0],
        "--token-file",
        token.to_str().unwrap(),
    ]);
    let (volume, bytes) = (
        kubelet.volume("checkpoints", &[("source", "/data")]),
        content("model", 2 * MIB),
    );
    let pod = kubelet.start_pod(&volume, "trainer");
    pond.block_shipping();
    save(pod.join("model"), &bytes).unwrap();
    kubelet.end_pod(&volume, &pod);
    kubelet.assert_clean();
    pond.assert_ships(&tree_of(&[("model", &bytes)]));
}
