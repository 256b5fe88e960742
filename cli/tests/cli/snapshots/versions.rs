//! A team goes from one version of its data set to the next.

use std::fs;

use serde_json::{Value, json};

use crate::cli::support::lake::Lake;
use crate::cli::support::mount_fixture::wait_for;
use crate::cli::teams::Token;

/// Starts a cluster in which `/team/train` is `s3://lake/train`, with further `options`.
fn start(coordinators: usize, options: &[&str]) -> Lake {
    let lake = Lake::start(coordinators, 1, &[]);
    lake.store.backend().keep_versions("lake").unwrap();
    for name in ["changed", "d/removed", "same"] {
        lake.store.put("lake", &format!("train/{name}"), "one");
    }
    let flags = lake.store_flags();
    let mut args = vec!["mounts", "add", "/team/train", "s3://lake/train/"];
    args.extend(flags.iter().map(String::as_str));
    args.extend(options.iter().flat_map(|it| ["--option", *it]));
    lake.run(&args);
    lake
}

/// Makes the snapshot `name` of `/team/train`, and mounts it beside that.
fn publish(lake: &Lake, team: &Token, name: &str) {
    lake.run(&team.on(&["snapshot", "create", "/team/train", name]));
    let (path, option) = (format!("/team/{name}"), format!("--option=snapshot={name}"));
    lake.run(&team.on(&["mounts", "add", &path, "/team/train", &option]));
}

fn paths(mounts: &Value) -> Vec<&str> {
    let mounts = mounts.as_array().unwrap().iter();
    mounts.map(|it| it["path"].as_str().unwrap()).collect()
}

fn go_to_the_next_version(coordinators: usize, flags: &[&str]) {
    let lake = start(coordinators, &[]);
    let team = Token::new(
        &lake,
        "team",
        &[&["--role=team", "--mount=/team"], flags].concat(),
    );
    let diff = |names: &[&str]| {
        let args = [&["snapshot", "diff", "/team/train"], names].concat();
        let output = lake.command(&team.on(&args));
        let code = output.status.code().unwrap();
        assert_eq!(output.stderr.is_empty(), code < 2, "{output:?}");
        (code, String::from_utf8(output.stdout).unwrap())
    };
    publish(&lake, &team, "v1");
    lake.run(&team.on(&["load", "/team/v1", "--pin", "--wait"]));
    assert_eq!(diff(&["v1"]), (0, "no differences\n".to_owned()));

    lake.store.put("lake", "train/added", "four");
    lake.store.put("lake", "train/changed", "three");
    lake.store.delete("lake", "train/d/removed");
    publish(&lake, &team, "v2");
    let totals = "1 added (4 B), 1 removed (3 B), 1 changed (5 B)\n";
    let files = "added              4  added\nchanged            5  changed\nremoved            3  d/removed\n";
    assert_eq!(diff(&["v1", "v2"]), (1, format!("{files}{totals}")));
    assert_eq!(diff(&["v1", "--summary"]), (1, totals.to_owned()));
    assert_eq!(diff(&["v1", "v3", "--json"]), (2, String::new()));
    let parsed = |names: &[&str]| serde_json::from_str::<Value>(&diff(names).1).unwrap();
    let listed = parsed(&["v1", "v2", "--json"]);
    let changed = json!({ "change": "changed", "path": "changed", "old_bytes": 3, "new_bytes": 5 });
    assert_eq!(listed["files"][1], changed);
    assert_eq!(
        listed["summary"]["added"],
        json!({ "files": 1, "bytes": 4 })
    );
    assert_eq!(parsed(&["v2", "--json"])["files"], json!([]));
    assert_eq!(
        parsed(&["v1", "--json", "--summary"])["summary"],
        listed["summary"]
    );
    let verified = lake.json(&team.on(&["snapshot", "verify", "/team/train", "v1"]));
    assert_eq!(
        (&verified["changed"], &verified["lost"]),
        (&json!(2), &json!(0))
    );
    assert_eq!(verified["added_files"], json!(["added"]));

    lake.run(&team.on(&["load", "/team/v2", "--pin", "--wait"]));
    assert_eq!(
        lake.run(&team.on(&["fs", "cat", "/team/v1/changed"])),
        "one"
    );
    let remove = team.on(&["snapshot", "rm", "/team/train", "v1"]);
    assert!(lake.refused(&remove).contains("mounted at /team/v1;"));
    lake.run(&team.on(&["mounts", "rm", "/team/v1"]));
    lake.run(&remove);
    let left = lake.json(&team.on(&["snapshot", "ls", "/team/train"]));
    assert_eq!((&left[0]["name"], &left[1]), (&json!("v2"), &Value::Null));
    assert_eq!(
        lake.run(&team.on(&["fs", "cat", "/team/v2/changed"])),
        "three"
    );
}

#[test]
fn a_team_goes_to_the_next_version_and_retires_the_first() {
    // With a group, most calls reach the leader through another coordinator.
    go_to_the_next_version(3, &[]);
}

#[test]
fn a_team_without_credentials_goes_to_the_next_version() {
    go_to_the_next_version(1, &["--nodes-only"]);
}

#[test]
fn a_directory_is_a_data_set_and_one_list_serves_a_load_and_a_snapshot() {
    for options in [&[][..], &["nodes_only=true"]] {
        let lake = start(1, options);
        let team = Token::new(&lake, "team", &["--role=team", "--mount=/team"]);
        lake.store.put("lake", "train/d/other", "other");
        fs::write(
            lake.path("list"),
            "label;path\r\n0;/team/train/d/removed\r\n",
        )
        .unwrap();
        let list = lake.path("list").display().to_string();
        let job = lake.json(&team.on(&["load", "--list", &list, "--wait"]));
        assert_eq!(job["progress"]["done_files"], 1, "{job}");
        lake.run(&team.on(&[
            "snapshot",
            "create",
            "/team/train/d",
            "v1",
            "--from-csv",
            &list,
        ]));
        let add = |at| team.on(&["mounts", "add", at, "/team/train/d", "--option=snapshot=v1"]);
        assert!(
            lake.refused(&add("/team/train/d"))
                .contains("would hide it")
        );
        lake.run(&add("/team/train/v1"));
        assert_eq!(
            lake.run(&team.on(&["fs", "ls", "/team/train/v1"])).trim(),
            "removed"
        );
    }
}

#[test]
fn a_team_gains_no_other_data_or_credentials() {
    let lake = start(1, &[]);
    let flags = ["--role=team", "--mount=/team", "--nodes-only"];
    let team = Token::new(&lake, "team", &flags);
    lake.store.put("lake", "other/file", "secret");
    lake.run(&["snapshot", "create", "/data/other", "v1"]);
    publish(&lake, &team, "v1");
    lake.run(&[
        "mounts",
        "add",
        "/kept",
        "/team/train",
        "--option=snapshot=v1",
    ]);
    let other = lake.json(&["snapshot", "ls", "/data/other"]);
    let other = other[0]["uri"].as_str().unwrap();
    let v1 = "--option=snapshot=v1";
    for (args, cause) in [
        (
            &["snapshot", "ls", "/data/other"][..],
            "in no cluster mount",
        ),
        (&["snapshot", "ls", "/team/v1"], "which is in /team/train"),
        (
            &[
                "snapshot",
                "create",
                "/team/train",
                "v2",
                "--inventory=s3://lake/other/file",
            ],
            "only the cache nodes",
        ),
        (
            &[
                "snapshot",
                "ls",
                "/team/train",
                "--option=snapshots=s3://lake/other",
            ],
            "no --option",
        ),
        (
            &["mounts", "add", "/team/x", "/data/other", v1],
            "in no cluster mount",
        ),
        (
            &[
                "mounts",
                "add",
                "/team/x",
                other,
                "--option=snapshot_of=/team/train",
            ],
            "only snapshots of its own",
        ),
        (
            &[
                "mounts",
                "add",
                "/team/x",
                other,
                "--option=snapshot_of=/data",
            ],
            "only snapshots of its own",
        ),
        (
            &["mounts", "add", "/data/x", "/team/train", v1],
            "not at or below",
        ),
        (
            &[
                "mounts",
                "add",
                "/team/x",
                "/team/train",
                v1,
                "--option=cache_quota=1TiB",
            ],
            "may not set",
        ),
        (
            &["mounts", "update", "/team/v1", "--option=metadata=strict"],
            "is for the role team",
        ),
        (&["mounts", "rm", "/team/train"], "may remove only"),
        (&["mounts", "rm", "/kept"], "may remove only"),
    ] {
        let error = lake.refused(&team.on(args));
        assert!(error.contains(cause), "{args:?}: {error}");
    }
    let client = Token::new(&lake, "client", &["--role=client", "--mount=/team"]);
    lake.refused(&client.on(&["mounts", "add", "/team/x", "/team/train", v1]));
    lake.refused(&client.on(&["mounts", "rm", "/team/v1"]));

    let shown = lake.json(&team.on(&["mounts", "ls"]));
    assert_eq!(paths(&shown), ["/team/train", "/team/v1"]);
    let shown = [shown, lake.json(&team.on(&["mounts", "rm", "/team/v1"]))];
    let shown = json!(shown).to_string();
    for credential in [lake.store.access_key(), lake.store.secret_key()] {
        assert!(!shown.contains(&format!("\"{credential}\"")), "{shown}");
    }
    let error = lake.refused(&team.on(&["snapshot", "rm", "/team/train", "v1"]));
    assert!(
        error.contains("outside those of your token") && !error.contains("/kept"),
        "{error}"
    );

    // A reader of the snapshot alone gets no credentials, and reads through the nodes.
    let reader = Token::new(&lake, "reader", &["--role=client", "--mount=/kept"]);
    assert_eq!(lake.run(&reader.on(&["fs", "cat", "/kept/same"])), "one");
}

#[test]
fn the_snapshots_of_a_team_share_the_quota_of_its_mount() {
    let lake = start(1, &["cache_quota=8MiB"]);
    let team = Token::new(&lake, "team", &["--role=team", "--mount=/team"]);
    let pin = |path| lake.json(&team.on(&["load", path, "--pin", "--wait"]))["state"].clone();
    lake.put_files("train/large", 5, 1 << 20);
    publish(&lake, &team, "v1");
    assert_ne!(pin("/team/v1"), "failed");
    // The files that both have count once.
    lake.put_files("train/more", 1, 1 << 20);
    publish(&lake, &team, "v2");
    assert_ne!(pin("/team/v2"), "failed");
    lake.put_files("train/most", 5, 1 << 20);
    publish(&lake, &team, "v3");
    assert_eq!(pin("/team/v3"), "failed");
    assert!(lake.cached("/team/v3")["cached_bytes"].as_u64().unwrap() <= 8 << 20);

    lake.run(&[
        "mounts",
        "update",
        "/team/train",
        "--option=cache_quota=16MiB",
    ]);
    wait_for("the snapshot to fit", || pin("/team/v3") != "failed");
}

#[test]
fn a_base_gets_no_option_that_would_break_its_snapshots() {
    let lake = start(1, &["compression=zstd"]);
    let team = Token::new(&lake, "team", &["--role=team", "--mount=/team"]);
    let file = lake.path("mounts").display().to_string();
    fs::write(&file, lake.run(&["mounts", "export"])).unwrap();
    lake.run(&["mounts", "update", "/team/train", "--unset=compression"]);
    publish(&lake, &team, "v1");
    let update = [
        "mounts",
        "update",
        "/team/train",
        "--option=compression=zstd",
    ];
    for args in [&update[..], &["mounts", "apply", &file]] {
        let error = lake.refused(args);
        assert!(
            error.contains("/team/v1") && error.contains("the option compression"),
            "{error}"
        );
    }
    assert_eq!(lake.run(&team.on(&["fs", "cat", "/team/v1/same"])), "one");
    lake.run(&["mounts", "apply", &file, "--prune"]);
}

#[test]
fn a_snapshot_follows_its_base_also_through_a_file_of_mounts() {
    let lake = start(1, &[]);
    let team = Token::new(&lake, "team", &["--role=team", "--mount=/team"]);
    let export = |name: &str| {
        fs::write(lake.path(name), lake.run(&["mounts", "export"])).unwrap();
        lake.path(name).display().to_string()
    };
    let without = export("without");
    publish(&lake, &team, "v1");
    let with = export("with");
    assert!(
        lake.run(&["mounts", "apply", &with])
            .contains("nothing to change")
    );
    lake.run(&["mounts", "apply", &without, "--prune"]);
    lake.run(&["mounts", "apply", &with]);

    let option = "--option=nodes_only=true";
    let error = lake.refused(&["mounts", "update", "/team/v1", option]);
    assert!(error.contains("from /team/train"), "{error}");
    lake.run(&["mounts", "update", "/team/train", option]);
    let shown = lake.json(&["mounts", "show", "/team/v1"]);
    assert_eq!(shown["options"]["nodes_only"], "true");
    assert_eq!(lake.run(&team.on(&["fs", "cat", "/team/v1/same"])), "one");
    assert!(
        lake.refused(&["mounts", "rm", "/team/train"])
            .contains("first: /team/v1")
    );
}
