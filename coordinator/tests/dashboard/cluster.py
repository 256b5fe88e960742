"""A cluster whose coordinators serve the REST API and the dashboard."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from testkit.cluster import Cluster
from testkit.processes import program, run, wait_until

from api import Api

MIB = 1 << 20
# Markup, a mark that reverses text, and a word that is wider than a phone. It is a valid file name.
HOSTILE = "<img src=x onerror=alert(1)>\"'&amp;\u202e" + "w" * 60
HOSTILE_AS_SHOWN = HOSTILE.replace("\u202e", "\\u{202e}")


class WebCluster(Cluster):
    def __init__(self, cleanup: ExitStack, directory: Path, death_timeout: str = "1h", **shape: Any) -> None:
        flag = f"--death-timeout={death_timeout}"
        super().__init__(cleanup, directory, flag, has_admin=True, **shape)
        self.tokens: dict[str, str] = {}
        self.start_coordinators(secret="s" * 64)

    def start_nodes(self, *zones: str, flags: tuple[str, ...] = (), environment: tuple[str, ...] = ()) -> None:
        """Starts a node in each zone, and waits until all are in service. `nodes[0]` has the id 1."""
        for zone in zones:
            usual = (f"--zone={zone}", "--memory=256MiB", "--disk-capacity=256MiB")
            self.start_node(*usual, *flags, environment=environment).ready()
        wait_until(lambda: self.api().get("cluster")["serving_nodes"] == len(self.nodes))

    def token(self, role: str) -> str:
        if role not in self.tokens:
            self.tokens[role] = self.new_token(role)
        return self.tokens[role]

    def api(self, role: str | None = None, coordinator: int = 0) -> Api:
        return Api(self.admins[coordinator], role and self.token(role))

    def add_directory(self, path: str, files: dict[str, int], **options: object) -> Path:
        """Mounts a new local directory with files of the given names and sizes."""
        directory = self.dir / "stores" / path.lstrip("/")
        directory.mkdir(parents=True)
        for name, size in files.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(os.urandom(size))
        self.add_mount(path, directory.as_uri(), **options)
        return directory

    def run_job(self, kind: str, *paths: str, **options: object) -> Any:
        """Runs a job to its end, and returns its record."""
        route = f"jobs/{self.api('operator').post('jobs', {'kind': kind, 'paths': paths, **options})['id']}"
        wait_until(lambda: self.api().get(route)["ended_ms"])
        return self.api().get(route)

    def notices(self, *words: str) -> str:
        """Runs a `millpond` command that must succeed, and returns its standard error."""
        environment = os.environ | {"MILLPOND_COORDINATOR": self.address}
        command = [str(program("millpond")), *words]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=True, timeout=60).stderr

    def put_objects(self, keys: list[str], content: bytes) -> None:
        """Stores `content` under each of the keys in the bucket `data`."""
        file, store = self.dir / "upload", self.store.options
        file.write_bytes(content)
        user = f"{store['access_key_id']}:{store['secret_access_key']}"
        signing = ("--aws-sigv4", "aws:amz:us-east-1:s3", "-u", user, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD")
        uploads = [word for key in keys for word in ("-T", file, f"{store['endpoint']}/data/{key}")]
        run("curl", "-sS", "--fail", "--fail-early", "--noproxy", "*", *signing, *uploads)
