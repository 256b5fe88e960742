"""Runs Python programs in processes of their own, and makes data for tests."""

import os
import random
import subprocess
import sys
import textwrap
from pathlib import Path

MIB = 1 << 20


def noise(size: int, seed: int = 0) -> bytes:
    return random.Random(seed).randbytes(size)


def write_script(directory: Path, source: str) -> Path:
    script = directory / "script.py"
    script.write_text(textwrap.dedent(source))
    return script


def run_python(*arguments: object, status: int = 0, **variables: str) -> str:
    """Runs this interpreter, checks its exit status, and returns its output."""
    command = [sys.executable, *map(str, arguments)]
    # The program is no worker of this process.
    variables.setdefault("_MILLPOND_INHERITED_STATE", "")
    done = subprocess.run(command, capture_output=True, text=True, timeout=280, check=False, env=os.environ | variables)
    assert done.returncode == status, done.stderr + done.stdout
    return done.stdout
