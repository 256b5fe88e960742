//! Judges the settings and limits of this host.

use millpond_fuse::kernel::{ABILITIES, parse_release};

use super::finding::{Check, DoctorFinding};
use super::host_facts::{HostFacts, MemoryFacts};
use crate::output::human;

/// Open files that a busy node or mount may need: one for each connection over TCP and each cached file in use.
const OPEN_FILES: u64 = 16_384;

/// The socket buffer that QUIC endpoints ask for, in bytes.
const UDP_BUFFER: u64 = 4 << 20;

/// Memory below which the default limit of a mount, an eighth of it, is at its minimum.
const SMALL_MEMORY: u64 = 512 << 20;

/// Returns the findings about the host.
pub(super) fn check(host: &HostFacts) -> Vec<DoctorFinding> {
    let mut findings = vec![kernel(&host.kernel), fuse(host.fuse_obstacle.as_deref())];
    findings.extend(host.fuse_timeout.map(fuse_timeout));
    findings.extend(host.open_files.map(open_files));
    findings.extend(host.memory.iter().map(memory));
    findings.push(udp_buffers(host.udp_buffer));
    findings
}

/// Names the features that the kernel is too old for.
fn kernel(release: &str) -> DoctorFinding {
    let check = Check("kernel");
    let Some(version) = parse_release(release) else {
        return check.skipped(
            format!("the release {release:?} has no number"),
            "make sure that it is Linux 5.6 or later",
        );
    };
    let lacking = ABILITIES.iter().filter(|(since, _)| version < *since);
    let lacking: Vec<_> = lacking
        .map(|((major, minor), ability)| format!("{ability} ({major}.{minor})"))
        .collect();
    if lacking.is_empty() {
        return check.ok(format!("Linux {release}"));
    }
    let message = format!(
        "Linux {release} lacks, unless its vendor has added them: {}",
        lacking.join("; ")
    );
    match version < (5, 6) {
        true => check.warning(message, "upgrade to Linux 5.6 or later"),
        false => check.ok(message),
    }
}

/// Warns if nothing can be mounted. It is no failure, because nodes and coordinators need no FUSE.
fn fuse(obstacle: Option<&str>) -> DoctorFinding {
    let check = Check("fuse");
    match obstacle {
        None => check.ok("this user can mount".to_owned()),
        Some(why) => check.warning(
            format!("this user cannot mount: {why}"),
            "for mounts, run `modprobe fuse` and install fuse3; a container needs /dev/fuse and CAP_SYS_ADMIN",
        ),
    }
}

/// Warns of the kernel's limit on the time for an answer. No limit is safe: a lock can take any time.
fn fuse_timeout(seconds: u64) -> DoctorFinding {
    Check("fuse-timeout").warning(
        format!("the kernel aborts a mount if one call takes over {seconds} s, as a long `close` or a wait for a lock can"),
        "run `sysctl -w fs.fuse.default_request_timeout=0 fs.fuse.max_request_timeout=0` on the host, and mount again",
    )
}

/// Judges the limit on open files.
fn open_files(limit: u64) -> DoctorFinding {
    let (check, message) = (Check("open-files"), format!("the hard limit is {limit}"));
    match limit < OPEN_FILES {
        true => check.warning(
            message,
            "raise it: LimitNOFILE=1048576 in a systemd unit, or `ulimit -Hn 1048576` as root",
        ),
        false => check.ok(message),
    }
}

/// Judges the memory of the host or of a control group.
fn memory(memory: &MemoryFacts) -> DoctorFinding {
    let check = Check("memory");
    let message = format!(
        "{} has {} of {} available",
        memory.name,
        human(memory.free),
        human(memory.limit)
    );
    if memory.free < memory.limit / 20 {
        check.warning(message, "caches shrink while memory is short: add memory, or lower --memory-limit of mounts and --memory of nodes")
    } else if memory.limit < SMALL_MEMORY {
        check.warning(
            message,
            "allow 512 MiB or more, so that a mount has room to read ahead",
        )
    } else {
        check.ok(message)
    }
}

/// Judges the largest socket buffer.
fn udp_buffers(limit: Option<u64>) -> DoctorFinding {
    let check = Check("udp-buffers");
    let remedy = format!(
        "run `sysctl -w net.core.rmem_max={UDP_BUFFER} net.core.wmem_max={UDP_BUFFER}` on the host, and restart mounts and nodes"
    );
    match limit {
        None => check.skipped("net.core.rmem_max is not visible here".to_owned(), &remedy),
        Some(limit) if limit < UDP_BUFFER => check.warning(
            format!(
                "limited to {}, so QUIC loses packets at high rates",
                human(limit)
            ),
            &remedy,
        ),
        Some(limit) => check.ok(format!("up to {}", human(limit))),
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::{Severity, problems};
    use super::*;

    fn host(kernel: &str, limit: u64, free: u64) -> HostFacts {
        let name = "the host".to_owned();
        HostFacts {
            kernel: kernel.to_owned(),
            fuse_obstacle: None,
            open_files: Some(OPEN_FILES),
            memory: vec![MemoryFacts { name, limit, free }],
            udp_buffer: Some(UDP_BUFFER),
            fuse_timeout: None,
        }
    }

    #[test]
    fn each_ability_that_a_kernel_lacks_is_named_and_in_the_manual() {
        let manual = std::fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../docs/start/install.md"
        ));
        let manual = manual.unwrap().replace('`', "");
        let finding = format!("{:?}", kernel("6.6.0-azure"));
        for ((major, minor), ability) in ABILITIES {
            assert_eq!(
                finding.contains(ability),
                (major, minor) > (6, 6),
                "{finding}"
            );
            assert!(
                manual.contains(&format!("| {major}.{minor} | {ability} |")),
                "{ability}"
            );
        }
    }

    #[test]
    fn each_shortage_of_a_host_is_a_warning() {
        assert_eq!(
            problems(&check(&host("5.15.0-generic", 8 << 30, 1 << 30))),
            []
        );
        let poor = HostFacts {
            fuse_obstacle: Some("no device".to_owned()),
            open_files: Some(4096),
            udp_buffer: Some(212_992),
            fuse_timeout: Some(600),
            ..host("4.18.0-553.el8", 8 << 30, 1 << 20)
        };
        let all = [
            "kernel",
            "fuse",
            "fuse-timeout",
            "open-files",
            "memory",
            "udp-buffers",
        ];
        assert_eq!(
            problems(&check(&poor)),
            all.map(|name| (name, Severity::Warning))
        );
        let small = check(&host("odd", 256 << 20, 200 << 20));
        assert_eq!(
            problems(&small),
            [("kernel", Severity::Skipped), ("memory", Severity::Warning)]
        );
    }
}
