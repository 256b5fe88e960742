"""The units of the Debian package under a real systemd."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from checks import INSTALL_DEB, NEXT_DEB, finish_reader, start_reader
from machine import Machine

pytestmark = pytest.mark.long

SERVERS = ["millpond-coordinator", "millpond-cache-node"]
MOUNT = "'millpond-mount@mnt-my\\x20data'"
FILE = "'/mnt/my data/data/file'"


@pytest.fixture
def host(cleanup: ExitStack, packages: Path) -> Machine:
    """A host on which all three units run."""
    host = Machine(cleanup, "server", packages, systemd=True)
    host.run(INSTALL_DEB)
    assert host.run("systemctl list-units --no-legend 'millpond*'") == ""
    host.run("mkdir /srv/store; head -c 40M /dev/urandom >/srv/store/file")
    # By the names that the units have without the package.
    host.run("systemctl enable --now coordinator cache-node")
    host.wait_for("millpond mounts add /data file:///srv/store")
    host.run(f"systemctl enable --now {MOUNT}; cmp {FILE} /srv/store/file")
    return host


def show(host: Machine, unit: str, key: str) -> str:
    return host.run(f"systemctl show --value --property {key} {unit}")


def mount_process(host: Machine) -> str:
    return host.run(f"pgrep --newest --parent {show(host, MOUNT, 'MainPID')}")


def test_open_files_outlast_a_crash_a_reload_and_an_upgrade(host: Machine) -> None:
    verdict = host.attempt(f"systemd-analyze verify {'.service '.join(SERVERS)}.service {MOUNT}.service")
    assert (verdict.returncode, verdict.stderr) == (0, "")
    servers = [show(host, unit, "MainPID") for unit in SERVERS]
    assert host.run(f"ps -o user= {' '.join(servers)}").split() == ["millpond", "millpond"]
    supervisor = show(host, MOUNT, "MainPID")
    host.run(NEXT_DEB)
    start_reader(host, FILE)

    for event in ("kill -9 {}", f"systemctl reload {MOUNT}", "dpkg -i /tmp/next.deb"):
        before = mount_process(host)
        host.run(event.format(before))
        host.wait_for(f"ls {FILE}; test ! -e /proc/{before}")

    finish_reader(host, "/srv/store/file")
    assert show(host, MOUNT, "MainPID") == supervisor
    for process in [mount_process(host), *(show(host, unit, "MainPID") for unit in SERVERS)]:
        assert "deleted" not in host.run(f"readlink /proc/{process}/exe")


def test_a_killed_supervisor_is_replaced_and_an_unmounted_mount_is_not(host: Machine) -> None:
    host.run(f"kill -9 {show(host, MOUNT, 'MainPID')}")
    host.wait_for(f"systemctl show {MOUNT} | grep NRestarts=1; systemctl is-active {MOUNT}")
    host.run(f"cmp {FILE} /srv/store/file; millpond umount '/mnt/my data'")
    host.wait_for(f"test $(systemctl is-active {MOUNT}) = inactive")


def test_a_mount_with_wrong_settings_fails_to_start(host: Machine) -> None:
    host.run(f"systemctl stop {MOUNT}; echo 'unknown = 1' >>/etc/millpond/mount.toml")
    assert show(host, MOUNT, "Result") == "success"
    assert host.attempt(f"timeout 30 systemctl start {MOUNT}").returncode == 1


def test_removal_stops_the_units_and_a_purge_disables_them(host: Machine) -> None:
    host.run("dpkg --remove millpond")
    assert not host.succeeds("pgrep millpond")
    assert not host.succeeds("grep ^millpond: /proc/mounts")
    host.run("dpkg --purge millpond")
    assert host.run("find /etc /usr /var/lib -name '*millpond*'") == ""
    assert host.run("systemctl list-units --no-legend --failed 'millpond*'") == ""
