//! The record of lost writes, as `run`, `umount` and `status` show it.

use std::fs;
use std::time::Duration;

use millpond_s3_fixture::{Need, S3Op, lacks};

use super::run::WRITE_MAPPED;
use super::same_file::{two_hosts, two_hosts_with_flags, wait_for_unsent};
use super::support::mount_fixture::{millpond, succeeds};
use super::support::ordinary_user::OrdinaryUser;

/// The commands of the scripts. `lose` saves files while the store refuses them, `kill_writer`
/// overwrites one by half, and `crash` kills the mount's process.
const COMMANDS: &str = r#"
ask() { touch $1; await test ! -e $1; }
has_kept() { [ $(grep -o 'unsent/[^"]*' m/.millpond/config | sort -u | wc -l) -ge $1 ]; }
lose() { ask refuse; for file; do printf %100000s lost >$file; done 2>/dev/null; await has_kept $#; ask accept; }
kill_writer() { python3 -c 'import os, sys; os.write(os.open(sys.argv[1], os.O_WRONLY | os.O_TRUNC), b"half"); os.kill(os.getpid(), 9)' $1; }
process() { grep -Po '"process": *\K\d+' m/.millpond/config; }
is_replaced() { now=$(process) && [ $now != $1 ]; }
crash() { await process >pid; kill -9 $(<pid); await is_replaced $(<pid); }
exchange() { python3 -c 'import ctypes, sys; assert not ctypes.CDLL(None).renameat2(-100, sys.argv[1].encode(), -100, sys.argv[2].encode(), 2)' $1 $2; }
export -f ask has_kept lose kill_writer process is_replaced crash exchange
"#;

/// Gives the user a small disk for temporary files.
const SMALL_DISK: &str = "mount -t tmpfs -o size=2m,uid=$ID none $TMPDIR";

/// Makes a local directory for the user, and names it as a store.
const DIRECTORY: (&str, &str) = ("install -d -o $ID $HOME/store", "file://$HOME/store");

fn new_user() -> Option<OrdinaryUser> {
    OrdinaryUser::new().filter(|_| !lacks(&[Need::Tool("python3")]))
}

/// Runs `script` with the [`COMMANDS`], after root has run `before`. Returns its output.
fn shell(user: &OrdinaryUser, before: &str, script: &str) -> String {
    let faults = user.store.faults();
    let (refuse, accept) = (user.path("refuse"), user.path("accept"));
    let script = user.start(before, &format!("{COMMANDS}{script}"));
    std::thread::scope(|scope| {
        let output = scope.spawn(|| script.output());
        while !output.is_finished() {
            if refuse.exists() {
                faults.fail_next_of(S3Op::Write, 100_000, 403);
                fs::remove_file(&refuse).unwrap();
            } else if accept.exists() {
                faults.clear();
                fs::remove_file(&accept).unwrap();
            }
            std::thread::park_timeout(Duration::from_millis(10));
        }
        output.join().unwrap()
    })
}

/// Runs the `job` on a mount of `source`, and checks that `run` names exactly the files `lost`.
#[track_caller]
fn check(user: &OrdinaryUser, (before, source): (&str, &str), job: &str, lost: &[&str]) {
    let script =
        format!("rm -rf tmp/*; millpond run {source} m -- bash -c '{job}'; echo status $?");
    let output = shell(user, before, &script);
    let lines = output.lines().filter_map(|line| line.strip_prefix("  /"));
    let named: Vec<_> = lines.filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(named, lost, "{job}: {output}");
    let status = format!("status {}\n", u8::from(!lost.is_empty()));
    assert!(output.ends_with(&status), "{job}: {output}");
}

#[test]
fn a_refused_save_counts_until_its_file_is_replaced_or_removed() {
    let Some(user) = new_user() else { return };
    let cases: &[(&str, &[&str])] = &[
        ("mv m/d m/e; mkdir m/d; echo 2 >m/d/f", &["e/f"]),
        ("crash; mv m/d m/e; crash", &["e/f"]),
        ("printf 2 | dd of=m/d/f conv=notrunc", &["d/f"]),
        ("cp -r m/d m/e; rm -r m/d", &["d/f"]),
        ("rm -r tmp/*/staging/unsent", &["d/f"]),
        ("mv m/d m/e; crash; echo 2 >m/e/f; crash", &[]),
        ("echo 2 >two; cp two m/d/f", &[]),
    ];
    for (n, (afterwards, lost)) in cases.iter().enumerate() {
        user.store.put("lake", &format!("{n}/in"), "");
        let job = format!("mkdir m/d; lose m/d/f; {afterwards}");
        check(&user, ("", &format!("s3://lake/{n}")), &job, lost);
    }
}

#[test]
fn a_save_may_be_repeated_at_once_and_many_others_do_not_hide_one() {
    let Some(user) = new_user() else { return };
    let bucket = ("", "s3://lake");
    let job = "ask refuse; echo 1 >m/a; ask accept; echo 2 >m/a";
    check(&user, bucket, job, &[]);
    let job = "lose m/{0..110}; rm -r tmp/*/staging/unsent; for n in {1..110}; do : >m/$n; done";
    check(&user, bucket, job, &["0"]);
}

#[test]
fn a_command_that_leaves_a_shared_mount_early_hears_of_its_lost_save() {
    let Some(user) = new_user() else { return };
    let script = "run bash -c 'touch up; await test -e done' 2>/dev/null & await test -e up
                  run bash -c 'echo 1 >m/a'; echo status $?
                  run bash -c 'lose m/a' 2>/dev/null; echo status $?; touch done; wait";
    assert_eq!(shell(&user, "", script), "status 0\nstatus 1\n");
}

#[test]
fn a_lost_write_follows_exchanges_and_hard_links() {
    let Some(user) = new_user() else { return };
    let format = "millpond format volume+s3://lake/v --database $HOME/db >/dev/null; echo $?";
    assert!(user.shell(format).ends_with("0\n"));
    let cases: &[(&str, &[&str], &[&str])] = &[
        ("exchange m/a m/b; echo 2 >m/a", &["b"], &["b"]),
        ("ln m/a m/c; rm m/a; echo 2 >m/a", &["a"], &["c"]),
        ("mv m/a m/c; echo 2 >m/c", &[], &[]),
        ("mv m/b m/a", &[], &[]),
    ];
    for (afterwards, in_directory, in_volume) in cases {
        let job = |loss| format!("rm -f m/*; echo 1 | tee m/a >m/b; {loss} m/a; {afterwards}");
        check(&user, DIRECTORY, &job("kill_writer"), in_directory);
        check(&user, ("", "volume+s3://lake/v"), &job("lose"), in_volume);
    }
}

#[test]
fn a_file_that_lacks_a_page_of_its_mapping_is_not_stored() {
    let Some(user) = new_user() else { return };
    let program = r#"
import mmap
with open("m/a", "w+b") as file:
    file.truncate(30 << 20)
    mapping = mmap.mmap(file.fileno(), 0)
mapping[:] = b"x" * len(mapping)
mapping.close()
"#;
    fs::write(user.path("fill.py"), program).unwrap();
    let full = (SMALL_DISK, "s3://lake");
    check(&user, full, "python3 fill.py; crash", &["a"]);
    assert!(!user.stored("a").unwrap().contains('x'));
    check(&user, full, "python3 fill.py; echo 2 >m/a", &[]);
    assert_eq!(user.stored("a").unwrap(), "2\n");
}

#[test]
fn all_names_of_a_file_get_what_a_mapping_writes_after_the_last_close() {
    let Some(user) = new_user() else { return };
    user.shell(WRITE_MAPPED);
    let job = "echo old >m/mapped; ln m/mapped m/link; python3 mapped.py";
    // The upload outlasts the unmount.
    let slow = format!("{} --option shape.stream_bandwidth=1MB/s", DIRECTORY.1);
    check(&user, (DIRECTORY.0, &slow), job, &[]);
    assert!(fs::read(user.path("store/link")).unwrap() == [b'x'; 2_000_000]);
}

#[test]
fn a_copy_that_does_not_fit_leaves_room_for_the_next_attempt() {
    let Some(user) = new_user() else { return };
    let job = "ask refuse; printf %1200000s 1 >m/a; await grep -q \"next mount\" log; ask accept; \
               head -c 500K /dev/zero >tmp/other && echo 2 >m/a";
    let script = format!("run bash -c '{job}' 2>log; echo status $?");
    assert_eq!(shell(&user, SMALL_DISK, &script), "status 0\n");
}

#[test]
fn a_save_may_be_repeated_after_a_conflict() {
    let Some((lake, mut near, mut far)) = two_hosts_with_flags(&[], &["--if-match"]) else {
        return;
    };
    near.run("save('a', 'old'); file = open('a', 'w'); file.write('lost')");
    far.run("save('a', 'theirs')");
    assert_eq!(near.ask("file.close()"), "ESTALE");
    near.run("save('a', 'ours')");
    wait_for_unsent(&lake, "lost");
    let status = succeeds(&millpond(&["status"], &lake.path("near")));
    assert!(!status.contains("not stored"), "{status}");
}

#[test]
fn a_file_that_a_takeover_cannot_continue_is_lost() {
    let Some(user) = new_user() else { return };
    let job =
        "(head -c 2M /dev/zero; await sh -c \"rm tmp/*/staging/*.data\"; crash) | dd of=m/a; true";
    check(&user, ("", "s3://lake"), job, &["a"]);
}

#[test]
fn status_and_umount_name_a_file_that_was_lost_before_a_takeover() {
    let Some(user) = new_user() else { return };
    if lacks(&[Need::Tool("fusermount3")]) {
        return;
    }
    user.store.put("lake", "a", "old\n");
    let script = r#"
        millpond mount s3://lake m --background --staging-dir tmp/s >/dev/null 2>&1
        head -c 5M /dev/zero 2>/dev/null | dd of=m/a bs=64k 2>/dev/null; crash
        millpond status m | grep '^not stored'; millpond umount m; echo status $?"#;
    let output = shell(&user, SMALL_DISK, script);
    let named = output.matches(" /a (a write to it has failed)").count();
    assert!(named == 2 && output.ends_with("status 1\n"), "{output}");
}

#[test]
fn a_new_file_does_not_make_up_for_one_whose_directory_another_host_has_renamed() {
    let Some((lake, mut near, mut far)) = two_hosts(&[]) else {
        return;
    };
    near.run("os.mkdir('tmp'); file = open('tmp/shard', 'w'); file.write('lost')");
    lake.store.faults().fail_next_of(S3Op::Write, 1000, 403);
    assert_eq!(near.ask("file.close()"), "EACCES");
    wait_for_unsent(&lake, "lost");
    lake.store.faults().clear();
    far.run("os.rename('tmp', 'step-1'); os.mkdir('tmp')");
    near.run("save('tmp/shard', 'next')");
    let status = succeeds(&millpond(&["status"], &lake.path("near")));
    let is_named = |line: &str| line.starts_with("not stored") && line.contains("/tmp/shard");
    assert!(status.lines().any(is_named), "{status}");
}
