"""One real cluster with a store, a gateway, three mounts, and their worker processes."""

import itertools
import json
import os
import signal
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from testkit.cluster import FREE_PORT, PATIENCE, Cluster
from testkit.databases import start_postgres
from testkit.processes import Process, program, wait_until

from rig.actors import Actor
from rig.bucket import Bucket
from rig.relay import Relay
from setups import Setup
from steps import HOSTS, PROCESSES, Step

# The name of the cluster mount, of its prefix in the store, and of its bucket at the gateway.
NAME = "files"
# The lease of locks in a hasty cluster, in seconds.
SHORT_LEASE = 2


def mount_process(mount_point: Path) -> int:
    return int(json.loads((mount_point / ".millpond/config").read_text())["process"])


def is_taken_over(mount_point: Path, killed: int) -> bool:
    # A file that the old process has opened cannot be read from the new one.
    with suppress(OSError):
        return mount_process(mount_point) != killed
    return False


class Testbed:
    """Runs until `cleanup` is closed. A hasty cluster has the usual timeouts, and a short lease."""

    def __init__(self, cleanup: ExitStack, directory: Path, setup: Setup, is_hasty: bool) -> None:
        self.setup = setup
        self.is_hasty = is_hasty
        self.directory_names = (f"h{number}" for number in itertools.count())
        self.paused: list[int] = []
        lease = [f"--lock-lease={SHORT_LEASE}s"] if is_hasty else []
        self.cluster = Cluster(cleanup, directory, *lease, patience=1 if is_hasty else PATIENCE)

        options = self.cluster.store.options
        self.store = Bucket.of(options)
        self.relay = Relay(self.store.address)
        cleanup.callback(self.relay.close)

        self.cluster.start_coordinators()
        self.nodes = {f"node-{index}": self.start_node(f"node-{index}") for index in range(setup.nodes)}
        for node in self.nodes.values():
            node.ready()
        self.add_store({**options, "endpoint": self.relay.endpoint})
        self.gateway = self.start_gateway()

        # The timer of logs would upload at moments that no history can name.
        flags = ["--log-interval=0s", *(["--supervise"] if is_hasty else [])]
        self.mounts = {host: self.cluster.mount(f"/{NAME}", *flags, name=f"host-{host}") for host in HOSTS}
        self.actors = {name: Actor(self.mounts[name[0]]) for name in PROCESSES}
        cleanup.callback(self.free_mounts)

    def start_node(self, name: str) -> Process:
        return self.cluster.start_node("--memory=128MiB", "--disk-capacity=256MiB", name=name)

    def add_store(self, options: dict[str, str]) -> None:
        uri = f"s3://data/{NAME}"
        if self.setup.is_volume:
            database = start_postgres(self.cluster.cleanup)
            lease = SHORT_LEASE if self.is_hasty else 300
            flags = [f"--option={key}={value}" for key, value in options.items()]
            self.cluster.millpond("format", uri, f"--database={database}", f"--lease={lease}s", *flags)
            uri = f"volume+{uri}"
        else:
            self.store.request("PUT", f"{NAME}/")
        self.cluster.add_mount(f"/{NAME}", uri, **options, **self.setup.options)

    def start_gateway(self) -> Bucket:
        flags = (*FREE_PORT, "--state-dir=state", f"--coordinator={self.cluster.address}")
        gateway = self.cluster.start("gateway", program("millpond"), "gateway", *flags)
        # It ignores signatures, because the cluster has no access key.
        return Bucket(gateway.ready()["listen"], NAME, "any", "any")

    def new_directory(self) -> str:
        name = next(self.directory_names)
        if self.setup.is_volume:
            # Without a marker, the gateway would remove the directory with its last file.
            assert self.gateway.request("PUT", f"{name}/").status == 200
        else:
            assert not self.actors["A1"].call("", 1, Step("A1", "mkdir", path=name)).error
        return name

    def free_mounts(self) -> None:
        """Ends all that would keep a mount busy."""
        self.relay.remove_traps()
        self.resume()
        for actor in self.actors.values():
            actor.child.kill()
        for actor in self.actors.values():
            try:
                actor.child.wait(10)
            except subprocess.TimeoutExpired:
                self.cluster.millpond("umount", "--force", actor.mount_point)

    def process_id(self, name: str) -> int:
        if name in self.mounts:
            return mount_process(self.mounts[name])
        return self.nodes.get(name, self.cluster.coordinators[0]).child.pid

    def pause(self, name: str) -> None:
        """Stops a host's mount, a node or the coordinator, and returns when the lease has passed."""
        self.paused.append(self.process_id(name))
        os.kill(self.paused[-1], signal.SIGSTOP)
        time.sleep(SHORT_LEASE * 1.25)

    def resume(self) -> None:
        while self.paused:
            os.kill(self.paused.pop(), signal.SIGCONT)

    def kill(self, name: str) -> None:
        """Kills a host's mount, a node or the coordinator, and returns when it serves again."""
        killed = self.process_id(name)
        os.kill(killed, signal.SIGKILL)
        # A request of a dead process must not arrive after those of its successor.
        self.relay.remove_traps()
        if name in self.mounts:
            wait_until(lambda: is_taken_over(self.mounts[name], killed), f"a takeover on host {name}")
        elif name in self.nodes:
            self.nodes[name].child.wait()
            self.nodes[name] = self.start_node(name)
            self.nodes[name].ready()
        else:
            self.cluster.coordinators[0].child.wait()
            self.cluster.start_coordinator(0).ready()

    def refresh(self, directory: str) -> None:
        self.cluster.millpond("fs", "refresh", "-r", f"/{NAME}/{directory}")

    def ship(self) -> None:
        """Waits until the store has all changes of write-back."""
        self.cluster.millpond("write-back", "flush", f"/{NAME}")

    def empty_store(self, directory: str) -> None:
        self.store.remove_all(f"{NAME}/{directory}/")

    def survey_store(self, directory: str, unit: int, with_modes: bool) -> str:
        return self.store.survey(f"{NAME}/{directory}/", unit, with_modes)
