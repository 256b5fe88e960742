//! Judges the coordinators, clocks, certificates, stores, look-ups and versions of a cluster.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use millpond_net::control::ClusterStatus;
use millpond_proto::MemberState;
use millpond_proto::clock::from_unix_ms;
use millpond_proto::health::{StoreHealth, StoreState};
use millpond_proto::mount_report::GoneSnapshot;
use millpond_proto::pinned_load::PinnedLoad;
use millpond_proto::reachability::UNREACHABLE_REMEDY;
use millpond_proto::wire::pb;

use super::cluster_facts::{ClusterFacts, ContactError};
use super::finding::{Check, DoctorFinding, Severity, roughly};
use super::node_checks;
use crate::look_up_cost::LookUpCost;

const COORDINATORS: Check = Check("coordinators");
const CERTIFICATES: Check = Check("certificates");

/// A difference of clocks that is a warning. Less may be the delay of a heartbeat.
const CLOCK_WARNING: Duration = Duration::from_secs(5);

/// A difference of clocks at which S3 and Azure refuse signed requests.
const CLOCK_FAILURE: Duration = Duration::from_secs(15 * 60);

/// Time before the end of the authority from which it is a warning.
const AUTHORITY_WARNING: Duration = Duration::from_secs(90 * 86_400);

/// Time before the end of a token from which it is a warning.
const TOKEN_WARNING: Duration = Duration::from_secs(86_400);

/// The most names in one finding.
const MAX_NAMES: usize = 5;

/// Returns the findings about the cluster.
pub(super) fn check(cluster: &ClusterFacts, now: SystemTime) -> Vec<DoctorFinding> {
    let mut findings: Vec<_> = cluster
        .contacts
        .iter()
        .map(|(addr, outcome)| contact(addr, outcome, cluster.is_guess))
        .collect();
    if let Some(why) = &cluster.token_error {
        findings.push(CERTIFICATES.failure(
            why.clone(),
            "name a file with the output of `millpond token create`",
        ));
    }
    let Some(status) = &cluster.status else {
        return findings;
    };
    findings.extend(group(&cluster.group, !status.leader.is_empty()));
    match &cluster.certificate_error {
        Some(why) => findings.push(Check("nodes").skipped(
            format!("no node can be asked without a certificate: {why}"),
            "run this command with a client or operator token in --token-file",
        )),
        None => findings.extend(node_checks::reachability(
            &cluster.nodes,
            &cluster.mount_transports,
        )),
    }
    findings.extend(node_reports(status, cluster.clock_ahead_ms));
    findings.extend(node_checks::unused_disks(&cluster.nodes));
    findings.extend(node_checks::scans(&cluster.nodes));
    findings.extend(cluster.authority_end.map(|end| authority(end, now)));
    findings.extend(cluster.tokens.as_deref().and_then(|all| tokens(all, now)));
    if cluster.is_incomplete {
        let message = "the health of stores and clients is unknown, because no leader has answered";
        findings.push(Check("store health").warning(
            message.to_owned(),
            "run `millpond doctor` again when a coordinator leads",
        ));
    }
    findings.extend(stores(&cluster.stores, status.clock_ms));
    findings.extend(slow_opens(&cluster.stores, true));
    findings.extend(cluster.gone_snapshots.iter().map(|gone| {
        Check("snapshots").failure(format!("the {}", gone.describe()), GoneSnapshot::REMEDY)
    }));
    findings.extend(pinned_loads(&cluster.pinned_loads));
    let mounts = &status.view.mounts;
    findings.extend(mounts.iter().filter_map(|mount| {
        let cost = LookUpCost::of(mount)?;
        Some(Check("look-ups").warning(cost.measured(&cluster.usage, mounts)?, &cost.remedy()))
    }));
    findings
}

/// Warns of each pinned load that lacks data.
fn pinned_loads(loads: &[PinnedLoad]) -> Vec<DoctorFinding> {
    let check = Check("pinned loads");
    let incomplete = loads.iter().filter(|load| load.is_incomplete());
    let mut findings =
        Vec::from_iter(incomplete.map(|it| check.warning(it.describe(), it.remedy())));
    if findings.is_empty() && !loads.is_empty() {
        findings.push(check.ok("none is known to lack data".to_owned()));
    }
    findings
}

/// Warns of the `stores` for whose confirmations readers wait most of the time.
pub(super) fn slow_opens(stores: &[StoreHealth], is_in_cluster: bool) -> Vec<DoctorFinding> {
    let advice = stores
        .iter()
        .filter_map(|store| store.advice(is_in_cluster));
    let warn = |(finding, remedy): (String, String)| Check("look-ups").warning(finding, &remedy);
    advice.map(warn).collect()
}

/// Judges the stores as nodes and clients see them. `now_ms` is the time by their reporter's clock.
pub(super) fn stores(stores: &[StoreHealth], now_ms: u64) -> Vec<DoctorFinding> {
    let check = Check("store health");
    let troubles = stores.iter().filter_map(|store| {
        let severity = match store.state {
            StoreState::Bypassed | StoreState::Throttling => Severity::Warning,
            _ => Severity::Failure,
        };
        let (trouble, error) = (store.describe(now_ms)?, store.last_error.as_ref()?);
        let message = format!("the {trouble}; last error: {error}");
        Some(check.with_remedy(severity, message, store.state.remedy()?))
    });
    let mut findings: Vec<_> = troubles.collect();
    if findings.is_empty() && !stores.is_empty() {
        findings.push(check.ok("no node or client reports trouble with a store".to_owned()));
    }
    findings
}

/// Judges the outcome of contacting one coordinator.
fn contact(addr: &str, outcome: &Result<(), ContactError>, is_guess: bool) -> DoctorFinding {
    match outcome {
        Ok(()) => COORDINATORS.ok(format!("{addr} answers")),
        Err(ContactError::Unreachable(_)) if is_guess => COORDINATORS.skipped(
            format!("no cluster is named, and none answers at {addr}"),
            "to check a cluster, name it with --coordinator",
        ),
        Err(ContactError::Unreachable(why)) => COORDINATORS.failure(
            format!("{addr} does not answer: {why}"),
            "start that coordinator, or open its TCP port for this host",
        ),
        Err(ContactError::Refused(why)) => COORDINATORS.failure(
            format!("{addr} refuses this command: {why}"),
            "name a valid token with --token-file; `millpond token create` on a coordinator's host makes one",
        ),
    }
}

/// Judges the group as the coordinators themselves see it.
fn group(members: &[pb::Coordinator], names_leader: bool) -> Vec<DoctorFinding> {
    let mut findings = Vec::new();
    // Viewers are not told the leader's address.
    if !names_leader && !members.iter().any(|one| one.leads && !one.silent) {
        let message = "no coordinator leads, so nothing can join or change".to_owned();
        findings.push(COORDINATORS.failure(message, "start a majority of the coordinators"));
    }
    for one in members.iter().filter(|one| one.silent) {
        findings.push(COORDINATORS.warning(
            format!("{} does not answer the other coordinators", one.addr),
            &format!(
                "start it, or remove it with `millpond coordinators rm {}`",
                one.id
            ),
        ));
    }
    findings
}

/// Judges the disks and clocks that live nodes have reported, and the clock of this host.
fn node_reports(status: &ClusterStatus, own_clock_ms: Option<i64>) -> Vec<DoctorFinding> {
    let is_live = |id| {
        status
            .view
            .member(id)
            .is_some_and(|m| !matches!(m.state, MemberState::Dead | MemberState::Left))
    };
    let reports = || {
        status
            .nodes
            .iter()
            .filter(|node| node.heartbeat_age.is_some() && is_live(node.node))
    };
    let stats: Vec<_> = reports().map(|node| (node.node, node.stats)).collect();
    let own = own_clock_ms.map(|ms| ("this host".to_owned(), ms));
    let others = reports().filter_map(|node| Some((node.node.to_string(), node.clock_ahead_ms?)));
    let offsets: Vec<_> = own.into_iter().chain(others).collect();
    // Others may fail to reach a node that answers this host.
    let unreachable = reports().filter_map(|node| node.unreachable.clone());
    let unreachable =
        unreachable.map(|sentence| Check("nodes").warning(sentence, UNREACHABLE_REMEDY));
    [
        unreachable.collect(),
        node_checks::disks(&stats),
        clocks(&offsets),
    ]
    .concat()
}

/// Judges clocks by the milliseconds that each is ahead of the coordinator's.
fn clocks(offsets: &[(String, i64)]) -> Vec<DoctorFinding> {
    let check = Check("clocks");
    let mut findings = Vec::new();
    for (name, ms) in offsets {
        let difference = Duration::from_millis(ms.unsigned_abs());
        if difference >= CLOCK_WARNING {
            let side = if *ms > 0 { "ahead of" } else { "behind" };
            findings.push(check.with_remedy(
                if difference >= CLOCK_FAILURE {
                    Severity::Failure
                } else {
                    Severity::Warning
                },
                format!(
                    "the clock of {name} is {} {side} the coordinator's",
                    roughly(difference)
                ),
                "synchronise both hosts with NTP, for example by `timedatectl set-ntp true`",
            ));
        }
    }
    let largest = offsets.iter().map(|(_, ms)| ms.unsigned_abs()).max();
    if let Some(ms) = largest.filter(|_| findings.is_empty()) {
        findings.push(check.ok(format!("all are within {ms} ms of the coordinator's")));
    }
    findings
}

/// Judges the end of the cluster's authority.
fn authority(end: SystemTime, now: SystemTime) -> DoctorFinding {
    let remedy =
        "run `millpond cert revoke --all`, and restart all nodes and mounts with new tokens";
    let Ok(left) = end.duration_since(now) else {
        return CERTIFICATES.failure("the cluster's authority has expired".to_owned(), remedy);
    };
    let message = format!("the cluster's authority expires in {}", roughly(left));
    match left < AUTHORITY_WARNING {
        true => CERTIFICATES.warning(message, remedy),
        false => CERTIFICATES.ok(message),
    }
}

/// Names the tokens that expire soon. `None` without tokens.
fn tokens(tokens: &[pb::Token], now: SystemTime) -> Option<DoctorFinding> {
    let ending = tokens
        .iter()
        .filter(|token| from_unix_ms(token.expires_ms) < now + TOKEN_WARNING);
    let names: Vec<_> = ending
        .map(|token| format!("{} ({})", token.id, token.role))
        .collect();
    if names.is_empty() {
        return (!tokens.is_empty())
            .then(|| CERTIFICATES.ok("no token expires within a day".to_owned()));
    }
    Some(CERTIFICATES.warning(
        format!("tokens expire within a day: {}", some_of(&names)),
        "replace those that are still in use by `millpond token create`; nodes and mounts that have joined need none",
    ))
}

/// Compares the releases of processes, which are given as names and releases.
pub(super) fn versions(processes: &[(String, String)]) -> DoctorFinding {
    let check = Check("versions");
    let mut by_version: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, version) in processes {
        by_version.entry(version).or_default().push(name.clone());
    }
    let groups = by_version
        .iter()
        .map(|(version, names)| format!("{version}: {}", some_of(names)));
    let message = groups.collect::<Vec<_>>().join("; ");
    match by_version.len() > 1 {
        true => check.warning(
            message,
            "finish the upgrade: restart the older processes with the new release",
        ),
        false => check.ok(message),
    }
}

/// Lists the first of `names`, and counts the rest.
fn some_of(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMES) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::super::finding::problems;
    use super::*;

    #[test]
    fn a_silent_address_is_a_failure_only_if_somebody_named_it() {
        for (is_guess, severity) in [(true, Severity::Skipped), (false, Severity::Failure)] {
            let cluster = ClusterFacts {
                is_guess,
                contacts: vec![(
                    "a:1".to_owned(),
                    Err(ContactError::Unreachable(String::new())),
                )],
                ..ClusterFacts::default()
            };
            assert_eq!(
                problems(&check(&cluster, UNIX_EPOCH)),
                [("coordinators", severity)]
            );
        }
        assert_eq!(
            problems(&group(&[], false)),
            [("coordinators", Severity::Failure)]
        );
    }

    #[test]
    fn clocks_are_judged_in_both_directions() {
        let judge = |ms| clocks(&[("node-1".to_owned(), ms)]).remove(0);
        let found = [-4000, 6000, -900_000].map(|ms| judge(ms).severity);
        assert_eq!(found, [Severity::Ok, Severity::Warning, Severity::Failure]);
        assert!(
            judge(-900_000)
                .message
                .contains("node-1 is 15 minutes behind")
        );
    }

    #[test]
    fn the_end_of_the_authority_is_announced() {
        let day = |n: u64| UNIX_EPOCH + Duration::from_secs(n * 86_400);
        let found = [0, 50, 101].map(|n| authority(day(100), day(n)).severity);
        assert_eq!(found, [Severity::Ok, Severity::Warning, Severity::Failure]);
    }

    #[test]
    fn mixed_releases_are_named_briefly() {
        let mut all: Vec<_> = (0..7).map(|n| (format!("n{n}"), "1".to_owned())).collect();
        assert_eq!(versions(&all).severity, Severity::Ok);
        all.push(("m".to_owned(), "2".to_owned()));
        let mixed = versions(&all);
        assert_eq!(mixed.severity, Severity::Warning);
        assert_eq!(mixed.message, "1: n0, n1, n2, n3, n4 and 2 more; 2: m");
    }
}
