//! The life of each kind of volume. Every call is made twice.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use millpond_csi::pb;
use millpond_csi::pb::volume_capability::access_mode::Mode;
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::statvfs::{FsFlags, statvfs};
use tonic::Code;

use super::super::support::kubelet::{Kubelet, Volume, capability, claim, text, text_map};
use super::super::support::lake::Lake;
use super::super::support::mount_fixture::wait_for;
use super::{MIB, bucket_claim, bucket_volume, errno, fault, keys, read, start_store};

#[test]
fn a_driver_offers_the_services_that_its_flags_name() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    kubelet.add_flags(&["--node", "--node-id", "gpu-17"]);
    let info = kubelet.twice(&pb::GetPluginInfoRequest {});
    assert_eq!(info.name, "csi.millpond.io");
    assert_eq!(kubelet.twice(&pb::ProbeRequest {}).ready, Some(true));
    assert_eq!(kubelet.twice(&pb::NodeGetInfoRequest {}).node_id, "gpu-17");
    let node = kubelet.twice(&pb::NodeGetCapabilitiesRequest {});
    assert_eq!(node.capabilities.len(), 4);
    let controller = pb::ControllerGetCapabilitiesRequest {};
    kubelet.refused(&controller, Code::Unimplemented, "");

    let second = kubelet.driver_command().output().unwrap();
    let error = String::from_utf8_lossy(&second.stderr);
    assert!(error.contains("another driver"), "{error}");
    assert!(
        kubelet
            .driver
            .take()
            .unwrap()
            .end(Signal::SIGTERM)
            .success()
    );
    assert!(!kubelet.path("csi.sock").exists());

    kubelet.flags = vec!["--controller".to_owned()];
    assert_eq!(kubelet.twice(&controller).capabilities.len(), 2);
    kubelet.refused(&pb::NodeGetInfoRequest {}, Code::Unimplemented, "");
    let snapshot = pb::CreateSnapshotRequest::default();
    kubelet.refused(&snapshot, Code::Unimplemented, "");
}

#[test]
fn pods_share_a_static_volume_while_the_driver_is_killed_between_all_calls() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    kubelet.kills_between_calls = true;
    kubelet
        .variables
        .insert("MILLPOND_LOG".into(), "debug".into());
    kubelet.start_mounter();
    let store = start_store(&kubelet);
    let mut volume = bucket_volume(&kubelet, &store);
    let flags = ["uid=1000", "gid=2000", "noexec", "cache-size=64Mi"];
    volume.capability = capability(Mode::MultiNodeMultiWriter, &flags);
    let writer = kubelet.start_pod(&volume, "writer");
    let mut open = File::open(writer.join("a")).unwrap();
    let reader = kubelet.target("reader");
    let mut read_only = volume.publish(&reader);
    read_only.readonly = true;
    kubelet.twice(&read_only);
    assert_eq!(kubelet.mounts().len(), 3);

    fs::write(writer.join("b"), "written").unwrap();
    assert_eq!(read(reader.join("b")), "written");
    assert!(store.object("lake", "data/b").is_some());
    assert_eq!(errno(fs::write(reader.join("c"), "")), Errno::EROFS);
    let restrictions = FsFlags::ST_NOEXEC | FsFlags::ST_NOSUID | FsFlags::ST_NODEV;
    assert!(statvfs(&reader).unwrap().flags().contains(restrictions));
    let found = open.metadata().unwrap();
    assert_eq!(
        (found.uid(), found.gid(), found.mode() & 0o777),
        (1000, 2000, 0o664)
    );
    assert_eq!(fault(&mut kubelet, &volume, &reader), None);
    let mut content = String::new();
    open.read_to_string(&mut content).unwrap();
    assert_eq!(content, "from the store");
    drop(open);

    let dir = kubelet.volume_dirs().remove(0);
    assert_eq!(
        fs::metadata(dir.join("mount.toml")).unwrap().mode() & 0o077,
        0
    );
    let shown = [
        kubelet.log(),
        read(dir.join("mount.log")),
        read(dir.join("volume.json")),
        read(writer.join(".millpond/config")),
        format!("{:?}", kubelet.mount_processes()),
    ];
    assert!(!shown.concat().contains(store.secret_key()));

    kubelet.refused(
        &volume.unstage(),
        Code::FailedPrecondition,
        "still published",
    );
    kubelet.twice(&volume.unpublish(&writer));
    assert_eq!(read(reader.join("a")), "from the store");
    kubelet.end_pod(&volume, &reader);
    kubelet.twice(&volume.delete());
    assert!(store.object("lake", "data/a").is_some());
    kubelet.assert_clean();
    assert_eq!(
        fs::read_dir(kubelet.path("state/cache")).unwrap().count(),
        0
    );
}

#[test]
fn the_capacity_of_a_dynamic_volume_is_a_quota_that_can_be_raised() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    kubelet.kills_between_calls = true;
    let store = start_store(&kubelet);
    let volume = kubelet.provision(&bucket_claim(&store, "pvc-1", 4 * MIB));
    let pod = kubelet.start_pod(&volume, "pod");
    let write = |name: &str, mib: usize| fs::write(pod.join(name), vec![7; mib * MIB]);

    // A single file that is still open counts, too.
    assert_eq!(errno(write("long", 5)), Errno::EDQUOT);
    assert!(
        fault(&mut kubelet, &volume, &pod)
            .unwrap()
            .contains("quota")
    );
    // It stays as far as it was written, as on a local disk.
    fs::remove_file(pod.join("long")).unwrap();
    fs::create_dir(pod.join("dir")).unwrap();
    write("dir/a", 3).unwrap();
    write("dir/a", 3).unwrap();
    let file = File::create(pod.join("b")).unwrap();
    assert_eq!(errno(file.set_len(2 * MIB as u64)), Errno::EDQUOT);
    let allocated = nix::fcntl::posix_fallocate(&file, 0, 2 * MIB as i64);
    assert_eq!(allocated, Err(Errno::EDQUOT));
    drop(file);
    assert_eq!(usage(&mut kubelet, &volume, &pod), (4 * MIB, 3 * MIB));

    let expanded = kubelet.twice(&volume.expand(8 * MIB as i64));
    assert!(expanded.node_expansion_required);
    kubelet.twice(&volume.expand_at(&pod, expanded.capacity_bytes));
    write("b", 2).unwrap();
    assert_eq!(usage(&mut kubelet, &volume, &pod), (8 * MIB, 5 * MIB));
    assert_eq!(kubelet.twice(&volume.expand(1)), expanded);

    // A later mount gets the old attributes, and no call to expand.
    kubelet.end_pod(&volume, &pod);
    kubelet.start_pod(&volume, "pod");
    assert_eq!(errno(write("c", 4)), Errno::EDQUOT);
    assert_eq!(usage(&mut kubelet, &volume, &pod).0, 8 * MIB);
    kubelet.end_pod(&volume, &pod);

    store.put("lake", "volumes/pvc-10/a", "of a neighbour");
    kubelet.twice(&volume.delete());
    for gone in ["pvc-1/", "pvc-1/dir/a", "pvc-1/b", ".volumes/pvc-1.json"] {
        assert!(
            store.object("lake", &format!("volumes/{gone}")).is_none(),
            "{gone}"
        );
    }
    assert!(store.object("lake", "volumes/pvc-10/a").is_some());
    kubelet.refused(&volume.stage(), Code::NotFound, "does not exist");
    kubelet.refused(&volume.expand(1), Code::NotFound, "does not exist");
    kubelet.assert_clean();
}

/// Returns the total and the used bytes that the kubelet is told.
fn usage(kubelet: &mut Kubelet, volume: &Volume, path: &Path) -> (usize, usize) {
    let bytes = kubelet.once(&volume.stats(path)).unwrap().usage[0];
    assert_eq!(bytes.total, bytes.used + bytes.available);
    (bytes.total as usize, bytes.used as usize)
}

#[test]
fn a_quota_counts_what_other_hosts_write() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let source = kubelet.store_uri();
    let volume = kubelet.volume("limited", &[("source", &source), ("capacity", "2Mi")]);
    let pod = kubelet.start_pod(&volume, "pod");
    assert_eq!(usage(&mut kubelet, &volume, &pod), (2 * MIB, 0));
    fs::write(kubelet.path("store/other"), vec![1; 2 * MIB]).unwrap();
    wait_for("the other file to count", || {
        usage(&mut kubelet, &volume, &pod).1 == 2 * MIB
    });
    assert_eq!(errno(fs::write(pod.join("own"), "x")), Errno::EDQUOT);
    let mut other = File::options().write(true).open(pod.join("other")).unwrap();
    other.write_all(b"overwritten").unwrap();
}

#[test]
fn any_user_writes_to_a_new_local_volume_and_its_deletion_follows_no_link() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let source = kubelet.store_uri();
    let volume = kubelet.provision(&claim("../odd name", 1 << 30, &[("source", &source)]));
    let pod = kubelet.start_pod(&volume, "pod");
    // The directories above the mount are not open to this user, so it starts with the mount as its input.
    let mut shell = Command::new("sh");
    shell.args(["-c", "echo hello > /proc/self/fd/0/file"]);
    let shell = shell.stdin(File::open(&pod).unwrap()).uid(4321).gid(4321);
    assert!(shell.status().unwrap().success());
    assert_eq!(fs::metadata(pod.join("file")).unwrap().uid(), 4321);
    fs::create_dir(kubelet.path("store/kept")).unwrap();
    fs::write(kubelet.path("store/kept/file"), "kept").unwrap();
    std::os::unix::fs::symlink("../kept", pod.join("link")).unwrap();
    shell.stdin(std::process::Stdio::null());

    kubelet.end_pod(&volume, &pod);
    kubelet.twice(&volume.delete());
    assert_eq!(read(kubelet.path("store/kept/file")), "kept");
    assert_eq!(fs::read_dir(kubelet.path("store")).unwrap().count(), 2);
    kubelet.assert_clean();
}

#[test]
fn volumes_of_a_cluster_are_static_dynamic_and_inline() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let lake = Lake::start(1, 1, &[]);
    lake.store.put("lake", "set/a", "sample");
    let token = lake.run(&["token", "create", "--role", "client"]);
    fs::write(kubelet.path("token"), &token).unwrap();
    let token_file = text(&kubelet.path("token"));
    kubelet.add_flags(&["--coordinator", &lake.addrs[0], "--token-file", &token_file]);
    kubelet.kills_between_calls = true;

    let mut set = kubelet.volume("set", &[("source", "/data/set")]);
    set.capability = capability(Mode::MultiNodeReaderOnly, &["metadata=immutable"]);
    let reader = kubelet.start_pod(&set, "reader");
    assert_eq!(read(reader.join("a")), "sample");
    assert_eq!(errno(fs::remove_file(reader.join("a"))), Errno::EROFS);
    assert_eq!(usage(&mut kubelet, &set, &reader), (0, 0));
    kubelet.end_pod(&set, &reader);

    let scratch = kubelet.provision(&claim("pvc-2", 1 << 20, &[("source", "/data/new/volumes")]));
    let writer = kubelet.start_pod(&scratch, "writer");
    fs::write(writer.join("model"), "weights").unwrap();
    assert_eq!(
        errno(fs::write(writer.join("long"), vec![0; MIB])),
        Errno::EDQUOT
    );

    let mut inline = Volume::inline("csi-1", &[("source", "/data/new/volumes/pvc-2")]);
    let pod = kubelet.target("inline");
    kubelet.refused(
        &inline.publish(&pod),
        Code::PermissionDenied,
        "driver's token",
    );
    inline.secrets = text_map(&[("token", "not-a-token")]);
    assert!(kubelet.once(&inline.publish(&pod)).is_err());
    inline.secrets = text_map(&[("token", &token)]);
    kubelet.twice(&inline.publish(&pod));
    assert_eq!(read(pod.join("model")), "weights");
    kubelet.twice(&inline.unpublish(&pod));

    kubelet.end_pod(&scratch, &writer);
    kubelet.twice(&scratch.delete());
    assert!(
        lake.store
            .object("lake", "new/volumes/pvc-2/model")
            .is_none()
    );
    assert!(!kubelet.log().contains(token.trim()));
    kubelet.assert_clean();
}

#[test]
fn an_inline_volume_has_its_own_keys_and_never_the_drivers() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    kubelet.kills_between_calls = true;
    let store = start_store(&kubelet);
    let endpoint = store.endpoint();
    kubelet.add_flags(&["--inline-endpoint", &endpoint]);
    let own_keys = text_map(&[
        ("AWS_ACCESS_KEY_ID", store.access_key()),
        ("AWS_SECRET_ACCESS_KEY", store.secret_key()),
    ]);
    kubelet.variables.extend(own_keys.clone());
    let mut persistent = bucket_volume(&kubelet, &store);
    persistent.secrets.clear();
    let pod = kubelet.start_pod(&persistent, "pod");
    kubelet.end_pod(&persistent, &pod);

    let attributes = [("source", "s3://lake/data"), ("option.endpoint", &endpoint)];
    let mut volume = Volume::inline("csi-1", &attributes);
    kubelet.refused(&volume.publish(&pod), Code::Unavailable, "cannot mount");
    kubelet.assert_clean();

    volume.secrets = keys(&store);
    kubelet.twice(&volume.publish(&pod));
    fs::write(pod.join("b"), "written").unwrap();
    assert_eq!(fault(&mut kubelet, &volume, &pod), None);
    for (id, _) in kubelet.mount_processes() {
        assert!(!read(format!("/proc/{id}/environ")).contains("AWS_"));
    }
    kubelet.twice(&volume.unpublish(&pod));
    assert!(store.object("lake", "data/b").is_some());
    assert_eq!(fs::read_dir(pod.parent().unwrap()).unwrap().count(), 0);
    kubelet.assert_clean();
}

#[test]
fn concurrent_calls_for_one_volume_make_one_mount() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let volume = kubelet.volume("shared", &[("source", &kubelet.store_uri())]);
    let stages: Vec<_> = (0..8).map(|_| kubelet.begin(&volume.stage())).collect();
    for call in stages {
        let code = kubelet
            .runtime
            .block_on(call)
            .unwrap()
            .err()
            .map(|it| it.code());
        assert!(matches!(code, None | Some(Code::Aborted)), "{code:?}");
    }
    let pods: Vec<_> = (0..16)
        .map(|n| kubelet.target(&(n / 2).to_string()))
        .collect();
    let calls: Vec<_> = pods
        .iter()
        .map(|pod| kubelet.begin(&volume.publish(pod)))
        .collect();
    for call in calls {
        kubelet.runtime.block_on(call).unwrap().unwrap();
    }
    assert_eq!(kubelet.mounts().len(), 1 + 8);
    let calls: Vec<_> = pods
        .iter()
        .map(|pod| kubelet.begin(&volume.unpublish(pod)))
        .collect();
    for call in calls {
        kubelet.runtime.block_on(call).unwrap().unwrap();
    }
    kubelet.twice(&volume.unstage());
    kubelet.assert_clean();
}
