//! Drivers, mounters, mounts and hosts that die or are replaced.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use millpond_csi::pb::volume_capability::access_mode::Mode;
use millpond_s3_fixture::S3Op;
use millpond_test_cluster::ready_line;
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sys::signal::Signal;
use tonic::Code;

use super::super::support::kubelet::{CsiRequest, Kubelet, Volume, capability, claim};
use super::super::support::mount_fixture::wait_for;
use super::super::support::process::Process;
use super::{MIB, bucket_claim, bucket_volume, errno, fault, keys, read, start_store};

/// Moments of each call at which the driver is killed, spread over its duration.
const MOMENTS: u32 = 6;

#[test]
fn a_call_during_which_the_driver_is_killed_is_completed_by_its_repetition() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let request = claim("pvc-1", 1 << 20, &[("source", &kubelet.store_uri())]);
    let (volume, pod) = (kubelet.provision(&request), kubelet.target("pod"));
    kubelet.twice(&volume.delete());
    let mut publish = volume.publish(&pod);
    publish.readonly = true;
    let mut took = [Duration::ZERO; 7];
    for moment in 0..=MOMENTS {
        let kubelet = &mut kubelet;
        interrupt(kubelet, &request, moment, &mut took[0]);
        fs::write(kubelet.path("store/pvc-1/a"), "content").unwrap();
        interrupt(kubelet, &volume.expand(2 << 20), moment, &mut took[1]);
        interrupt(kubelet, &volume.stage(), moment, &mut took[2]);
        interrupt(kubelet, &publish, moment, &mut took[3]);
        assert_eq!(kubelet.mounts(), [volume.staging.clone(), pod.clone()]);
        assert_eq!(read(pod.join("a")), "content");
        assert_eq!(errno(fs::remove_file(pod.join("a"))), Errno::EROFS);
        interrupt(kubelet, &volume.unpublish(&pod), moment, &mut took[4]);
        interrupt(kubelet, &volume.unstage(), moment, &mut took[5]);
        kubelet.assert_clean();
        interrupt(kubelet, &volume.delete(), moment, &mut took[6]);
        assert!(!kubelet.path("store/pvc-1").exists());
        assert!(!kubelet.path("store/.volumes/pvc-1.json").exists());
    }
}

/// Measures a call in `took` if `moment` is 0. Otherwise kills the driver at that moment of the call, and repeats it.
#[track_caller]
fn interrupt(kubelet: &mut Kubelet, request: &impl CsiRequest, moment: u32, took: &mut Duration) {
    if moment == 0 {
        *took = kubelet.timed(request);
        return;
    }
    let call = kubelet.begin(request);
    std::thread::park_timeout(*took * moment / (MOMENTS + 1));
    kubelet.kill_driver();
    let _ = kubelet.runtime.block_on(call);
    kubelet.once(request).unwrap();
}

#[test]
fn the_directory_of_a_volume_is_removed_when_its_record_is_gone_already() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let volume = kubelet.volume("id", &[("source", &kubelet.store_uri())]);
    kubelet.twice(&volume.stage());
    let dir = kubelet.volume_dirs().remove(0);
    kubelet.twice(&volume.unstage());

    fs::create_dir(&dir).unwrap();
    kubelet.twice(&volume.unstage());
    kubelet.assert_clean();

    // An inline volume is never unstaged.
    fs::create_dir(&dir).unwrap();
    kubelet.twice(&volume.unpublish(&kubelet.target("pod")));
    kubelet.assert_clean();
}

#[test]
fn a_mount_that_a_killed_driver_started_is_adopted_or_removed() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    kubelet.start_mounter();
    let store = start_store(&kubelet);
    let volume = bucket_volume(&kubelet, &store);
    for is_repeated in [true, false] {
        let hold = store.faults().hold(None);
        drop(kubelet.begin(&volume.stage()));
        wait_for("the mount to ask the store", || hold.waiting() > 0);
        kubelet.kill_driver();
        if is_repeated {
            let call = kubelet.begin(&volume.stage());
            hold.release();
            kubelet.runtime.block_on(call).unwrap().unwrap();
            assert_eq!(kubelet.mounts().len(), 1);
            kubelet.twice(&volume.unstage());
        } else {
            let call = kubelet.begin(&volume.unstage());
            hold.release();
            kubelet.runtime.block_on(call).unwrap().unwrap();
        }
        kubelet.assert_clean();
    }
}

#[test]
fn a_deletion_that_the_store_interrupts_keeps_the_record_until_all_files_are_gone() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let store = start_store(&kubelet);
    let volume = kubelet.provision(&bucket_claim(&store, "pvc-1", MIB));
    store.put("lake", "volumes/pvc-1/a", "a");
    store.faults().fail_next_of(S3Op::Write, 1000, 403);
    kubelet.refused(&volume.delete(), Code::PermissionDenied, "pvc-1");
    assert!(
        store
            .object("lake", "volumes/.volumes/pvc-1.json")
            .is_some()
    );
    store.faults().clear();
    kubelet.twice(&volume.delete());
    assert!(store.object("lake", "volumes/pvc-1/a").is_none());
}

#[test]
fn volumes_are_mounted_again_when_the_mounter_returns() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let store = start_store(&kubelet);
    kubelet.add_flags(&["--inline-endpoint", &store.endpoint()]);
    kubelet.start_mounter();
    let volume = bucket_volume(&kubelet, &store);
    let mut inline = Volume::inline("csi-1", &[]);
    inline.context.extend(volume.context.clone());
    inline.secrets = keys(&store);
    inline.capability = capability(Mode::SingleNodeReaderOnly, &[]);
    let pods = [kubelet.start_pod(&volume, "a"), kubelet.target("b")];
    kubelet.twice(&inline.publish(&pods[1]));

    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        kubelet.mounter.take().unwrap().end(signal);
        match signal {
            Signal::SIGTERM => assert_eq!(kubelet.mount_processes(), []),
            _ => kubelet.kill_mounts(),
        }
        // No pod may write to the host's directory in the meantime.
        assert!(
            pods.iter()
                .all(|pod| fs::write(pod.join("lost"), "").is_err())
        );
        let message = fault(&mut kubelet, &volume, &pods[0]).unwrap();
        assert!(message.contains("has ended"), "{message}");
        kubelet.refused(&volume.publish(&pods[0]), Code::Unavailable, "the mounter");
        kubelet.start_mounter();
        for pod in &pods {
            wait_for("the new mount", || {
                fs::read_dir(pod).is_ok_and(|dir| dir.count() == 1)
            });
            assert_eq!(read(pod.join("a")), "from the store");
        }
        assert_eq!(errno(fs::write(pods[1].join("b"), "")), Errno::EROFS);
        assert_eq!(kubelet.mounts().len(), 4);
    }
    kubelet.twice(&inline.unpublish(&pods[1]));
    kubelet.end_pod(&volume, &pods[0]);
    kubelet.assert_clean();
}

#[test]
fn after_a_reboot_volumes_are_staged_again_or_forgotten() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let source = kubelet.store_uri();
    let [needed, released, orphan] = ["needed", "released", "orphan"].map(|id| {
        let volume = kubelet.volume(id, &[("source", &source)]);
        let pod = kubelet.start_pod(&volume, id);
        (volume, pod)
    });
    fs::write(needed.1.join("a"), "before").unwrap();
    kubelet.kill_driver();
    kubelet.kill_mounts();
    kubelet.unmount_all();
    mark_rebooted(&kubelet);
    fs::remove_dir(&orphan.0.staging).unwrap();

    kubelet.start_pod(&needed.0, "needed");
    assert_eq!(read(needed.1.join("a")), "before");
    wait_for("the orphan to be forgotten", || {
        kubelet.volume_dirs().len() == 2
    });
    assert_eq!(kubelet.mounts().len(), 2);
    kubelet.end_pod(&released.0, &released.1);

    // Even without its state, the driver removes the mounts.
    kubelet.kill_driver();
    kubelet.kill_mounts();
    fs::remove_dir_all(kubelet.path("state")).unwrap();
    kubelet.end_pod(&needed.0, &needed.1);
    kubelet.assert_clean();
}

/// Makes all records of the host look as if they were from an earlier boot.
fn mark_rebooted(kubelet: &Kubelet) {
    let boot = read("/proc/sys/kernel/random/boot_id");
    for dir in kubelet.volume_dirs() {
        let record = dir.join("volume.json");
        fs::write(&record, read(&record).replace(boot.trim(), "earlier")).unwrap();
    }
}

#[test]
fn unstaging_waits_for_a_file_that_is_still_being_written() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let store = start_store(&kubelet);
    let volume = bucket_volume(&kubelet, &store);
    let pod = kubelet.start_pod(&volume, "pod");
    let mut file = File::create(pod.join("checkpoint")).unwrap();
    file.write_all(b"first, ").unwrap();
    kubelet.twice(&volume.unpublish(&pod));
    let call = kubelet.begin(&volume.unstage());
    wait_for("the unmount", || kubelet.mounts().is_empty());
    file.write_all(b"last").unwrap();
    assert!(!call.is_finished());
    drop(file);
    kubelet.runtime.block_on(call).unwrap().unwrap();
    kubelet.assert_clean();
    kubelet.start_pod(&volume, "pod");
    assert_eq!(read(pod.join("checkpoint")), "first, last");
}

#[test]
fn unstaging_sends_or_keeps_what_a_killed_mount_had() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let store = start_store(&kubelet);
    let volume = bucket_volume(&kubelet, &store);
    let pod = kubelet.start_pod(&volume, "pod");
    // Other processes write, because each child that a test starts would close this process's files once more.
    let writer = |name: &str| {
        let mut dd = Command::new("dd");
        dd.arg(format!("of={}", pod.join(name).display())).args([
            "bs=1M",
            "iflag=fullblock",
            "status=none",
        ]);
        let mut dd = Process(dd.stdin(Stdio::piped()).spawn().unwrap());
        dd.0.stdin
            .as_mut()
            .unwrap()
            .write_all(&vec![7; 2 * MIB])
            .unwrap();
        let size = || fs::metadata(pod.join(name)).map_or(0, |it| it.len());
        wait_for("the write", || size() == 2 * MIB as u64);
        dd
    };
    let (open, mut closing) = (writer("open"), writer("closing"));
    let hold = store.faults().hold(Some(S3Op::Write));
    drop(closing.0.stdin.take());
    wait_for("the upload", || hold.waiting() > 0);
    kubelet.kill_driver();
    kubelet.kill_mounts();
    drop((open, closing));
    // The requests that the dead mount had sent must not take effect either.
    store.faults().fail_all(500);
    hold.release();

    // The driver would repair the mount by itself. With this mark it takes it for one of an earlier boot.
    mark_rebooted(&kubelet);
    kubelet.twice(&volume.unpublish(&pod));
    // The empty file is there already, because `dd` closes a copy of its descriptor at the start.
    let stored = || {
        store
            .object("lake", "data/closing")
            .map_or(0, |it| it.content.len())
    };
    assert_eq!(stored(), 0);
    store.faults().clear();
    kubelet.twice(&volume.unstage());
    assert_eq!(stored(), 2 * MIB as u64);
    let dir = kubelet.volume_dirs().remove(0);
    assert!(!dir.join("mount.toml").exists());
    let kept = fs::read_dir(dir.join("staging/unsent")).unwrap();
    let mut kept = kept.map(|entry| fs::read(entry.unwrap().path()).unwrap());
    assert!(kept.any(|content| content == vec![7; 2 * MIB]));
    assert!(kubelet.log().contains("not in its store remain here"));

    kubelet.start_pod(&volume, "pod");
    assert!(
        fault(&mut kubelet, &volume, &pod)
            .unwrap()
            .contains("could not be sent")
    );
}

#[test]
fn the_condition_shows_a_store_that_refuses() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let store = start_store(&kubelet);
    let mut volume = bucket_volume(&kubelet, &store);
    volume.context.insert("metadata".into(), "strict".into());
    let pod = kubelet.start_pod(&volume, "pod");
    store.faults().fail_all(403);
    assert!(
        fault(&mut kubelet, &volume, &pod)
            .unwrap()
            .contains("cannot be listed")
    );
    kubelet.twice(&volume.stage());
    store.faults().clear();
    wait_for("a normal condition", || {
        fault(&mut kubelet, &volume, &pod).is_none()
    });
}

#[test]
fn other_mount_namespaces_get_the_read_only_flag_and_do_not_keep_the_mount() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    let (root, none) = (kubelet.path("kubelet"), None::<&str>);
    fs::create_dir(&root).unwrap();
    mount(Some(&root), &root, none, MsFlags::MS_BIND, none).unwrap();
    mount(none, &root, none, MsFlags::MS_SHARED, none).unwrap();
    let namespace = |propagation: &str| {
        let mut unshare = Command::new("unshare");
        unshare.args([
            "--mount",
            "--propagation",
            propagation,
            "sh",
            "-c",
            "echo ready; exec cat",
        ]);
        let mut process = Process(
            unshare
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        );
        ready_line(&mut process.0);
        process
    };
    let peer = namespace("unchanged");
    let volume = kubelet.volume("v", &[("source", &kubelet.store_uri())]);
    let pod = kubelet.target("pod");
    kubelet.twice(&volume.stage());
    let mut publish = volume.publish(&pod);
    publish.readonly = true;
    kubelet.twice(&publish);
    let seen = format!("/proc/{}/root{}/a", peer.0.id(), pod.display());
    assert_eq!(errno(fs::write(Path::new(&seen), "")), Errno::EROFS);

    let _with_copies = namespace("private");
    kubelet.end_pod(&volume, &pod);
    assert_eq!(kubelet.mount_processes(), []);
}

#[test]
fn a_new_driver_moves_running_mounts_to_its_program() {
    let Some(mut kubelet) = Kubelet::new() else {
        return;
    };
    kubelet.start_mounter();
    let store = start_store(&kubelet);
    let volume = bucket_volume(&kubelet, &store);
    let pod = kubelet.start_pod(&volume, "pod");
    let mut open = File::open(pod.join("a")).unwrap();
    kubelet.kill_driver();
    kubelet.add_flags(&["--upgrade-mounts"]);
    kubelet.twice(&volume.stage());
    let record = kubelet.volume_dirs().remove(0).join("volume.json");
    wait_for("the upgrade", || read(&record).contains("/programs/"));
    let copies = kubelet.path("state/programs");
    let runs_copy =
        |id| fs::read_link(format!("/proc/{id}/exe")).is_ok_and(|it| it.starts_with(&copies));
    assert!(
        kubelet
            .mount_processes()
            .into_iter()
            .any(|(id, _)| runs_copy(id))
    );
    let mut content = String::new();
    open.read_to_string(&mut content).unwrap();
    assert_eq!(content, "from the store");
    drop(open);
    kubelet.end_pod(&volume, &pod);
    kubelet.assert_clean();
}
