"""A database for formatted volumes."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from .processes import Process, free_ports, run, wait_until

# PostgreSQL refuses to run as root.
NOBODY = 65534


def postgres_programs() -> Path:
    """Returns the directory of PostgreSQL's programs, which Debian keeps out of `PATH`."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if found is None:
        pytest.skip("PostgreSQL is not installed")
    return Path(found).resolve().parent


def start_postgres(cleanup: ExitStack) -> str:
    """Starts a server that needs no password and never waits for the disk. Returns the URL of an empty database."""
    programs = postgres_programs()
    # The user `nobody` may not enter the directory of a test.
    directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="postgres-")))
    user: tuple[str, ...] = ()
    if os.getuid() == 0:
        os.chown(directory, NOBODY, NOBODY)
        user = ("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups")
    data = f"--pgdata={directory}/data"
    run(*user, programs / "initdb", data, "--username=pond", "--auth=trust", "-E", "UTF8", "--no-locale", "--no-sync")

    [port] = free_ports(1)
    settings = (f"--port={port}", "--listen_addresses=127.0.0.1", "--unix_socket_directories=", "--fsync=off")
    server = Process(cleanup, directory, *user, programs / "postgres", "-D", "data", *settings)
    # At SIGTERM it would wait for its clients.
    cleanup.callback(server.child.send_signal, signal.SIGQUIT)
    probe = [str(programs / "pg_isready"), "--quiet", "--host=127.0.0.1", f"--port={port}", "--username=pond"]
    wait_until(lambda: subprocess.run(probe, check=False).returncode == 0, "PostgreSQL is ready")
    return f"postgres://pond@127.0.0.1:{port}/postgres"
