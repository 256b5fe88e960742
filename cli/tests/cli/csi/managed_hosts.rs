//! Volumes on hosts as managed clusters have them: small `noexec` disks, rotated Secrets, Prometheus.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use millpond_fuse::mountinfo;
use millpond_test_cluster::free_addrs;
use millpond_ufs::keyset::Keyset;
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};

use super::super::support::kubelet::{Kubelet, Volume, text};
use super::{MIB, bucket_volume, errno, keys, read, start_store};

/// Mounts a tmpfs at `dir`. The kubelet's end unmounts it.
fn tmpfs(dir: &Path, flags: MsFlags, size: &str) {
    fs::create_dir_all(dir).unwrap();
    mount(Some("none"), dir, Some("tmpfs"), flags, Some(size)).unwrap();
}

#[test]
fn a_volume_mounts_where_the_state_directory_is_noexec() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    tmpfs(&kubelet.path("state"), MsFlags::MS_NOEXEC, "size=2g");
    kubelet.start_mounter();
    kubelet.add_flags(&["--upgrade-mounts"]);
    let store = start_store(&kubelet);
    let pod = kubelet.start_pod(&bucket_volume(&kubelet, &store), "pod");
    assert_eq!(read(pod.join("a")), "from the store");
    assert_eq!(
        mountinfo::mount_at(&pod).unwrap().unwrap().fs_type,
        "fuse.millpond"
    );
}

#[test]
fn rotated_keys_reach_running_volumes() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let (store, mounted_secret) = (start_store(&kubelet), kubelet.path("secret"));
    fs::create_dir(&mounted_secret).unwrap();
    kubelet
        .variables
        .insert("MILLPOND_STORE_ENV_DIR".into(), text(&mounted_secret));
    let endpoint = store.endpoint();
    kubelet.add_flags(&["--inline-endpoint", &endpoint]);
    let attributes = [("source", "s3://lake/data"), ("option.endpoint", &endpoint)];
    let mut volumes = [
        kubelet.volume("own", &attributes),
        Volume::inline("inline", &attributes),
        kubelet.volume("shared", &attributes),
    ];
    for token in ["old", "new\"\\n#"] {
        store.faults().expect_session_token(token);
        let mut secret = keys(&store);
        secret.insert("session_token".into(), token.into());
        secret.insert("AWS_DEFAULT_REGION".into(), "us-east-1".into());
        for volume in &mut volumes {
            if volume.id == "shared" {
                for (key, value) in &secret {
                    fs::write(
                        mounted_secret.join(format!("AWS_{}", key.to_uppercase())),
                        value,
                    )
                    .unwrap();
                }
            } else {
                volume.secrets.clone_from(&secret);
            }
            if token == "old" && volume.id != "inline" {
                kubelet.twice(&volume.stage());
            }
            let pod = kubelet.target(&volume.id);
            let mut publish = volume.publish(&pod);
            publish.secrets.clone_from(&volume.secrets);
            kubelet.twice(&publish);
            let name = format!("{}-{}", volume.id, token.len());
            store.put("lake", &format!("data/{name}"), token);
            assert_eq!(read(pod.join(name)), token);
        }
    }
}

#[test]
fn a_keyset_may_have_the_mode_of_a_mounted_secret() {
    let Some(kubelet) = Kubelet::new() else {
        return;
    };
    let (dir, file) = (kubelet.path("secret"), kubelet.path("secret/keys.json"));
    tmpfs(&dir, MsFlags::empty(), "size=1m");
    Keyset::generate().create(&file).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    assert!(
        Keyset::read(&file)
            .unwrap_err()
            .to_string()
            .contains("defaultMode")
    );
    tmpfs(&dir, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, "size=1m");
    assert_eq!(Keyset::read(&file).unwrap().keys().len(), 1);
}

#[test]
fn the_driver_serves_the_metrics_of_all_volumes() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let (addr, source) = (free_addrs(1).remove(0), kubelet.store_uri());
    kubelet.add_flags(&["--admin", &addr]);
    for id in ["one", "t\"wo"] {
        kubelet.start_pod(&kubelet.volume(id, &[("source", &source)]), id);
    }
    let mut stream = std::net::TcpStream::connect(&addr).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let metrics = std::io::read_to_string(stream).unwrap();
    for line in [
        "millpond_csi_volume_up{volume=\"one\"} 1",
        "millpond_fuse_inodes{volume=\"one\"} ",
        "millpond_fuse_inodes{volume=\"t\\\"wo\"} ",
        "# TYPE millpond_fuse_inodes ",
        "# EOF",
    ] {
        assert_eq!(metrics.matches(line).count(), 1, "{line}: {metrics}");
    }
}

#[test]
fn a_user_other_than_root_copies_files_with_their_attributes() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let store = start_store(&kubelet);
    let pod = kubelet.start_pod(&bucket_volume(&kubelet, &store), "pod");
    // The directories above the mount are not open to these users.
    let succeeds = |user: u32, script: &str| {
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", &format!("m=/proc/self/fd/0; {script}")])
            .stdin(File::open(&pod).unwrap());
        shell.uid(user).gid(user).status().unwrap().success()
    };
    assert!(succeeds(
        1000,
        "mkdir $m/d; cp -p $m/a $m/d/b; cp -a $m/d $m/e; ls -lR $m/ >/dev/null"
    ));
    assert!(succeeds(
        1000,
        "chmod 644 $m/e/b; touch -d 2020-01-01 $m/e; mv $m/e/b $m/c; chmod 644 $m/c"
    ));
    assert!(succeeds(1000, "cp -p $m/a $m/d/b"));
    assert!(!succeeds(1000, "chmod 600 $m/c"));
    assert_eq!(fs::metadata(pod.join("a")).unwrap().uid(), 0);
    assert!(succeeds(
        1001,
        "echo new >$m/a; chmod 644 $m/a; echo more >>$m/c"
    ));
    assert_eq!(read(pod.join("c")), "from the storemore\n");

    // A file belongs to the user who replaces it, whoever has sent the request before.
    let is_done = AtomicBool::new(false);
    let has_replaced = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                nix::sys::statvfs::statvfs(&pod).unwrap();
            }
        });
        let has_replaced =
            (1002..1012).all(|user| succeeds(user, "echo new >$m/a; chmod 644 $m/a"));
        is_done.store(true, Ordering::Relaxed);
        has_replaced
    });
    assert!(has_replaced);
}

#[test]
#[ignore = "long"]
fn staging_leaves_the_room_that_the_kubelet_wants() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    tmpfs(&kubelet.path("state"), MsFlags::empty(), "size=400m");
    let volume = kubelet.volume("data", &[("source", &kubelet.store_uri())]);
    let (pod, piece) = (kubelet.start_pod(&volume, "pod"), vec![7; MIB]);
    let mut streamed = File::create(pod.join("streamed")).unwrap();
    (0..450).for_each(|_| streamed.write_all(&piece).unwrap());
    drop(streamed);
    assert_eq!(
        fs::metadata(kubelet.path("store/streamed")).unwrap().len(),
        450 << 20
    );

    // Nothing of a file that is written backwards can be sent early.
    let file = File::create(pod.join("backwards")).unwrap();
    assert_eq!(
        errno(
            (0..380_u64)
                .rev()
                .try_for_each(|at| file.write_all_at(&piece, at << 20))
        ),
        Errno::ENOSPC
    );
    let space = rustix::fs::statvfs(kubelet.path("state")).unwrap();
    assert!(space.f_bavail * 100 > space.f_blocks * 15);
}
