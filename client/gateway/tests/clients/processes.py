"""Starts programs, and ends them when the tests are over."""

import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest


def require(program: str) -> None:
    if not shutil.which(program):
        pytest.skip(f"{program} is not installed")


def run(*command: object) -> str:
    """Runs a command that must succeed, and returns its output."""
    require(str(command[0]))
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}{done.stdout}"
    return done.stdout


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition did not hold within a minute"
        time.sleep(0.05)


def free_ports(count: int) -> list[int]:
    with ExitStack() as held:
        return [held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Process:
    """A server that runs in `directory`, where its log is, until `cleanup` is closed."""

    def __init__(self, cleanup: ExitStack, directory: Path, *command: object) -> None:
        directory.mkdir(exist_ok=True)
        self.log = directory / "log"
        with self.log.open("w") as log:
            self.child = subprocess.Popen([str(word) for word in command], cwd=directory, stdout=log, stderr=log)
        cleanup.callback(self.stop)

    def lines(self, start: str) -> list[str]:
        text = self.log.read_text()
        assert self.child.poll() is None, text
        return [line for line in text.splitlines() if line.startswith(start)]

    def ready(self) -> dict[str, str]:
        """Waits for the ready line, and returns its fields."""
        wait_until(lambda: self.lines("ready "))
        return dict(word.split("=", 1) for word in self.lines("ready ")[0].split() if "=" in word)

    def stop(self) -> int:
        self.child.terminate()
        try:
            return self.child.wait(40)
        except subprocess.TimeoutExpired:
            self.child.kill()
            return self.child.wait()
