//! Commits of the model hub in a cluster: their trees, their pins, and the commands that show them.

use millpond_s3_fixture::{HubFixture, pattern};
use millpond_test_cluster::{STOPS_WITHIN, option_flags};
use serde_json::Value;

use super::{MIB, Tier, WEIGHTS};
use crate::cli::support::lake::NODES;
use crate::cli::support::mount_fixture::wait_for;

const FIRST: &str = "/hub/org/m@0000000000000000000000000000000000000000";

/// Starts a cluster in front of a hub that sends the right bytes.
fn start() -> Tier {
    let tier = Tier::start();
    tier.hub.state().damages = false;
    tier
}

#[test]
fn the_hub_lists_a_commit_once_for_all_nodes_and_clients() {
    let tier = start();
    // More than the first file of a record holds.
    let names: Vec<_> = (0..400).map(|n| format!("train/{n:03}.jpg")).collect();
    let files: Vec<_> = names.iter().map(|it| (&**it, it.as_bytes())).collect();
    tier.hub.commit("org/images", &files);
    for name in names.iter().step_by(40) {
        let read = tier.lake.read(&format!("/hub/org/images/{name}"));
        assert_eq!(read, name.as_bytes());
    }
    assert_eq!(tier.hub.state().listings, 1);
}

#[test]
fn a_load_outlasts_a_request_that_times_out() {
    let tier = start();
    let commit = tier.hub.commit("org/m", &[("empty", b"")]);
    tier.lake.run(&[
        "mounts",
        "update",
        "/hub",
        "--no-check",
        "--option",
        "timeout=5s",
    ]);
    tier.hub.state().hangs_once = true;
    tier.lake
        .run(&["load", &format!("/hub/org/m@{commit}"), "--wait"]);
    assert!(!tier.hub.state().hangs_once);
}

#[test]
fn a_pinned_commit_needs_no_hub_after_restarts_and_a_join() {
    let mut tier = start();
    let names: Vec<_> = (0..400).map(|n| format!("small/{n:03}")).collect();
    let mut files: Vec<_> = names.iter().map(|it| (&**it, &b""[..])).collect();
    files.push(("weights", &tier.weights));
    let commit = format!("/hub/org/m@{}", tier.hub.commit("org/m", &files));
    let weights = format!("{commit}/weights");
    tier.lake.run(&["load", &weights, "--pin", "--wait"]);
    tier.hub.state().failure = Some(503);
    for name in &NODES[..2] {
        let node = tier.lake.process_mut(name);
        node.stop_if_running(STOPS_WITHIN).unwrap();
        tier.lake.node(name, 0);
    }
    tier.lake.node(NODES[2], 0);
    assert!(tier.lake.read(&weights) == tier.weights);
    let description: Value =
        serde_json::from_slice(&tier.lake.read(&format!("{commit}:info"))).unwrap();
    assert_eq!(description["id"], "org/m");
    if super::can_mount() {
        let millpond = std::process::Command::new(super::MILLPOND);
        tier.lake.mount_path("late", "/", millpond, &[]);
        let read = std::fs::read(tier.lake.path(&format!("late{weights}")));
        assert!(read.unwrap() == tier.weights);
    }
}

#[test]
fn a_file_is_pinned_while_a_pin_covers_it_in_any_revision() {
    let tier = start();
    let size = tier.weights.len() as u64;
    let files = [("weights", &tier.weights[..]), ("config", b"{}")];
    let second = format!("/hub/org/m@{}", tier.hub.commit("org/m", &files));
    tier.lake.read(WEIGHTS);
    for commit in [FIRST, &second] {
        tier.lake.run(&["load", commit, "--pin", "--wait"]);
    }
    let listed = tier.lake.json(&["du", "--cached", "hf://"]);
    assert_eq!(listed.as_array().unwrap().len(), 1 + 2, "{listed}");
    let error = tier.lake.json(&["free", WEIGHTS, "--wait"]).to_string();
    assert!(error.contains("is pinned as a part of"), "{error}");

    tier.lake.run(&["unpin", FIRST, "--wait"]);
    tier.lake.wait_for_cached(&second, "pinned_bytes", size + 2);
    tier.lake.run(&["unpin", &second, "--wait"]);
    tier.lake.wait_for_cached(&second, "pinned_bytes", 0);
    assert_eq!(tier.hub.state().sent as u64, size + 2);
}

#[test]
fn a_pin_of_a_branch_covers_reads_of_its_commit_until_it_moves() {
    let tier = start();
    let update = ["mounts", "update", "/hub", "--option", "metadata_ttl=1ms"];
    tier.lake.run(&update);
    tier.lake.run(&["pin", "hf://org/m", "--wait"]);
    tier.lake.read(&format!("{FIRST}/weights"));
    let size = tier.weights.len() as u64;
    tier.lake.wait_for_cached(FIRST, "pinned_bytes", size);

    let newer = pattern(8, 0, 19 * MIB);
    tier.hub.commit("org/m", &[("weights", &newer)]);
    tier.lake.run(&["load", "hf://org/m", "--wait"]);
    tier.lake.wait_for_cached(FIRST, "pinned_bytes", 0);
    assert_eq!(tier.lake.cached(WEIGHTS)["pinned_bytes"], newer.len());

    // Somebody goes back to the first commit, before its blocks are dropped.
    tier.lake.read(&format!("{FIRST}/weights"));
    assert_eq!(
        tier.lake.json(&["du", "--cached", "hf://"])[1]["path"],
        FIRST
    );
}

#[test]
fn a_load_waits_for_the_end_of_a_rate_limit() {
    let tier = start();
    tier.hub.state().limits_once = true;
    tier.lake.run(&["load", FIRST, "--wait"]);
    assert_eq!(tier.lake.cached(FIRST)["cached_bytes"], tier.weights.len());
}

#[test]
fn du_lists_the_cached_commits() {
    let tier = start();
    tier.hub.commit("org/unread", &[("config", b"{}")]);
    tier.lake.run(&["fs", "ls", "/hub/org/unread"]);
    assert_eq!(tier.lake.cached("hf://")["bytes"], 0);
    tier.lake.run(&["load", "hf://org/m", "--wait"]);
    for path in ["hf://", "/hub/org"] {
        let reports = tier.lake.json(&["du", "--cached", path]);
        let [total, commit] = reports.as_array().unwrap().as_slice() else {
            panic!("{reports}");
        };
        assert_eq!(commit["path"], FIRST);
        assert_eq!(total["cached_bytes"], tier.weights.len());
    }
    assert_eq!(tier.lake.cached("/")["complete"], true);
}

#[test]
fn mounts_add_tries_the_hub_and_the_token() {
    let tier = start();
    let add = |token: &str| {
        let flags = option_flags(&tier.hub.options(&[("bearer_token", token)]));
        let command = ["mounts", "add", "/second", "hf://", "--dry-run"].into_iter();
        let args: Vec<_> = command.chain(flags.iter().map(String::as_str)).collect();
        let output = tier.lake.command(&args);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), text)
    };
    for (token, failure, succeeds, words) in [
        (HubFixture::TOKEN, None, true, "can log in to it"),
        ("hf_wrong", None, false, "Invalid credentials"),
        (HubFixture::TOKEN, Some(503), false, "cannot reach it"),
    ] {
        tier.hub.state().failure = failure;
        let (has_succeeded, text) = add(token);
        assert!(has_succeeded == succeeds && text.contains(words), "{text}");
    }
}

#[test]
fn a_client_that_reads_with_its_own_token_says_so() {
    if !super::can_mount() {
        return;
    }
    let mut tier = start();
    tier.hub.commit("org/gated", &[("weights", &tier.weights)]);
    let update = ["mounts", "update", "/hub", "--option", "credentials=auto"];
    tier.lake.run(&update);
    let mut millpond = std::process::Command::new(super::MILLPOND);
    millpond.env("HF_TOKEN", HubFixture::TOKEN);
    tier.lake.mount_path("one", "/hub", millpond, &[]);
    let read = std::fs::read(tier.lake.path("one/org/gated/weights")).unwrap();
    assert!(read == tier.weights);
    wait_for("doctor to name the remedy", || {
        let findings = tier.lake.json(&["doctor"]).to_string();
        findings.contains("bearer_token")
    });
}
