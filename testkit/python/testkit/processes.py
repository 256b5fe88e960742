"""Starts programs, and ends them when the tests are over."""

import itertools
import os
import secrets
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TypeVar

import pytest

T = TypeVar("T")

# These variables steer the tests, and no program reads them.
TEST_VARIABLES = ("MILLPOND_BIN_DIR", "MILLPOND_REQUIRE_FUSE", "MILLPOND_SCREENSHOTS")

PORTS = range(11_000, 20_000)
_port_numbers = itertools.count(secrets.randbelow(len(PORTS)))


def program(name: str) -> Path:
    """Returns the path of one of Millpond's programs."""
    return Path(os.environ["MILLPOND_BIN_DIR"]) / name


def isolate_environment() -> None:
    """Keeps all programs from using the settings of the user, and from asking the metadata service of a cloud."""
    for name in list(os.environ):
        is_setting = name.startswith(("AWS_", "RCLONE_", "MILLPOND_")) or name.upper().endswith("_PROXY")
        if is_setting and name not in TEST_VARIABLES:
            del os.environ[name]
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


def require(name: str) -> None:
    if not shutil.which(name):
        pytest.skip(f"{name} is not installed")


def run(*command: object) -> str:
    """Runs a command that must succeed, and returns its output."""
    require(str(command[0]))
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}{done.stdout}"
    return done.stdout


def wait_until(
    condition: Callable[[], T | None], what: str = "the condition", seconds: float = 60, pause: float = 0.05
) -> T:
    """Returns the first true value of `condition`."""
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(pause)
    return value


def free_ports(count: int) -> list[int]:
    """Returns ports that stay free: they lie below those of the Rust tests and those that the system assigns."""

    def is_free(port: int) -> bool:
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return True
        return False

    candidates = (PORTS[number % len(PORTS)] for number in _port_numbers)
    return list(itertools.islice(filter(is_free, candidates), count))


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
        line = wait_until(lambda: self.lines("ready "), f"a ready line in {self.log}")[0]
        return dict(word.split("=", 1) for word in line.split() if "=" in word)

    def stop(self) -> int:
        self.child.terminate()
        try:
            return self.child.wait(40)
        except subprocess.TimeoutExpired:
            self.child.kill()
            return self.child.wait()


@contextmanager
def frozen(*processes: Process) -> Iterator[None]:
    for process in processes:
        process.child.send_signal(signal.SIGSTOP)
        # Its threads go on until one of them has taken the signal.
        os.waitid(os.P_PID, process.child.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    try:
        yield
    finally:
        for process in processes:
            process.child.send_signal(signal.SIGCONT)
