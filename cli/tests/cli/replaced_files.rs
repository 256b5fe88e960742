//! A lock lets a descriptor see the writes of other hosts, and never another file.

use std::process::Command;

use millpond_s3_fixture::{Need, lacks};

use super::support::lake::Lake;
use super::support::mount_fixture::{MILLPOND, MountFixture, can_mount};
use super::support::python::Python;
use super::support::supervised::SupervisedMount;

const SAVE: &str = "save = lambda name, text, mode='w': print(text, end='', file=open(name, mode))";

#[test]
fn a_lock_shows_what_was_written_in_place_and_not_what_has_taken_the_name() {
    if lacks(&[Need::Tool("python3")]) || !can_mount() {
        return;
    }
    let mut lake = Lake::start(1, 1, &["shared=true"]);
    for host in ["one", "two"] {
        lake.mount_path(host, "/data", Command::new(MILLPOND), &[]);
    }
    let [mut near, mut far] = ["one", "two"].map(|host| Python::start(&lake.path(host)));
    near.run(SAVE);
    far.run(SAVE);
    let replacements = [
        "save('tmp', 'new'); os.replace('tmp', 'f')",
        "os.unlink('f'); save('f', 'new')",
    ];
    for flags in ["O_RDONLY", "O_RDWR"] {
        for (replacement, is_near) in replacements.iter().flat_map(|it| [(it, false), (it, true)]) {
            far.run("save('tmp', 'one'); os.replace('tmp', 'f')");
            near.run(&format!(
                "fd = os.open('f', os.{flags}); os.pread(fd, 3, 0)"
            ));
            let read = "flock(fd, LOCK_SH); answer = os.pread(fd, 3, 0).decode()";
            if flags == "O_RDWR" || is_near {
                far.run("save('f', 'two', 'r+')");
                assert_eq!(near.ask(read), "two");
                near.run("flock(fd, LOCK_UN)");
            }
            if is_near { &mut near } else { &mut far }.run(replacement);
            near.run("flock(fd, LOCK_SH)");
            let shown = near.ask(read);
            assert!(
                ["one", "two", "ESTALE"].contains(&&*shown),
                "{flags}, {replacement}, {is_near}: {shown}"
            );
            near.run("os.close(fd)");
        }
    }

    // Bytes that were written under a lock do not get into the next file.
    near.run("fd = os.open('f', os.O_RDWR); flock(fd, LOCK_EX); os.pwrite(fd, b'N', 0)");
    far.run("save('tmp', 'next'); os.replace('tmp', 'f')");
    near.run("os.close(fd)");
    assert_eq!(lake.read("/data/f"), b"next");

    // A lock file that is emptied when it is opened may be removed and made again meanwhile.
    near.run("fd = os.open('f', os.O_RDWR | os.O_TRUNC)");
    far.run("os.unlink('f'); save('f', '2')");
    near.run("flock(fd, LOCK_EX); os.write(fd, b'1'); os.close(fd)");
}

#[test]
fn a_descriptor_keeps_its_file_across_an_upgrade_of_its_mount() {
    if lacks(&[Need::Tool("python3")]) || !can_mount() {
        return;
    }
    let mut lake = Lake::start(1, 1, &["shared=true"]);
    lake.mount_path("far", "/data", Command::new(MILLPOND), &[]);
    let fixture = MountFixture::new().unwrap();
    let mount = SupervisedMount::start(&fixture, &format!("{}/data", lake.addrs[0]), &[]);
    let mut near = Python::start(&fixture.dir());
    let mut far = Python::start(&lake.path("far"));
    far.run(SAVE);
    far.run("for name in 'rwk': save('tmp', 'old'); os.replace('tmp', name)");
    near.run("fds = [os.open(name, os.O_RDONLY if name == 'r' else os.O_RDWR) for name in 'rwk']");
    near.run("for fd in fds: os.pread(fd, 3, 0)");
    far.run("for name in 'rw': save('tmp', 'new'); os.replace('tmp', name)");
    far.run("save('k', 'new', 'r+')");
    mount.kill_process();
    let shown = [0, 1, 2].map(|at| {
        near.ask(&format!(
            "flock(fds[{at}], LOCK_SH); answer = os.pread(fds[{at}], 3, 0).decode()"
        ))
    });
    assert_eq!(shown.map(|it| it == "new"), [false, false, true]);
}
