"""The tester's end of the worker processes."""

import json
import signal
import subprocess
import sys
from pathlib import Path
from typing import IO

from steps import Answer, Step


class Actor:
    """A worker process on the mount at `mount_point`. The command `wrapper` starts it."""

    def __init__(self, mount_point: Path, *wrapper: str, log: IO[str] | None = None) -> None:
        self.mount_point = mount_point
        self.child = subprocess.Popen(
            [*wrapper, sys.executable, "-m", "rig.worker"],
            cwd=Path(__file__).parent.parent,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            text=True,
        )

    def call(self, directory: str, unit: int, step: Step) -> Answer:
        assert self.child.stdin and self.child.stdout
        print(json.dumps([str(self.mount_point / directory), unit, str(step)]), file=self.child.stdin, flush=True)
        return Answer(**json.loads(self.child.stdout.readline()))

    def interrupt(self) -> None:
        """Ends the wait for a lock."""
        self.child.send_signal(signal.SIGUSR1)
