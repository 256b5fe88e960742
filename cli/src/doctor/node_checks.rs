//! Judges the reachability and the disks of cache nodes. Healthy nodes share one finding, since there may be thousands.

use millpond_proto::{NodeId, NodeStats};

use super::finding::{Check, DoctorFinding, Severity};
use super::node_facts::NodeContact;

const NODES: Check = Check("nodes");
const DISKS: Check = Check("disks");

/// Judges the outcomes of contacting all nodes. A blocked transport is a failure if it is among the `settings` of
/// this host's mounts, which then have no other.
pub(super) fn reachability(nodes: &[NodeContact], settings: &[String]) -> Vec<DoctorFinding> {
    if nodes.is_empty() {
        let message = "the cluster has no cache node, so all reads go to the stores".to_owned();
        return vec![NODES.warning(message, "start one with `cache-node --join COORDINATOR`")];
    }
    let mut findings: Vec<_> = nodes
        .iter()
        .filter_map(|node| problem(node, settings))
        .collect();
    let (healthy, all) = (nodes.len() - findings.len(), nodes.len());
    if healthy > 0 {
        let slowest = nodes
            .iter()
            .filter_map(|node| node.quic.as_ref().ok())
            .max();
        let millis = slowest.map_or(0, |time| time.as_millis());
        let message = format!(
            "{healthy} of {all} answer over QUIC and TCP, within {millis} ms with the handshake"
        );
        findings.insert(0, NODES.ok(message));
    }
    findings
}

/// Returns the finding about a node that is not healthy.
fn problem(contact: &NodeContact, settings: &[String]) -> Option<DoctorFinding> {
    let NodeContact { node, addr, .. } = contact;
    let severity = |blocked: &str| {
        if settings.iter().any(|setting| setting == blocked) {
            Severity::Failure
        } else {
            Severity::Warning
        }
    };
    Some(match (&contact.quic, &contact.tcp) {
        (Err(why), Err(_)) if contact.is_dead => NODES.failure(
            format!("{node} at {addr} is dead: {why}"),
            &format!("start it again, or remove it with `millpond node rm {node}`"),
        ),
        _ if contact.is_dead => NODES.failure(
            format!("{node} at {addr} answers, but the coordinators get no heartbeat from it"),
            "read the node's log, and open the way from it to the coordinators",
        ),
        (Err(quic), Err(tcp)) => NODES.failure(
            format!("{node} at {addr} answers neither over QUIC ({quic}) nor over TCP ({tcp})"),
            "see if its process runs; if so, open its port for UDP and TCP, and check its --advertise",
        ),
        (Err(why), Ok(_)) => NODES.with_remedy(
            severity("quic"),
            format!("{node} at {addr} answers over TCP but not over QUIC ({why}): UDP is blocked"),
            "open its port for UDP in the firewalls on the way; until then, mounts need --transport auto or tcp",
        ),
        (Ok(_), Err(why)) => NODES.with_remedy(
            severity("tcp"),
            format!("{node} at {addr} answers over QUIC but not over TCP ({why})"),
            "open its port for TCP, which takes less CPU time without jumbo frames, and which --transport tcp needs",
        ),
        (Ok(_), Ok(_)) => return None,
    })
}

/// Warns of the nodes that leave most of a disk unused.
pub(super) fn unused_disks(nodes: &[NodeContact]) -> Option<DoctorFinding> {
    let mut wasting = nodes.iter().filter(|it| it.unused_disk > 0);
    let first = wasting.next()?.node;
    let names = match wasting.count() {
        0 => first.to_string(),
        more => format!("{first} and {more} more"),
    };
    let gib: u64 = nodes.iter().map(|it| it.unused_disk >> 30).sum();
    Some(DISKS.warning(
        format!("most of a disk is unused at {names}: the default capacity leaves {gib} GiB free"),
        "restart these nodes with a --disk-capacity of about nine tenths of each disk",
    ))
}

/// Names the nodes that are scanning their disks. That is no fault, but it explains a waiting job.
pub(super) fn scans(nodes: &[NodeContact]) -> Option<DoctorFinding> {
    let scanning = nodes.iter().filter(|it| it.disks_scanning > 0);
    let names: Vec<_> = scanning.map(|it| it.node.to_string()).collect();
    (!names.is_empty()).then(|| {
        DISKS.ok(format!(
            "disks are being scanned after a start at {}: their blocks are served, and jobs wait",
            names.join(", ")
        ))
    })
}

/// Judges the disk counters of the nodes that have reported some.
pub(super) fn disks(nodes: &[(NodeId, NodeStats)]) -> Vec<DoctorFinding> {
    let remedy = "find the disk in the node's log and in `dmesg`, and replace it; the node refills it from the stores";
    let mut findings = Vec::new();
    for (node, stats) in nodes {
        let bypassed = stats.disks_not_read.max(stats.disks_not_written);
        let (errors, damaged) = (stats.disk_errors, stats.corrupt.max(stats.scrub_bad_blocks));
        if bypassed > 0 {
            findings
                .push(DISKS.failure(format!("{node} bypasses failing disks: {bypassed}"), remedy));
        } else if errors > 0 || damaged > 0 {
            let message = format!(
                "{node} has counted disk errors ({errors}) and damaged blocks ({damaged}) since its start"
            );
            findings.push(DISKS.warning(message, remedy));
        } else if stats.disks_full > 0 {
            let message = format!("{node} keeps less than its capacity, because its disk is full");
            findings.push(DISKS.warning(
                message,
                "look at `df -h` and `df -i` there; remove other files, or lower --disk-capacity",
            ));
        }
    }
    if findings.is_empty() && !nodes.is_empty() {
        findings.push(DISKS.ok("no node reports a disk error".to_owned()));
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::finding::problems;
    use super::*;

    #[test]
    fn the_two_transports_tell_a_firewall_from_a_dead_node() {
        let outcome = |works: bool| works.then_some(Duration::ZERO).ok_or_else(String::new);
        let blocked = "UDP is blocked";
        for (quic, tcp, is_dead, setting, severity, text) in [
            (true, true, false, "auto", Severity::Ok, "1 of 1"),
            (false, true, false, "quic", Severity::Failure, blocked),
            (false, true, false, "auto", Severity::Warning, blocked),
            (false, true, false, "tcp", Severity::Warning, blocked),
            (
                true,
                false,
                false,
                "auto",
                Severity::Warning,
                "not over TCP",
            ),
            (true, false, false, "tcp", Severity::Failure, "not over TCP"),
            (false, false, false, "auto", Severity::Failure, "neither"),
            (false, false, true, "auto", Severity::Failure, "is dead"),
            (true, true, true, "auto", Severity::Failure, "no heartbeat"),
        ] {
            let node = NodeContact {
                node: NodeId(1),
                addr: "a:1".to_owned(),
                is_dead,
                quic: outcome(quic),
                tcp: outcome(tcp),
                unused_disk: 0,
                disks_scanning: 0,
            };
            let found = reachability(&[node], &[setting.to_owned()]);
            assert!(
                found.len() == 1 && found[0].message.contains(text),
                "{found:?}"
            );
            assert_eq!(found[0].severity, severity, "{text}");
        }
    }

    #[test]
    fn a_bypassed_disk_is_a_failure_and_past_errors_are_a_warning() {
        let node = |disks_not_written, disk_errors| {
            (
                NodeId(1),
                NodeStats {
                    disks_not_written,
                    disk_errors,
                    ..NodeStats::default()
                },
            )
        };
        let found = disks(&[node(0, 0), node(1, 9), node(0, 2)]);
        assert_eq!(
            problems(&found),
            [("disks", Severity::Failure), ("disks", Severity::Warning)]
        );
    }

    #[test]
    fn nodes_with_unused_disks_share_one_warning_and_scans_are_named() {
        let nodes = [0, 1, 2].map(|number| NodeContact {
            node: NodeId(number),
            addr: String::new(),
            is_dead: false,
            quic: Ok(Duration::ZERO),
            tcp: Ok(Duration::ZERO),
            unused_disk: if number == 0 { 0 } else { 100 << 30 },
            disks_scanning: usize::from(number == 2),
        });
        assert!(scans(&nodes[..2]).is_none());
        assert!(scans(&nodes).unwrap().message.contains("at node-2:"));
        assert!(unused_disks(&nodes[..1]).is_none());
        let message = unused_disks(&nodes).unwrap().message;
        assert!(
            message.contains("node-1 and 1 more") && message.contains("200 GiB"),
            "{message}"
        );
    }
}
