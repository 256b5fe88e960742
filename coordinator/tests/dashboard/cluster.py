"""A cluster of real processes, and an S3 store that counts its requests."""

import os
import signal
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from processes import Process, free_ports, run, wait_until

from api import Api

PROGRAMS = Path(os.environ["MILLPOND_BIN_DIR"])
MIB = 1 << 20
# Markup, a mark that reverses text, and a word that is wider than a phone. It is a valid file name.
HOSTILE = "<img src=x onerror=alert(1)>\"'&amp;\u202e" + "w" * 60
HOSTILE_AS_SHOWN = HOSTILE.replace("\u202e", "\\u{202e}")


class Cluster:
    def __init__(self, cleanup: ExitStack, directory: Path, coordinators: int = 1, death_timeout: str = "1h") -> None:
        self.cleanup, self.dir, self.death_timeout = cleanup, directory, death_timeout
        addresses = [f"127.0.0.1:{port}" for port in free_ports(2 * coordinators)]
        self.addresses, self.admins = addresses[:coordinators], addresses[coordinators:]
        self.nodes: dict[int, Process] = {}
        self.tokens: dict[str, str] = {}
        (directory / "secret").touch(0o600)
        (directory / "secret").write_text("s" * 64)
        self.coordinators = [self.start_coordinator(index) for index in range(coordinators)]
        for coordinator in self.coordinators:
            coordinator.ready()

    def start(self, name: str, *command: object) -> Process:
        process = Process(self.cleanup, self.dir / name, *command)
        # Quicker than an orderly end.
        self.cleanup.callback(process.child.kill)
        return process

    def start_coordinator(self, index: int) -> Process:
        flags = [f"--listen={self.addresses[index]}", f"--admin={self.admins[index]}", "--data-dir=data"]
        flags += [f"--death-timeout={self.death_timeout}", "--secret-file=../secret"]
        if len(self.addresses) > 1:
            flags.append(f"--peers={','.join(self.addresses)}")
        return self.start(f"coordinator-{index}", PROGRAMS / "coordinator", *flags)

    def start_nodes(self, *zones: str, environment: tuple[str, ...] = ()) -> None:
        """Starts a node in each zone, and waits until all are in service."""
        for zone in zones:
            number = len(self.nodes) + 1
            flags = ["--listen=127.0.0.1:0", "--admin=none", f"--join={','.join(self.addresses)}", f"--zone={zone}"]
            flags += ["--data-dir=data", "--memory=256MiB", "--disk-capacity=256MiB"]
            self.nodes[number] = self.start(f"node-{number}", "env", *environment, PROGRAMS / "cache-node", *flags)
            self.nodes[number].ready()
        wait_until(lambda: self.api().get("cluster")["serving_nodes"] == len(self.nodes))

    def millpond(self, command: str, *flags: object) -> str:
        return run("env", f"MILLPOND_COORDINATOR={','.join(self.addresses)}", PROGRAMS / "millpond", command, *flags)

    def new_token(self, role: str) -> str:
        return self.millpond("token", "create", f"--role={role}").strip()

    def token(self, role: str) -> str:
        if role not in self.tokens:
            self.tokens[role] = self.new_token(role)
        return self.tokens[role]

    def api(self, role: str | None = None, coordinator: int = 0) -> Api:
        return Api(self.admins[coordinator], role and self.token(role))

    def add_mount(self, path: str, uri: str, **options: object) -> None:
        self.millpond("mounts", "add", path, uri, *(f"--option={key}={value}" for key, value in options.items()))

    def add_directory(self, path: str, files: dict[str, int], **options: object) -> Path:
        """Mounts a new local directory with files of the given names and sizes."""
        directory = self.dir / "stores" / path.lstrip("/")
        directory.mkdir(parents=True)
        for name, size in files.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(os.urandom(size))
        self.add_mount(path, directory.as_uri(), **options)
        return directory

    def mount(self, path: str, *flags: str) -> Path:
        """Mounts a path of the namespace through FUSE."""
        if not os.access("/dev/fuse", os.W_OK) and "MILLPOND_REQUIRE_FUSE" not in os.environ:
            pytest.skip("/dev/fuse cannot be used")
        point = self.dir / "client" / "mnt"
        point.mkdir(parents=True)
        command = (PROGRAMS / "millpond", "mount", self.addresses[0] + path, point, "--state-dir=state", *flags)
        Process(self.cleanup, point.parent, *command).ready()
        return point

    def run_job(self, kind: str, *paths: str, **options: object) -> Any:
        """Runs a job to its end, and returns its record."""
        route = f"jobs/{self.api('operator').post('jobs', {'kind': kind, 'paths': paths, **options})['id']}"
        wait_until(lambda: self.api().get(route)["ended_ms"])
        return self.api().get(route)


class Store:
    def __init__(self, cluster: Cluster) -> None:
        self.process = cluster.start("store", PROGRAMS / "millpond-s3-fixture")
        self.options = self.process.ready()

    def put(self, keys: list[str], content: bytes) -> None:
        """Stores `content` under each of the keys in the bucket `data`."""
        file = self.process.log.with_name("upload")
        file.write_bytes(content)
        user = f"{self.options['access_key_id']}:{self.options['secret_access_key']}"
        signing = ("--aws-sigv4", "aws:amz:us-east-1:s3", "-u", user, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD")
        uploads = [word for key in keys for word in ("-T", file, f"{self.options['endpoint']}/data/{key}")]
        run("curl", "-sS", "--fail", "--fail-early", "--noproxy", "*", *signing, *uploads)

    def count_requests(self) -> int:
        """Returns the number of requests since the last call."""
        before = len(self.process.lines("requests="))
        self.process.child.send_signal(signal.SIGUSR1)
        wait_until(lambda: len(self.process.lines("requests=")) > before)
        return int(self.process.lines("requests=")[-1].split()[0].removeprefix("requests="))
