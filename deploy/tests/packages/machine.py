"""A new Debian system with mounts, processes and a network of its own. Nothing that happens in it outlasts it."""

import os
import signal
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest
from testkit.processes import Process, wait_until

from cgroups import Cgroups

REPOSITORY = Path(__file__).parents[3]
ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root", "LC_ALL": "C.UTF-8"}
NAMESPACES = ["--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup"]

# Bash reaps the processes that have lost their parent.
IDLE = ["bash", "-c", "sleep infinity & wait"]


class Machine:
    """Runs the system `name` of `.ci/packages` until `cleanup` is closed, with systemd if `systemd` is set."""

    def __init__(self, cleanup: ExitStack, name: str, packages: Path, systemd: bool = False) -> None:
        root = Path(os.environ["MILLPOND_ROOTS"], name)
        if os.geteuid() != 0 or not root.is_dir():
            pytest.skip(f"needs root, and the system {name} that `.ci/packages install` makes")
        scratch = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.cgroups = Cgroups(cleanup) if systemd else None
        boot = [Path(__file__).with_name("boot"), root, scratch, packages]
        command = ["unshare", *NAMESPACES, "--kill-child", *boot, *(["/lib/systemd/systemd"] if systemd else IDLE)]
        unshare = Process(cleanup, scratch, *(self.cgroups.prefix() if self.cgroups else []), *command)
        cleanup.callback(unshare.child.kill)
        unshare.ready()
        self.init = int(Path(f"/proc/{unshare.child.pid}/task/{unshare.child.pid}/children").read_text())
        # `unshare` ends when all processes of the namespace have.
        cleanup.callback(unshare.child.wait)
        cleanup.callback(os.kill, self.init, signal.SIGKILL)
        if systemd:
            wait_until(lambda: self.attempt("systemctl is-active multi-user.target").returncode == 0)

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a Bash script as root."""
        enter = ["nsenter", f"--target={self.init}", *NAMESPACES, "bash", "-euo", "pipefail", "-c", script]
        command = [*(self.cgroups.prefix("commands") if self.cgroups else []), *enter]
        # Files and not pipes: a process in the background would keep a pipe open.
        with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as err:
            done = subprocess.run(
                command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=out, stderr=err, timeout=900, check=False
            )
            out.seek(0)
            err.seek(0)
            return subprocess.CompletedProcess(script, done.returncode, out.read(), err.read())

    def run(self, script: str) -> str:
        """Runs a Bash script that must succeed, and returns its output."""
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def succeeds(self, script: str) -> bool:
        return self.attempt(script).returncode == 0

    def wait_for(self, script: str) -> None:
        """Repeats a Bash script until it succeeds."""
        try:
            wait_until(lambda: self.succeeds(script))
        except AssertionError:
            # Fails with the script's output.
            self.run(script)

    def path(self, path: str) -> Path:
        """Returns the name that a file of the machine has outside of it."""
        return Path(f"/proc/{self.init}/root{path}")
