//! `millpond run`, for a user without root.

use std::time::Duration;

use millpond_s3_fixture::{Need, Quirk, S3Op, lacks};

use super::support::mount_fixture::wait_for;
use super::support::ordinary_user::OrdinaryUser;

/// Makes the kernel refuse user namespaces, as it does for every process in a changed root.
const NO_NAMESPACES: &str = r#"
mkdir bin/root; mount --rbind / bin/root
setpriv() { chroot "$OLDPWD/bin/root" env -C "$HOME" setpriv "$@"; }
"#;

/// A Python program that fills `m/mapped` through a mapping whose file it has closed.
pub(super) const WRITE_MAPPED: &str = r#"
cat >mapped.py <<'END'
import ctypes, os
libc, size = ctypes.CDLL(None), 2_000_000
libc.mmap.restype = ctypes.c_void_p
file = os.open("m/mapped", os.O_RDWR | os.O_CREAT)
os.ftruncate(file, size)
at = libc.mmap(None, ctypes.c_size_t(size), 3, 1, file, ctypes.c_long(0))
os.close(file)
ctypes.memset(at, ord("x"), size)
END
"#;

#[test]
fn the_command_has_a_private_mount_and_gives_its_status() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    user.store.put("lake", "in", "sample\n");
    user.store
        .put("lake", "script", "#!/bin/sh\necho from the mount\n");
    let output = user.shell(
        r#"
        echo typed | run sh -c 'cat - m/in; id -u; grep CapEff /proc/self/status; echo 1 >m/out; exit 7'
        echo status $?
        FLAGS="--file-mode 755" run m/script
        (cd m; millpond run s3://lake . -- cat in)
        run bash -c 'touch started; await test -e seen' &
        await test -e started; ls m; touch seen; wait
        run sh -c 'kill -USR1 $$' 2>/dev/null & wait $! 2>/dev/null; echo status $?
        ls tmp m"#,
    );
    let expected = "typed\nsample\n4242\nCapEff:\t0000000000000000\nstatus 7\nfrom the mount\n\
                    sample\nstatus 138\nm:\n\ntmp:\n";
    assert_eq!(output, expected);
    assert_eq!(user.stored("out").unwrap(), "1\n");
}

/// The mount tests the store's conditions with an object, which such a store takes.
#[test]
fn a_short_command_leaves_no_object_of_a_trial() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    user.store.quirks().add(Quirk::BlindUploads);
    user.store.faults().set_latency(Duration::from_millis(200));
    let changes = || user.store.backend().take_history("lake").unwrap();
    changes();
    let output = user.shell("run true; echo status $?");
    assert!(output.ends_with("status 0\n"), "{output}");
    let changes = changes();
    assert!(!changes.is_empty());
    for (key, _) in changes {
        assert_eq!(user.stored(&key), None, "{key}");
    }
}

#[test]
fn mistakes_are_named_before_the_command_starts() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    for (line, status, cause) in [
        ("s3://lake m", 2, "name a command after `--`"),
        (
            "s3://lake m -- no-such-program",
            127,
            "cannot run no-such-program",
        ),
        ("s3://lake m -- /etc/passwd", 126, "Permission denied"),
        ("s3://lake m -- m/missing", 127, "cannot run m/missing"),
        ("s3://lake missing -- touch ran", 1, "mkdir -p missing"),
        ("s3://lake . -- touch ran", 1, "is not empty"),
        (
            "s3://no-bucket m -- touch ran",
            1,
            "cannot mount s3://no-bucket",
        ),
        (
            "s3://lake m --background -- touch ran",
            2,
            "leave out --background",
        ),
        ("s3://lake m --config <(true) -- touch ran", 2, "is a pipe"),
        (
            "s3://lake m --staging-dir /usr/x -- touch ran",
            1,
            "name a local disk",
        ),
    ] {
        let output = user.shell(&format!("millpond run {line}; echo status $?; ls tmp"));
        assert!(output.contains(cause), "{line}: {output}");
        assert!(
            output.ends_with(&format!("status {status}\n")),
            "{line}: {output}"
        );
        assert!(!user.path("ran").exists(), "{line}");
    }
}

#[test]
fn ranks_share_a_mount_which_outlasts_the_first() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    user.store.put("lake", "in", "sample\n");
    let output = user.shell(
        r#"
        export SLURM_JOB_ID=1 SLURM_STEP_ID=0
        rank() { run bash -c "readlink /proc/self/ns/{user,mnt} >>spaces; touch up$1; $2; cat m/in >m/out$1"; }
        (rank 0 'await test -e up1 -a -e up2 -a -e up3'; touch first-has-ended) &
        await test -e up0
        for n in 1 2 3; do (rank $n 'await test -e first-has-ended'; true) & done
        wait; sort -u spaces | wc -l; ls tmp"#,
    );
    assert_eq!(output, "2\n");
    for rank in 0..4 {
        assert_eq!(user.stored(&format!("out{rank}")).unwrap(), "sample\n");
    }
    assert_eq!(user.store.fetches().len(), 1);
}

#[test]
fn other_jobs_and_other_stores_get_their_own_mounts() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    let output = user.shell(
        r#"
        job='readlink /proc/self/ns/mnt >>spaces; await test -e go'
        millpond run s3://lake m -- bash -c "$job" &
        millpond run s3://lake/ m -- bash -c "$job" &
        AWS_REGION=eu-west-1 millpond run s3://lake m -- bash -c "$job" &
        for id in 1 2; do SLURM_JOB_ID=$id SLURM_STEP_ID=0 millpond run s3://lake m -- bash -c "$job" & done
        await awk 'END { exit NR != 5 }' spaces; touch go; wait; sort -u spaces | wc -l"#,
    );
    assert_eq!(output, "5\n");
}

#[test]
fn the_mount_keeps_no_descriptor_of_a_rank_that_has_ended_and_logs_to_the_next() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    let script = user.start(
        "",
        r#"
        export SLURM_JOB_ID=1 SLURM_STEP_ID=0 FLAGS="--config /dev/fd/5"
        echo '[mount]' >config; exec 5<config
        (run bash -c 'touch first; await test -e second' 2>&1 7>&1 | cat; touch closed) &
        await test -e first
        run bash -c 'touch second; await test -e go; echo 1 >m/refused' 2>log
        wait"#,
    );
    wait_for("the first rank's pipe to close", || {
        user.path("closed").exists()
    });
    user.store.faults().fail_next_of(S3Op::Write, 1000, 403);
    std::fs::write(user.path("go"), "").unwrap();
    assert_eq!(script.output(), "");
    let log = std::fs::read_to_string(user.path("log")).unwrap();
    assert!(log.contains("ERROR"), "{log}");
}

#[test]
fn ranks_meet_by_their_launcher_and_all_share_a_user_namespace() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("python3")]) {
        return;
    }
    user.shell(
        r#"
        mkdir n
        cat >launcher <<'END'
import os, socket, subprocess, sys
pairs = [socket.socketpair() for _ in range(2)]
def start(its):
    variable = {"PMI_FD": str(its)} if sys.argv[1] == "PMI_FD" else {sys.argv[1]: str(os.getpid())}
    return subprocess.Popen(["bash", "-c", sys.argv[2]], pass_fds=[its], env=os.environ | variable)
for rank in [start(its.fileno()) for _, its in pairs]:
    rank.wait()
END
        echo 'readlink /proc/self/ns/{user,mnt} >>spaces; await awk "END { exit NR != 8 }" spaces' >rank"#,
    );
    let wrapped = "millpond run s3://lake m -- bash rank; true";
    let nested = "exec millpond run s3://lake m -- millpond run s3://lake n -- bash rank";
    // Two jobs of two ranks each.
    for (variable, rank, mounts) in [
        ("PMI_FD", wrapped, 2),
        ("PMI_PORT", wrapped, 2),
        ("PMIX_NAMESPACE", wrapped, 2),
        ("UNKNOWN", wrapped, 4),
        ("UNKNOWN", nested, 2),
    ] {
        let output = user.shell(&format!(
            r#"
            rm -f spaces
            for job in 1 2; do python3 launcher {variable} '{rank}' & done; wait
            for kind in user mnt; do sort -u spaces | grep -c $kind; done; ls tmp"#
        ));
        assert_eq!(output, format!("1\n{mounts}\n"), "{variable}: {rank}");
    }
}

#[test]
fn a_user_namespace_outlasts_its_maker_and_is_not_shared_between_steps_or_limits() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    let output = user.shell(
        r#"
        job() { run bash -c "readlink /proc/self/ns/user >$1; await test -e end-$1; echo $1 >m/$1"; }
        job a & maker=$!; await test -s a
        job b & await test -s b
        touch end-a; wait $maker
        touch end-{c,d,e}; (job c); SLURM_JOB_ID=1 SLURM_STEP_ID=0 job d; (ulimit -Su 999; job e)
        touch end-b; wait; cmp a b; cmp b c; { cmp -s c d || cmp -s c e; } && echo shared"#,
    );
    assert_eq!(output, "");
    assert_eq!(user.stored("b").unwrap(), "b\n");
}

#[test]
fn without_the_namespace_the_command_has_all_groups_and_nested_mounts_outlast_their_first_rank() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("fusermount3")]) {
        return;
    }
    let output = user.shell(
        r#"
        mkdir n; export FLAGS=--no-namespace PMI_PORT=host:1
        rank() { run millpond run s3://lake n --no-namespace -- bash -c "$1"; }
        rank 'touch first; await test -e second' & first=$!
        await test -e first
        rank 'touch second; await test -e go; chgrp $OTHER_GROUP go; echo saved >n/out' &
        wait $first; touch go; wait; stat -c %g go; ls m n tmp"#,
    );
    assert_eq!(output, "4243\nm:\n\nn:\n\ntmp:\n");
    assert_eq!(user.stored("out").unwrap(), "saved\n");
}

#[test]
fn ctrl_c_ends_the_wait_for_uploads_unless_sigint_is_ignored() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("python3"), Need::Tool("script")]) {
        return;
    }
    for (action, status) in [("default", 1), ("ignore", 0)] {
        let script = user.start(
            "",
            &format!(
                r#"{WRITE_MAPPED}
                printf '%s\n' 'open("written", "w")' 'while not os.path.exists("held"): libc.usleep(10000)' >>mapped.py
                {{ await grep -q 'waiting for' log; printf '\003'; await grep -qF ^C typed; touch pressed; await test -s status; }} |
                    script -qfc 'trap : INT; env --{action}-signal=INT millpond run s3://lake m -- python3 mapped.py 2>log; echo $? >status' typed >/dev/null
                cat status; rm written held pressed log typed status"#
            ),
        );
        wait_for("the write", || user.path("written").exists());
        let hold = user.store.faults().hold(Some(S3Op::Write));
        std::fs::write(user.path("held"), "").unwrap();
        if status == 0 {
            wait_for("Ctrl-C", || user.path("pressed").exists());
            hold.release();
        }
        assert_eq!(script.output(), format!("{status}\n"), "{action}");
    }
}

#[test]
fn each_signal_reaches_the_command_once_and_the_mount_stays() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("python3")]) {
        return;
    }
    // Signals with a number above 34 are queued, so that none hides its double.
    let output = user.shell(
        r#"
        cat >job.py <<'END'
import signal
signals = signal.valid_signals()
signal.pthread_sigmask(signal.SIG_BLOCK, signals)
with open("got", "w", buffering=1) as got:
    while (number := signal.sigwait(signals)) != 60:
        print(int(number), file=got)
with open("m/last", "w") as file:
    file.write(open("got").read())
END
        setsid millpond run s3://lake m -- python3 job.py & run=$!
        await test -e got
        send() { kill -"$1" -- "$2"; await grep -qx "$1" got; }
        send 10 $run; send 12 $run; send 1 $run; send 40 $run; send 41 -$run
        trap '' 15 42; send 42 -1; send 15 $run
        kill -60 $run; wait $run; echo status $?"#,
    );
    assert_eq!(output, "status 0\n");
    assert_eq!(user.stored("last").unwrap(), "10\n12\n1\n40\n41\n42\n15\n");
}

#[test]
fn the_mount_outlasts_sigterm_to_all_and_its_own_crash_but_not_its_job() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    let output = user.shell(
        r#"
        mount_process() { grep -lsa -e '--supervise[d]' /proc/[0-9]*/cmdline | cut -d/ -f3; }
        millpond run s3://lake m -- bash -c 'trap "" TERM; exec 3>m/open; echo 1 >&3; touch up; await test -e go; echo 2 >&3' &
        await test -e up; kill -TERM -1; kill -KILL $(mount_process); touch go; wait $!; echo status $?
        millpond run s3://lake m -- bash -c '(touch up2; await test -e gone; touch m/late; touch tried) & sleep 600' &
        await test -e up2; kill -KILL $!; wait 2>/dev/null
        is_gone() { [ -z "$(mount_process)$(ls tmp)" ]; }
        await is_gone; touch gone; await test -e tried; ls m"#,
    );
    assert!(output.contains("status 0\n"), "{output}");
    assert!(output.ends_with("Read-only file system\n"), "{output}");
    assert_eq!(user.stored("open").unwrap(), "1\n2\n");
}

#[test]
fn the_end_waits_for_uploads_and_names_a_file_that_is_not_stored() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("python3")]) {
        return;
    }
    user.store.faults().set_bandwidth(Some(2_000_000));
    let output = user.shell(&format!(
        "{WRITE_MAPPED} run python3 mapped.py; echo status $?"
    ));
    assert!(output.ends_with("status 0\n"), "{output}");
    assert!(user.stored("mapped").unwrap() == "x".repeat(2_000_000));

    // A shell ignores the error of `close`.
    let script = "run bash -c 'touch up; await test -e go; echo refused >m/a'; echo status $?; cat tmp/*/staging/unsent/*a";
    let script = user.start("", script);
    wait_for("the command", || user.path("up").exists());
    user.store.faults().fail_next_of(S3Op::Write, 1000, 403);
    std::fs::write(user.path("go"), "").unwrap();
    let output = script.output();
    assert!(output.contains("these files:\n  /a ("), "{output}");
    assert!(output.ends_with("status 1\nrefused\n"), "{output}");
    user.store.faults().clear();

    let output = user.shell(
        r#"
        rm -r tmp/*
        echo 'print("open", file=(b := open("m/b", "w")), flush=True); open("written", "w"); input()' >open.py
        run bash -c 'sleep 600 | python3 open.py & await test -e written'
        echo status $?
        millpond mount s3://lake m --state-dir tmp/* --background >/dev/null 2>&1; millpond umount m
        cat tmp/*/staging/unsent/*b"#,
    );
    assert!(output.contains("/b (it was not closed)"), "{output}");
    assert!(output.ends_with("status 1\nopen\n"), "{output}");
}

#[test]
fn a_job_succeeds_if_it_makes_up_for_a_killed_writer_or_clears_its_temporary_files() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("python3")]) {
        return;
    }
    for (afterwards, status) in [
        ("echo whole >m/a", 0),
        ("echo whole >m/b; mv m/b m/a", 0),
        ("rm m/a", 0),
        ("mv m/a m/b; echo whole >m/a", 1),
        ("python3 sparse.py", 0),
        ("echo more >>m/a", 1),
        ("echo whole >m/b", 1),
        ("mv m/a m/b; mv m/b m/a", 1),
        ("printf end | dd of=m/a bs=1 seek=9 conv=notrunc", 1),
    ] {
        user.store.put("lake", "a", "old\n");
        let output = user.shell(&format!(
            r#"
            rm -rf tmp/*
            echo 'import os; os.write(os.open("m/a", os.O_WRONLY | os.O_TRUNC), b"half"); os.kill(os.getpid(), 9)' >killed.py
            echo 'f = open("m/a", "wb"); f.seek(9); f.write(b"end"); f.close()' >sparse.py
            run bash -c 'python3 killed.py; await sh -c "ls tmp/*/staging/unsent/*.json"; {afterwards}'
            echo status $?"#
        ));
        let expected = format!("status {status}\n");
        assert!(output.ends_with(&expected), "{afterwards}: {output}");
    }
    let output = user.shell("run sh -c 'echo 1 >m/c; rm -r tmp/*'; echo status $?; ls tmp");
    assert_eq!(output, "status 0\n");
}

#[test]
fn a_job_fails_if_it_ignores_a_failed_write() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    user.store.put("lake", "a", "old\n");
    let full = "mount -t tmpfs -o size=1m,uid=$ID none $TMPDIR";
    let script = "run sh -c 'head -c 20M /dev/urandom >m/a; true'; echo status $?";
    let output = user.start(full, script).output();
    assert!(output.contains("these files:\n  /a ("), "{output}");
    assert!(output.ends_with("status 1\n"), "{output}");
}

#[test]
fn a_terminal_has_job_control_and_its_ctrl_c_spares_the_mount() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("script")]) {
        return;
    }
    // The outer shell stops and continues `run`. The inner one does so with its own job.
    let output = user.shell(
        r#"
        echo 'echo $$ >$1; exec sleep 600' >job
        is() { await test -s $1; await grep -q "^State:.$2" /proc/$(cat $1)/status; }
        is_foreground() { await awk '{ exit $5 != $8 }' /proc/$(cat $1)/stat; }
        say() { echo "$1; touch $2"; await test -e $2; }
        {
            echo 'millpond run s3://lake m -- sh job outer'; is outer S
            printf '\032'; is outer T; say true stopped
            echo fg; is outer S; is_foreground outer; printf '\003'; await test ! -e /proc/$(cat outer)
            say 'echo $? >status' interrupted
            echo 'millpond run s3://lake m -- bash --norc'
            echo 'sh job inner'; is inner S; printf '\032'; is inner T
            echo fg; is inner S; is_foreground inner; printf '\003'; await test ! -e /proc/$(cat inner)
            say 'echo $$ >shell' named; echo suspend; is shell T; say true suspended
            echo fg; is shell S; is_foreground shell
            say 'echo saved >m/last' saved; echo 'exit 5'; say 'echo $? >>status' ended; echo exit
        } | script -qc 'bash --norc' typed >/dev/null
        cat status || cat typed"#,
    );
    assert_eq!(output, "130\n5\n");
    assert_eq!(user.stored("last").unwrap(), "saved\n");
}

#[test]
fn without_user_namespaces_fusermount_serves_one_job_at_a_directory() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("fusermount3")]) {
        return;
    }
    let script = r#"
        export SLURM_JOB_ID=1 SLURM_STEP_ID=0
        run bash -c 'touch up; await test -e go; echo 0 >m/first' &
        await test -e up; run sh -c 'echo 1 >m/second'; ls m
        SLURM_JOB_ID=2 run echo started 2>&1 | grep -o 'started\|is a mount point already'
        touch go; wait; ls m tmp"#;
    let output = user.start(NO_NAMESPACES, script).output();
    assert_eq!(output, "second\nis a mount point already\nm:\n\ntmp:\n");
    assert_eq!(user.stored("first").unwrap(), "0\n");

    let neither = format!("mount --bind /dev/null $(command -v fusermount3); {NO_NAMESPACES}");
    let output = user.start(&neither, "run echo started").output();
    assert!(
        output.contains("allow unprivileged user namespaces"),
        "{output}"
    );
}

#[test]
fn without_user_namespaces_no_late_program_writes_into_the_bare_directory() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    if lacks(&[Need::Tool("fusermount3")]) {
        return;
    }
    let script = r#"
        run bash -c '(await test ! -e /proc/$$; echo soon >m/soon) & exit 3'; echo status $?
        echo 'echo $$ >late; await test -e gone; echo late >m/late' >late.sh
        run bash -c '(setsid bash late.sh &); await test -s late' 2>&1 | grep -o 'sending SIGTERM to bash'
        test -e /proc/$(cat late) && echo it is still running
        touch gone; ls m"#;
    let output = user.start(NO_NAMESPACES, script).output();
    assert_eq!(output, "status 3\nsending SIGTERM to bash\n");
    assert_eq!(user.stored("soon").unwrap(), "soon\n");
}

#[test]
fn files_of_other_owners_keep_the_rights_that_they_give_to_others() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    let before = r#"
        cd $HOME; mkdir -m 777 store store/open; echo 1 | tee store/theirs >store/hers
        chown $ID:77 store/hers"#;
    let script = r#"
        millpond run file://$PWD/store m -- sh -c 'echo 2 >m/open/new; echo 2 >>m/hers; test -w m/theirs || cat m/theirs'
        cat store/open/new store/hers"#;
    assert_eq!(user.start(before, script).output(), "1\n2\n1\n2\n");
}

#[test]
fn the_mount_is_not_bound_to_the_cpu_of_its_first_rank() {
    let Some(user) = OrdinaryUser::new() else {
        return;
    };
    let output = user.shell(
        r#"
        cpus() { sed -n 's/^Cpus_allowed_list:.//p' /proc/$1/status; }; export -f cpus
        all=$(cpus self); one=${all%%[-,]*}
        taskset -c $one millpond run s3://lake m -- bash -c '
            cpus self; cpus $(grep -lsa -e "--supervise[d]" /proc/[0-9]*/cmdline | cut -d/ -f3)' >seen
        printf '%s\n' $one $all | diff - seen"#,
    );
    assert_eq!(output, "");
}
