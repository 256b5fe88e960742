"""A real cluster over the test store: a coordinator, and nodes with disks."""

import json
import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import fsspec
import millpond
from processes import Process, run, wait_until

PROGRAMS = Path(os.environ["MILLPOND_BIN_DIR"])
FREE_PORT = ("--listen=127.0.0.1:0", "--admin=none")


class Cluster:
    """Has the keys `lake/…` of its store at /data."""

    def __init__(self, cleanup: ExitStack, directory: Path, nodes: int = 2, node_flags: tuple[str, ...] = ()) -> None:
        self.cleanup, self.dir = cleanup, directory
        self.store = self.start("store", "millpond-s3-fixture")
        self.store_options = self.store.ready()
        self.coordinator = self.start(
            "coordinator", "coordinator", *FREE_PORT, "--data-dir=data", "--death-timeout=60s"
        )
        self.address = self.coordinator.ready()["listen"]
        flags = ("--join", self.address, *FREE_PORT, "--data-dir=data", "--memory=128MiB")
        flags += node_flags or ("--disk-capacity=4GiB",)
        self.nodes = [self.start(f"node-{number}", "cache-node", *flags) for number in range(nodes)]
        for node in self.nodes:
            node.ready()
        # Clients that outlive their cluster would log their attempts to reach it.
        cleanup.callback(millpond.disconnect)
        self.url = self.add_mount("data", "s3://data/lake", **self.store_options)

    def start(self, name: str, program: str, *flags: object) -> Process:
        process = Process(self.cleanup, self.dir / name, PROGRAMS / program, *flags)
        # A node that is asked to stop would first hand its blocks to the others.
        self.cleanup.callback(process.child.kill)
        return process

    def command(self, *words: object) -> str:
        return run(PROGRAMS / "millpond", *words, "--coordinator", self.address)

    def add_mount(self, name: str, uri: str, **options: object) -> str:
        """Adds a store at /NAME, and returns its URL."""
        self.command("mounts", "add", f"/{name}", uri, *(f"--option={key}={value}" for key, value in options.items()))
        url = f"millpond://{self.address}/{name}"
        wait_until(lambda: millpond.exists(url))
        return url

    def in_store(self, url: str) -> tuple[str, millpond.Options]:
        """Returns the URL and the options that reach a file below /data in the store itself, past the cluster."""
        options = millpond.Options(store=self.store_options, metadata="strict")
        return url.replace(self.url, "millpond+s3://data/lake"), options

    def write_to_store(self, url: str, data: bytes, is_announced: bool = True) -> None:
        direct, options = self.in_store(url)
        millpond.write(direct, data, options=options)
        if is_announced:
            fsspec.filesystem("millpond").invalidate_cache(url)

    def read_from_store(self, url: str) -> bytes:
        direct, options = self.in_store(url)
        return millpond.read(direct, options=options)

    def cached_bytes(self, url: str) -> int:
        path = url.removeprefix(f"millpond://{self.address}")
        return int(json.loads(self.command("fs", "du", "--cached", "--json", path))[0]["cached_bytes"])

    def store_requests(self) -> dict[str, int]:
        """Returns the requests to the store since the last call, by kind."""
        before = len(self.store.lines("requests="))
        self.store.child.send_signal(signal.SIGUSR1)
        wait_until(lambda: len(self.store.lines("requests=")) > before)
        words = self.store.lines("requests=")[-1].split()
        return {kind: int(count) for kind, count in (word.split("=") for word in words)}


@contextmanager
def frozen(*processes: Process) -> Iterator[None]:
    for process in processes:
        process.child.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            process.child.send_signal(signal.SIGCONT)
