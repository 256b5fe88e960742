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

/// Runs her `script`, and returns its output. In it, `ask` runs the commands `question` as her, and
/// then as another user.
fn with_neighbour(user: &OrdinaryUser, question: &str, script: &str) -> String {
    // Root starts the neighbour's shell.
    let before = format!(
        "question() {{ cd $HOME; {question}; }}; export -f question
        (while true; do
            until [ -e $HOME/asked ]; do sleep 0.05; done
            setpriv --reuid 4243 --regid 4243 --clear-groups bash -c question || true
            rm $HOME/asked
        done) &"
    );
    let ask = "ask() { question; touch asked; await test ! -e asked; }";
    let script = format!("set -f; {ask}\n{script}");
    user.start(&before, &script).output()
}

#[test]
fn a_neighbour_is_a_stranger_to_the_coordinator_and_its_dashboard() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("curl")]) {
        return;
    }
    // Each says whether it gets a token, and sees the jobs.
    let question = r#"read -r _ listen admin _ <ready; at=127.0.0.1:${listen##*:}
        millpond token create --role operator --coordinator $at >/dev/null 2>&1 && printf 'token '
        curl -so /dev/null -w '%{http_code}\n' http://${admin#*=}/api/v1/jobs"#;
    let (only_she, both) = ("token 200\n401\n", "token 200\ntoken 200\n");
    for (before, flags, expected) in [
        ("", "--listen 127.0.0.1:0", only_she),
        ("", "--listen [::]:0", only_she),
        ("", "--listen [::]:0 --only-own-user", only_she),
        ("", "--listen [::]:0 --only-own-user=false", both),
        ("env MILLPOND_ONLY_OWN_USER=false", "--listen [::]:0", both),
        ("unshare --map-root-user", "--listen [::]:0", only_she),
        // There, she has the id that stands for all users.
        ("unshare --map-user=65534", "--listen [::]:0", "401\n401\n"),
    ] {
        let script = format!(
            "{before} millpond dev-coordinator {flags} --admin 127.0.0.1:0 >ready 2>log &
            await test -s ready; ask; rm ready"
        );
        let output = with_neighbour(&user, question, &script);
        assert_eq!(output, expected, "{before} {flags}");
    }
}

#[test]
fn a_neighbour_joins_with_a_token_and_needs_it_only_once() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    let question = r#"[ $(id -u) = 4243 ] || return 0
        read -r _ listen _ <ready; cp token his/token
        for start in first second; do
            millpond gateway --coordinator ${listen#*=} --token-file his/token --state-dir his/state \
                --listen 127.0.0.1:0 >his/$start 2>his/log &
            until [ -s his/$start ] || ! kill -0 $! 2>/dev/null; do sleep 0.05; done
            url=$(cut -d' ' -f2 his/$start | cut -d= -f2)
            curl -so /dev/null -w '%{http_code}\n' $url/
            kill $!; wait; rm -f his/token
        done"#;
    let script = "millpond dev-coordinator --listen 127.0.0.1:0 --admin none >ready 2>log &
        await test -s ready; read -r _ listen _ <ready; mkdir -m 777 his
        millpond token create --role client --coordinator ${listen#*=} >token 2>log
        ask; grep -c 'only root and its own user' his/log || true";
    if !lacks(&[Need::Tool("curl")]) {
        assert_eq!(with_neighbour(&user, question, script), "200\n200\n0\n");
    }
}

#[test]
fn a_neighbour_is_a_stranger_to_a_gateway_without_keys() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("curl")]) {
        return;
    }
    user.store.put("lake", "data/salaries", "private");
    let question = r#"read -r _ listen _ <ready; url=${listen#*=}
        status() { curl -sgo /dev/null -w '%{http_code} ' "$@"; }
        status $url/data/salaries; status $url/data; status $url/v1/files/data/salaries
        status $url/_metrics; status $url/_health
        status --aws-sigv4 aws:amz:us-east-1:s3 -u any:key $url/data/salaries
        status -X PUT -d new $url/data/$(id -u); status -F key=$(id -u) -F file=new $url/data
        status -X DELETE $url/data/4242; echo"#;
    let mut addresses = vec!["127.0.0.1:0"];
    addresses.extend(std::net::TcpListener::bind("[::1]:0").map(|_| "[::1]:0"));
    for listen in addresses {
        let script = format!(
            "millpond gateway s3://lake --listen {listen} >ready 2>log &
            await test -s ready; ask; rm ready"
        );
        assert_eq!(
            with_neighbour(&user, question, &script),
            "200 200 200 200 200 200 200 204 204 \n403 403 401 403 200 403 403 403 403 \n"
        );
        assert_eq!(user.stored("data/4243"), None);
    }
}

#[test]
fn a_neighbour_finds_nothing_in_a_new_or_an_old_cache() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    let content = "private\n".repeat(100_000);
    user.store.put("lake", "salaries", content);
    let question = "grep -rqsa private cache && echo found || echo nothing";
    let script = "umask 000
        mounted() {
            unshare --map-root-user --mount bash -ec '
                millpond mount s3://lake m --background --cache-dir cache --state-dir state >log 2>&1
                cat m/salaries >/dev/null; await grep -rqa private cache; millpond umount m'
            ask; find cache state/mount.log -perm /077
        }
        mounted; chmod -R go+rX cache state/mount.log; ask; mounted";
    assert_eq!(
        with_neighbour(&user, question, script),
        "found\nnothing\nfound\nfound\nfound\nnothing\n"
    );
}
