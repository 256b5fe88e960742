//! Formatted volumes as Kubernetes and Docker Compose set them up.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use millpond_s3_fixture::{DATABASE_PASSWORD, PostgresFixture, S3Fixture};
use nix::errno::Errno;
use tokio::runtime::Runtime;

use super::hosts::shared_volume;
use crate::cli::support::cluster::Cluster;
use crate::cli::support::kubelet::{Kubelet, claim, text_map};
use crate::cli::support::mount_fixture::{MILLPOND, succeeds};

#[test]
fn csi_mounts_a_whole_volume_and_provisions_directories_in_it() {
    let Some(formatted) = shared_volume(false) else {
        return;
    };
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let source = [("source", &*formatted.uri)];
    let mut whole = kubelet.volume("whole", &source);
    whole.secrets = text_map(&[("database_password", "a-wrong-one")]);
    let refusal = kubelet.once(&whole.stage()).unwrap_err();
    assert!(
        refusal.message().contains("authentication failed"),
        "{refusal}"
    );
    whole.secrets = text_map(&[("database_password", DATABASE_PASSWORD)]);

    let mut request = claim("pvc-1", 1 << 20, &source);
    request.secrets = whole.secrets.clone();
    let claimed = kubelet.provision(&request);
    let writer = kubelet.start_pod(&claimed, "writer");
    assert_eq!(writer.metadata().unwrap().mode() & 0o777, 0o777);
    fs::write(writer.join("a"), "written").unwrap();
    fs::hard_link(writer.join("a"), writer.join("b")).unwrap();
    let too_long = fs::write(writer.join("long"), vec![1; 2 << 20]).unwrap_err();
    assert_eq!(too_long.raw_os_error(), Some(Errno::EDQUOT as i32));

    let reader = kubelet.start_pod(&whole, "reader");
    assert_eq!(fs::read(reader.join("pvc-1/b")).unwrap(), b"written");
    assert_eq!(reader.join("pvc-1/b").metadata().unwrap().nlink(), 2);
    let shown = format!("{} {:?}", kubelet.log(), kubelet.mount_processes());
    assert!(!shown.contains(DATABASE_PASSWORD));

    kubelet.end_pod(&whole, &reader);
    kubelet.end_pod(&claimed, &writer);
    kubelet.twice(&claimed.delete());
    kubelet.assert_clean();
    let status = formatted.run(&["volume", "status"]);
    assert_eq!(status["files"], 0);
    assert_eq!(status["sessions"], serde_json::json!([]));
    formatted.run(&["fsck"]);
}

#[test]
fn the_job_of_the_compose_example_formats_a_volume_once_and_adds_it() {
    let Some(server) = PostgresFixture::shared() else {
        return;
    };
    let (runtime, cluster) = (Runtime::new().unwrap(), Cluster::start(1, 10));
    let store = runtime.block_on(S3Fixture::start());
    store.create_bucket("sample");
    let mut script = include_str!("../../../../deploy/compose/bootstrap").to_owned();
    for (container, here) in [
        ("http://store:8333", store.endpoint()),
        (
            "postgres://pond@database/pond",
            server.new_database().unwrap(),
        ),
    ] {
        assert!(script.contains(container));
        script = script.replace(container, &here);
    }
    let mut job = Command::new("/bin/bash");
    job.args(["-c", &script, "bootstrap", "volume"])
        .env_clear()
        .env("PATH", Path::new(MILLPOND).parent().unwrap())
        .env("HOME", cluster.path(""))
        .env("MILLPOND_COORDINATOR", &cluster.addrs[0])
        .env("AWS_ACCESS_KEY_ID", store.access_key())
        .env("AWS_SECRET_ACCESS_KEY", store.secret_key())
        .env("PGPASSWORD", DATABASE_PASSWORD);
    succeeds(&job.output().unwrap());
    succeeds(&cluster.command(&["fs", "mkdir", "/home/kept"]));
    succeeds(&job.output().unwrap());
    // As if the job had been interrupted after `format`.
    succeeds(&cluster.command(&["mounts", "rm", "/home"]));
    succeeds(&job.output().unwrap());
    assert!(succeeds(&cluster.command(&["fs", "ls", "/home"])).contains("kept"));
}
