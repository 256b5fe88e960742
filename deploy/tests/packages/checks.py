"""Steps and checks that hold for several kinds of package."""

import json
from pathlib import Path

from machine import Machine

COMMANDS = ["millpond", "millpond-coordinator", "millpond-cache-node", "coordinator", "cache-node"]

INSTALL_DEB = "dpkg -i /packages/*.deb"

# Makes /tmp/next.deb: the same package with a higher version, and a new line in mount.toml.
NEXT_DEB = """
dpkg-deb --raw-extract /packages/*.deb /tmp/next
sed -i 's/^Version: .*/&+next/' /tmp/next/DEBIAN/control
echo '# New in this release.' >>/tmp/next/etc/millpond/mount.toml
dpkg-deb -Znone --build /tmp/next /tmp/next.deb
rm -r /tmp/next
"""


def check_commands(machine: Machine, directory: str) -> None:
    versions = {machine.run(f"{directory}/{command} --version").split()[-1] for command in COMMANDS}
    assert len(versions) == 1, versions


def check_notices(text: str) -> None:
    """The notices cover linked crates, their C code and Rust's library, and nothing that only builds or tests."""
    for expected in ("\ntokio ", "Tokio Contributors", ": aws-lc/LICENSE", ": NOTICE", "The Rust Project Developers"):
        assert expected in text
    for crate in ("proptest", "serde_derive", "hdrhistogram"):
        assert f"\n{crate} " not in text


def check_dev(machine: Machine, millpond: str, flags: str) -> None:
    """Runs `millpond dev --once`, which must read every byte correctly, through a mount if there can be one."""
    report = json.loads(machine.run(f"{millpond} dev --once --json {flags}"))
    for phase in ("cold", "warm", "node_loss"):
        assert report[phase]["bytes"] == report["dataset"]["bytes"] > 0, report
        assert report[phase]["errors"] == report[phase]["mismatches"] == 0, report
    assert report["access"] == "mount" or not Path("/dev/fuse").exists()


def start_reader(machine: Machine, path: str) -> None:
    """Opens a file of several MiB, and reads its first byte. `finish_reader` reads the rest."""
    machine.path("/tmp/reader").write_text("""
        exec <"$1"
        dd bs=1 count=1 status=none
        read -r _ </tmp/continue
        cat
        touch /tmp/finished
    """)
    machine.run(
        f"rm -f /tmp/continue /tmp/finished /tmp/read; mkfifo /tmp/continue; sh /tmp/reader {path} >/tmp/read &"
    )
    machine.wait_for("test -s /tmp/read")


def finish_reader(machine: Machine, original: str) -> None:
    machine.run("echo >/tmp/continue")
    machine.wait_for("test -e /tmp/finished")
    machine.run(f"cmp /tmp/read {original}")
