//! Judges a mount of this host, its disks and its certificate.

use std::time::SystemTime;

use millpond_fuse::control::{Config, Stats};

use super::finding::{Check, DoctorFinding, roughly};
use super::mount_facts::{CertificateTimes, DiskSpace, MountAnswer, MountFacts, MountFiles};
use crate::output::human;

const MOUNT: Check = Check("mount");
const DISKS: Check = Check("disks");

/// Free bytes below which a disk counts as full.
const FULL_DISK: u64 = 16 << 20;

/// Returns the findings about one mount.
pub(super) fn check(mount: &MountFacts, now: SystemTime) -> Vec<DoctorFinding> {
    let dir = mount.dir.display().to_string();
    let finding = match &mount.answer {
        MountAnswer::Alive(config, stats) => {
            let troubles = &crate::local_mount::troubles_of(stats);
            let mut findings = live_mount(&dir, config);
            // The coordinators report those of a cluster's mounts.
            if config.cluster.is_none() {
                let now_ms = millpond_proto::clock::unix_ms(now);
                let mut troubles = troubles.clone();
                troubles
                    .iter_mut()
                    .for_each(|it| it.mount = dir.to_string());
                findings.extend(super::cluster_checks::stores(&troubles, now_ms));
                findings.extend(super::cluster_checks::slow_opens(&troubles, false));
            }
            findings.extend(local_files(&dir, config, stats, mount.files.as_ref(), now));
            return findings;
        }
        MountAnswer::Dead => MOUNT.failure(
            format!("{dir} is dead: its process has ended"),
            &format!("mount it again, or remove it with `millpond umount {dir}`"),
        ),
        MountAnswer::Hanging => MOUNT.failure(
            format!("{dir} does not answer"),
            "see if its process is stopped or frozen; if not, kill the process and mount again",
        ),
        MountAnswer::Denied => MOUNT.skipped(
            format!("{dir} belongs to another user"),
            "run this command as that user",
        ),
        MountAnswer::Failed(why) => MOUNT.failure(
            format!("{dir} cannot be examined: {why}"),
            "read the mount's log, and mount again",
        ),
    };
    vec![finding]
}

/// Judges the state that a mount reports.
fn live_mount(dir: &str, config: &Config) -> Vec<DoctorFinding> {
    let mut findings = vec![match config.cluster.is_some() && !config.connected {
        true => MOUNT.warning(
            format!("{dir} reaches no coordinator, and reads with its last view of the cluster"),
            &format!(
                "start the coordinators at {}, or open the way to them",
                config.coordinators.join(", ")
            ),
        ),
        false => MOUNT.ok(format!("{dir} answers")),
    }];
    for node in config.nodes.iter().filter(|node| node.gone_round) {
        findings.push(MOUNT.warning(
            format!(
                "{dir} bypasses {}, which is slower than the store",
                node.node
            ),
            "check the disks, the processors and the network of that node",
        ));
    }
    if !config.unsent.is_empty() {
        findings.push(MOUNT.failure(
            format!("{dir} keeps written files that never reached their store: {}", config.unsent.len()),
            &format!("`millpond status {dir}` lists them: copy each to its place, and remove the kept file"),
        ));
    }
    findings
}

/// Judges the cache, staging and state directories.
fn local_files(
    dir: &str,
    config: &Config,
    stats: &Stats,
    files: Option<&MountFiles>,
    now: SystemTime,
) -> Vec<DoctorFinding> {
    let Some(files) = files else {
        let message = format!("the cache, staging or state directory of {dir} does not answer");
        return vec![DISKS.failure(message, "look for errors of its disk in `dmesg`")];
    };
    let (mut findings, cached) = (Vec::new(), stats.client.disk);
    if let (Some(path), Some(space)) = (&config.cache_dir, &files.cache) {
        findings.push(directory(
            "cache",
            path,
            space,
            config.cache_size.saturating_sub(cached.used),
        ));
    }
    if let (Some(path), Some(space)) = (&config.staging_dir, &files.staging) {
        findings.push(directory("staging", path, space, config.staging_size));
    }
    if cached.failed > 0 {
        let message = format!(
            "writes to the cache directory of {dir} have failed: {}",
            cached.failed
        );
        findings.push(DISKS.warning(message, "look for errors of its disk in `dmesg`"));
    }
    findings.extend(
        files
            .certificate
            .as_ref()
            .map(|times| certificate(dir, times, now)),
    );
    findings
}

/// Judges the directory `path` of `kind`, which may grow by `wanted` bytes.
fn directory(
    kind: &str,
    path: &str,
    space: &Result<DiskSpace, String>,
    wanted: u64,
) -> DoctorFinding {
    let name = format!("the {kind} directory {path}");
    let repair = format!("repair its disk, or mount again with another --{kind}-dir");
    let shrink = format!("make room on its disk, or lower --{kind}-size");
    match space {
        Err(why) => DISKS.failure(format!("{name} cannot be examined: {why}"), &repair),
        Ok(space) if space.is_read_only => DISKS.failure(format!("{name} is read-only"), &repair),
        Ok(space) if space.free < FULL_DISK.min(wanted) => {
            DISKS.failure(format!("the disk of {name} is full"), &shrink)
        }
        Ok(space) if space.free < wanted => {
            let (wanted, free) = (human(wanted), human(space.free));
            DISKS.warning(
                format!("{name} may grow by {wanted}, but its disk has {free} free"),
                &shrink,
            )
        }
        Ok(space) => DISKS.ok(format!("{name} has {} free", human(space.free))),
    }
}

/// Judges the certificate of the mount at `dir`.
fn certificate(
    dir: &str,
    times: &Result<CertificateTimes, String>,
    now: SystemTime,
) -> DoctorFinding {
    let (check, name) = (Check("certificates"), format!("the certificate of {dir}"));
    let times = match times {
        Ok(times) => times,
        Err(why) => {
            return check.skipped(
                format!("{name} cannot be read: {why}"),
                "run this command as the user who mounted",
            );
        }
    };
    let Ok(left) = times.end.duration_since(now) else {
        return check.failure(
            format!("{name} has expired"),
            "mount again; on another host than a coordinator's, with a new --token-file",
        );
    };
    let message = format!("{name} expires in {}", roughly(left));
    // A mount is a little late with every renewal. Half of the time for it is no accident.
    match left < times.end.duration_since(times.renewal).unwrap_or_default() / 2 {
        true => check.warning(
            format!("{message}, and its renewal is overdue"),
            "let the mount reach a coordinator; its log says why the renewal fails",
        ),
        false => check.ok(message),
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::super::finding::{Severity, problems};
    use super::*;

    #[test]
    fn a_directory_needs_room_for_its_limit() {
        let judge = |free, is_read_only, wanted| {
            directory("cache", "/c", &Ok(DiskSpace { free, is_read_only }), wanted).severity
        };
        assert_eq!(judge(2 << 30, false, 1 << 30), Severity::Ok);
        assert_eq!(judge(0, false, 0), Severity::Ok);
        assert_eq!(judge(1 << 30, false, 2 << 30), Severity::Warning);
        assert_eq!(judge(4096, false, 1 << 30), Severity::Failure);
        assert_eq!(judge(2 << 30, true, 0), Severity::Failure);
    }

    #[test]
    fn a_certificate_that_is_not_renewed_is_a_warning_before_it_expires() {
        let day = |n: u64| UNIX_EPOCH + Duration::from_secs(n * 86_400);
        let times = Ok(CertificateTimes {
            renewal: day(4),
            end: day(8),
        });
        let found = [1, 5, 7, 9].map(|n| certificate("/m", &times, day(n)).severity);
        assert_eq!(
            found,
            [
                Severity::Ok,
                Severity::Ok,
                Severity::Warning,
                Severity::Failure
            ]
        );
    }

    #[test]
    fn a_lost_coordinator_and_a_hanging_disk_are_found() {
        let config = Config {
            cluster: Some("c".to_owned()),
            ..Config::default()
        };
        let mount = MountFacts {
            dir: "/m".into(),
            answer: MountAnswer::Alive(Box::new(config), Box::default()),
            files: None,
        };
        let expected = [("mount", Severity::Warning), ("disks", Severity::Failure)];
        assert_eq!(problems(&check(&mount, UNIX_EPOCH)), expected);
    }
}
