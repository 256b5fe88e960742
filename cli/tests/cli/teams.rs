//! Tokens with which a team runs jobs in its own cluster mounts.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::Value;

use super::support::lake::Lake;

/// The flag with a token.
pub(crate) struct Token(String);

impl Token {
    pub(crate) fn new(lake: &Lake, name: &str, flags: &[&str]) -> Self {
        let file = lake.path(name);
        fs::write(&file, lake.run(&[&["token", "create"], flags].concat())).unwrap();
        Self(format!("--token-file={}", file.display()))
    }

    /// Returns `args` with this token.
    pub(crate) fn on<'a>(&'a self, args: &[&'a str]) -> Vec<&'a str> {
        [args, &[self.0.as_str()]].concat()
    }
}

fn ids(jobs: &Value) -> Vec<u64> {
    let jobs = jobs.as_array().unwrap().iter();
    jobs.map(|job| job["id"].as_u64().unwrap()).collect()
}

/// Adds a directory with the file `file` as the cluster mount `/name`.
fn add_directory(lake: &Lake, name: &str) {
    fs::create_dir(lake.path(name)).unwrap();
    fs::write(lake.path(name).join("file"), name).unwrap();
    let uri = format!("file://{}", lake.path(name).display());
    lake.run(&["mounts", "add", &format!("/{name}"), &uri]);
}

#[test]
fn a_team_loads_pins_and_frees_its_own_data_and_sees_only_its_own_jobs() {
    // With a group, most calls reach the leader through another coordinator.
    let lake = Lake::start(3, 1, &["cache_quota=8MiB"]);
    lake.put_files("set", 2, 1000);
    lake.put_files("large", 12, 1 << 20);
    add_directory(&lake, "data2");
    lake.run(&["load", "/data2", "--pin", "--wait"]);
    let team = Token::new(&lake, "team", &["--role=team", "--mount=/data"]);

    for coordinator in &lake.addrs {
        let flag = format!("--coordinator={coordinator}");
        lake.run(&team.on(&["load", "/data/set", "--pin", "--wait", &flag]));
        assert_eq!(lake.run(&team.on(&["pin", &flag])), "/data/set\n");
        for other in [
            &["load", "/data2"][..],
            &["unpin", "/"],
            &["free", "/data2", "--force"],
        ] {
            let error = lake.refused(&team.on(&[other, &[flag.as_str()]].concat()));
            assert!(error.contains("only at and below /data,"), "{error}");
        }
        for action in ["show", "cancel", "retry"] {
            let error = lake.refused(&team.on(&["job", action, "1", &flag]));
            assert!(error.contains("not submitted with this token"), "{error}");
        }
    }
    assert_eq!(ids(&lake.json(&team.on(&["job", "ls"]))), [2, 3, 4]);
    assert_eq!(lake.run(&team.on(&["fs", "ls", "/"])).trim(), "data/");
    for command in [&["status"][..], &["mounts", "ls"]] {
        let shown = lake.json(&team.on(command)).to_string();
        assert!(
            shown.contains("s3://lake") && !shown.contains("data2"),
            "{shown}"
        );
    }
    assert_eq!(lake.cached("/data/set")["pinned_bytes"], 2000);
    lake.run(&team.on(&["free", "/data/set", "--force"]));
    assert_eq!(lake.cached("/data/set")["cached_bytes"], 0);

    let over_quota = lake.json(&team.on(&["load", "/data/large", "--pin", "--wait"]));
    assert_eq!(over_quota["state"], "failed", "{over_quota}");
    assert!(lake.cached("/data")["cached_bytes"].as_u64().unwrap() <= 8 << 20);

    for other in [
        &["top"][..],
        &["token", "ls"],
        &["node", "cordon", "node-1"],
    ] {
        let error = lake.refused(&team.on(other));
        assert!(error.contains("is for the role team"), "{error}");
    }
    let client = Token::new(&lake, "client", &["--role=client", "--mount=/data"]);
    lake.refused(&client.on(&["load", "/data/set"]));
    for (flags, remedy) in [
        (&[][..], "--mount"),
        (&["--mount=/data", "--uses=1"], "--ttl"),
        (&["--mount=/data/set"], "mounts add /data/set"),
    ] {
        let error = lake.refused(&[&["token", "create", "--role=team"], flags].concat());
        assert!(error.contains(remedy), "{error}");
    }
    assert!(lake.run(&["cert", "ls"]).contains("client-7ea3"));

    let tokens = lake.json(&["token", "ls"]);
    let mut tokens = tokens.as_array().unwrap().iter();
    let listed = tokens.find(|token| token["role"] == "team").unwrap();
    lake.run(&["token", "revoke", listed["id"].as_str().unwrap()]);
    let error = lake.refused(&team.on(&["load", "/data/set"]));
    assert!(error.contains("--role team"), "{error}");
}

#[test]
fn the_links_patterns_and_lists_of_a_team_stay_in_its_mounts() {
    let lake = Lake::start(1, 1, &[]);
    for name in ["own", "common", "other"] {
        add_directory(&lake, name);
    }
    symlink("../common/file", lake.path("own/to-common")).unwrap();
    symlink("../other", lake.path("own/to-other")).unwrap();
    symlink("..", lake.path("own/to-root")).unwrap();
    let flags = ["--role=team", "--mount=/own", "--mount=/common"];
    let team = Token::new(&lake, "team", &flags);

    let job = lake.json(&team.on(&["load", "/own", "--wait"]));
    assert_eq!(job["progress"]["done_files"], 2, "{job}");
    assert_eq!(job["progress"]["failed_paths"], 2, "{job}");
    assert_eq!(lake.cached("/common")["cached_bytes"], 6);
    assert_eq!(lake.cached("/other")["cached_bytes"], 0);

    // More paths than a job can name, so that the coordinators see none of them.
    let ways_out = [
        "/other/file",
        "/*/file",
        "/own/to-other/*",
        "/own/*/other/file",
    ];
    let missing = (0..1100).map(|n| format!("/own/missing-{n}"));
    let paths = Vec::from_iter(missing.chain(ways_out.map(str::to_owned)));
    fs::write(lake.path("list"), paths.join("\n")).unwrap();
    let list = format!("--list={}", lake.path("list").display());
    lake.run(&["load", "/other", "--wait"]);
    let job = lake.json(&team.on(&["free", &list]));
    assert!(job["spec"]["list"].is_string(), "{job}");
    assert_eq!(job["progress"]["failed_paths"], paths.len(), "{job}");
    lake.run(&team.on(&["free", "/own"]));
    assert_eq!(lake.cached("/other")["cached_bytes"], 5);

    // An operator's job has no such limit.
    lake.json(&["free", &list]);
    assert_eq!(lake.cached("/other")["cached_bytes"], 0);
}
