//! Mounts and coordinators of a user who shares her hosts with others, and her home between hosts.

use millpond_s3_fixture::{Need, S3Op, lacks};

use super::run::WRITE_MAPPED;
use super::support::mount_fixture::wait_for;
use super::support::ordinary_user::OrdinaryUser;

#[test]
fn umount_waits_for_the_last_upload_and_fails_with_it() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("python3"), Need::Tool("fusermount3")]) {
        return;
    }
    let script = |more: &str| {
        let mount = "millpond mount s3://lake m --background >/dev/null";
        format!(
            "{WRITE_MAPPED}{more}\n{mount}; python3 mapped.py; millpond umount m; echo status $?"
        )
    };
    user.store.faults().set_bandwidth(Some(2_000_000));
    let output = user.shell(&script(""));
    assert!(output.ends_with("status 0\n"), "{output}");
    assert!(user.stored("mapped").unwrap() == "x".repeat(2_000_000));

    let pause = r#"echo 'os.system("touch up; until [ -e go ]; do sleep 0.05; done")' >>mapped.py"#;
    let script = user.start("", &script(pause));
    wait_for("the program", || user.path("up").exists());
    user.store
        .faults()
        .set_latency(std::time::Duration::from_secs(5));
    user.store.faults().fail_next_of(S3Op::Write, 1000, 403);
    std::fs::write(user.path("go"), "").unwrap();
    let output = script.output();
    assert!(output.contains("these files:\n  /mapped ("), "{output}");
    assert!(output.ends_with("status 1\n"), "{output}");
}

#[test]
fn staged_files_belong_to_their_host_and_those_of_earlier_releases_are_found() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("fusermount3")]) {
        return;
    }
    // Each script's processes are killed at its end.
    let mount = "millpond mount s3://lake m --background >/dev/null 2>&1";
    let on = |host: &str, script: &str| user.start(&format!("hostname {host}"), script).output();
    let unsent = |host| {
        on(
            host,
            &format!("{mount}; millpond status m | grep -o '/[a-z]* (it was not closed)'"),
        )
    };
    let write = |name: &str| {
        format!(
            "(exec >m/{name}; printf %2000000s x; touch {name}; exec sleep 600) & await test -e {name}"
        )
    };
    on("one", &format!("{mount}; {}", write("new")));
    assert_eq!(unsent("two"), "");
    assert_eq!(unsent("one"), "/new (it was not closed)\n");

    // With its own --state-dir, a mount stages where every mount of release 0.8.0 does.
    let old = "millpond mount s3://lake m --background --state-dir .local/share/millpond/mount/* >/dev/null 2>&1";
    on("one", &format!("{old}; {}", write("old")));
    assert_eq!(unsent("two"), "/old (it was not closed)\n");
}

#[test]
fn the_root_of_her_user_namespace_keeps_its_state_in_her_home() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    let output = user.shell(
        r#"
        unshare --map-root-user --mount sh -ec '
            millpond mount s3://lake m --background >/dev/null 2>&1
            mkdir m/new; echo weights >m/new/model; mv m/new m/done; millpond umount m'
        ls .local/share/millpond"#,
    );
    assert_eq!(output, "mount\n");
    assert_eq!(user.stored("done/model").unwrap(), "weights\n");
}

#[test]
fn only_own_user_keeps_neighbours_from_the_coordinator_and_its_dashboard() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("curl")]) {
        return;
    }
    // Root starts the neighbour's shell. Each says whether it gets a token, and sees the jobs.
    let ask = r#"ask() {
        read -r _ listen admin _ <$HOME/ready; at=127.0.0.1:${listen##*:}
        millpond token create --role operator --coordinator $at >/dev/null 2>&1 && printf 'token '
        curl -so /dev/null -w '%{http_code}\n' http://${admin#*=}/api/v1/jobs
    }; export -f ask"#;
    let neighbour = "(until [ -e $HOME/asked ]; do sleep 0.05; done
        setpriv --reuid 4243 --regid 4243 --clear-groups bash -c ask; touch $HOME/done) &";
    for (flags, expected) in [
        ("--listen [::]:0 --only-own-user", "token 200\n401\n0\n"),
        ("--listen 127.0.0.1:0", "token 200\ntoken 200\n1\n"),
    ] {
        let script = format!(
            "set -f; millpond dev-coordinator {flags} --admin 127.0.0.1:0 >ready 2>log &
            await test -s ready; ask; touch asked; await test -e done
            grep -c -e --only-own-user log; rm ready asked done"
        );
        let output = user.start(&format!("{ask}\n{neighbour}"), &script).output();
        assert_eq!(output, expected, "{flags}");
    }
}
