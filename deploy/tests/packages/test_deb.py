"""The Debian package on a system without systemd: installation, upgrade, removal and purge."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from checks import INSTALL_DEB, NEXT_DEB, check_commands, check_dev, check_notices, finish_reader, start_reader
from machine import Machine

needs_fuse = pytest.mark.skipif(not Path("/dev/fuse").exists(), reason="there is no /dev/fuse")

STORE = "mkdir -p /srv/store; head -c 20M /dev/urandom >/srv/store/file"


def test_it_runs_on_a_bare_system_and_a_purge_leaves_nothing(bare: Machine, dev_flags: str) -> None:
    bare.run(INSTALL_DEB)
    assert bare.run("dpkg --verify millpond") == ""
    assert 0 < int(bare.run("id -u millpond")) < 1000
    check_commands(bare, "/usr/bin")
    check_notices(bare.run("cat /usr/share/doc/millpond/THIRD-PARTY-NOTICES"))
    check_dev(bare, "millpond", dev_flags)

    # The settings work as they are. The state of running servers outlasts a purge.
    for server in ("coordinator", "cache-node"):
        bare.run(f"{server} --config /etc/millpond/{server}.toml >/tmp/{server}.log 2>&1 & echo $! >>/tmp/servers")
        bare.wait_for(f"cat /tmp/{server}.log; grep -q ^ready /tmp/{server}.log")
    assert bare.attempt("/var/lib/dpkg/info/millpond.postrm purge").stderr.count("a process uses it") == 2
    bare.run("for pid in $(tac /tmp/servers); do kill $pid; tail -s 0.05 --pid $pid -f /dev/null; done")

    bare.run("dpkg --remove millpond")
    assert not bare.succeeds("command -v millpond")
    bare.run("ls /etc/millpond/mount.toml /var/lib/millpond/{coordinator,cache-node}")
    bare.run("dpkg --purge millpond")
    assert bare.run("find /etc /usr /var -name '*millpond*'") == ""


def test_it_configures_needrestart_and_only_advises_on_updatedb(bare: Machine) -> None:
    bare.run("""echo 'PRUNEFS="fuse.millpond NFS"' >/etc/updatedb.conf""")
    assert "PRUNEFS" not in bare.run(f"{INSTALL_DEB}; dpkg --purge millpond")
    assert bare.run("cat /etc/updatedb.conf") == 'PRUNEFS="fuse.millpond NFS"'
    bare.run("""echo 'PRUNEFS="NFS afs"' >/etc/updatedb.conf""")
    assert "add fuse.millpond to PRUNEFS" in bare.run(INSTALL_DEB)
    rules = 'do "/etc/needrestart/conf.d/millpond.conf"; %rc = %{$nrconf{override_rc}};'
    ask = f"perl -e '{rules} print @rc{{grep $ARGV[0] =~ $_, keys %rc}}'"
    assert bare.run(f"{ask} millpond-mount@mnt-data.service") == "0"
    assert bare.run(f"{ask} millpond-cache-node.service") == ""
    bare.run("dpkg --purge millpond")
    assert bare.run("cat /etc/updatedb.conf") == 'PRUNEFS="NFS afs"'


def test_a_purge_keeps_each_directory_that_may_have_an_only_copy(bare: Machine) -> None:
    bare.run(INSTALL_DEB)
    spare = "cache-node/{node.json,blocks/0a/1} coordinator/{raft.redb,no-backlog} mount/m/view.json"
    for change, kept in {
        "true": "",
        "make cache-node/shards/1.2.3": "cache-node",
        "make cache-node/blocks/my-shards/1.2.3": "cache-node",
        "make cache-node/gateway/staging/unsent/1-model": "cache-node",
        "rm coordinator/no-backlog": "coordinator",
        "make coordinator/volume.db": "coordinator",
        "make mount/m/volume.db": "mount",
        "make .local/share/millpond/volumes/1.db": ".local",
    }.items():
        left = bare.run(f"""
            make() {{ for file; do install -D /etc/passwd "$file"; done; }}
            rm -rf /var/lib/millpond; mkdir /var/lib/millpond; cd /var/lib/millpond
            make {spare}; {change}; cd /
            /var/lib/dpkg/info/millpond.postrm purge
            ls -A /var/lib/millpond || true
        """)
        assert left == kept, change


@needs_fuse
def test_an_upgrade_keeps_edited_settings_and_open_files(bare: Machine) -> None:
    bare.run(f"{INSTALL_DEB}; {STORE}; {NEXT_DEB}")
    bare.run("""
        echo '# Mine.' >>/etc/millpond/cache-node.toml
        mkdir /mnt/{'my data',by-hand,other} /opt/other
        echo 'file:///srv/store /mnt/my\\040data fuse.millpond ro' >>/etc/fstab
        mount -a
        cd /mnt
        millpond mount file:///srv/store by-hand/ --background
        cp /usr/bin/millpond /opt/other
        /opt/other/millpond mount file:///srv/store /mnt/other --background
    """)
    start_reader(bare, "'/mnt/my data/file'")

    upgrade = bare.attempt("dpkg -i /tmp/next.deb")
    assert (upgrade.returncode, upgrade.stderr) == (0, ""), upgrade.stdout

    finish_reader(bare, "/srv/store/file")
    bare.run("grep Mine /etc/millpond/cache-node.toml; grep 'New in this release' /etc/millpond/mount.toml")
    assert "/mnt/other" not in upgrade.stdout
    renewed = bare.run("find /proc/[0-9]*/exe -lname /usr/bin/millpond -printf '%h/cmdline\\n' | xargs cat")
    assert "/mnt/my data" in renewed
    assert "by-hand" in renewed


@needs_fuse
def test_a_purge_keeps_keys_and_data_that_no_store_has(bare: Machine) -> None:
    bare.run(f"{INSTALL_DEB}; {STORE}; millpond keys create /etc/millpond/keys.json")
    bare.run("for dir in /mnt/{clean,unsent}; do mkdir $dir; mount -t fuse.millpond file:///srv/store $dir; done")
    # Closing any descriptor of the file would upload it, so the writer keeps its only one.
    bare.run("""perl -e 'open F, ">", "/mnt/unsent/model"; syswrite F, "the only copy" x 1e6; sleep' &""")
    bare.wait_for("grep -rq 'the only copy' /var/lib/millpond/mount/mnt-unsent/staging")

    assert "/mnt/unsent stays mounted" in bare.attempt("dpkg --remove millpond").stderr
    bare.run("cmp /mnt/clean/file /srv/store/file")
    assert "a mount is still running" in bare.attempt("/var/lib/dpkg/info/millpond.postrm purge").stderr
    bare.run("""
        processes=$(find /proc/[0-9]*/exe -lname '/usr/bin/millpond*' | cut -d/ -f3)
        kill -STOP $processes
        kill -KILL $processes
        umount --lazy /mnt/{clean,unsent}
    """)

    purge = bare.attempt("dpkg --purge millpond")
    assert purge.returncode == 0
    assert "keeping /var/lib/millpond/mount/mnt-unsent: " in purge.stderr
    assert bare.run("ls /var/lib/millpond/mount") == "mnt-unsent"
    assert bare.run("ls /etc/millpond") == "keys.json"
    bare.run("grep -rq 'the only copy' /var/lib/millpond/mount/mnt-unsent/staging")


@pytest.mark.long
def test_lintian_has_no_errors_or_warnings(cleanup: ExitStack, packages: Path) -> None:
    # `.ci/package --fast` does not compress.
    fast = "uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball"
    lintian = f"lintian --allow-root --fail-on error,warning --suppress-tags {fast}"
    Machine(cleanup, "server", packages).run(f"{lintian} /packages/*.deb")
