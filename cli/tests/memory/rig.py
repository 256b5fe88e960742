"""Runs a scenario on real processes, and compares their peaks with docs/operate/sizing.md. Needs root."""

import ctypes
import os
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from testkit.cluster import FREE_PORT, Cluster
from testkit.processes import Process, program, run, wait_until

from loads import BucketFiles, Files, MountedFiles, Work
from scenarios import GIB, MIB, Node, Scenario

# The bytes by which a process may exceed its setting.
MARGINS = {"mount": 64 * MIB, "gateway": 64 * MIB, "node": 96 * MIB}
# The limits of the Helm chart. Mounts share a container, in which each needs its limit and 100 MiB.
CONTAINERS = {"mount": GIB + 100 * MIB, "gateway": GIB, "node": 4 * GIB}
# The code of a debug program counts as this many bytes, as an optimised one has resident.
OPTIMISED_CODE = 24 * MIB
CLONE_NEWNET = 0x4000_0000


@dataclass(frozen=True)
class Peak:
    role: str
    setting: int
    resident: int

    @property
    def is_broken(self) -> bool:
        return self.resident > self.setting + MARGINS[self.role]

    def __str__(self) -> str:
        return f"{self.role} {self.resident // MIB} of {self.setting // MIB} + {MARGINS[self.role] // MIB} MiB"


def measure(scenario: Scenario, is_contained: bool = False) -> list[Peak]:
    """Returns the peak of each process. If `is_contained`, each is in a control group of `CONTAINERS`."""

    def in_own_network() -> list[Peak]:
        assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0, "a network namespace needs root"
        # A gateway has no flag for its transport, and takes QUIC for jumbo frames.
        run(
            "ip",
            "link",
            "set",
            "lo",
            "mtu",
            9000 if scenario.node and scenario.node.transport == "quic" else 1500,
            "up",
        )
        if scenario.node and scenario.node.link:
            limit = ("rate", f"{scenario.node.link}mbit", "burst", "1mb", "latency", "50ms")
            run("tc", "qdisc", "add", "dev", "lo", "root", "tbf", *limit)
        with TemporaryDirectory(prefix="memory.") as directory, ExitStack() as cleanup:
            return Rig(cleanup, Path(directory), scenario, is_contained).run()

    # Only this thread and what it starts are in the namespace.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(in_own_network).result()


class Rig:
    def __init__(self, cleanup: ExitStack, directory: Path, scenario: Scenario, is_contained: bool) -> None:
        self.cleanup = cleanup
        self.dir = directory
        self.scenario = scenario
        self.is_contained = is_contained
        self.cluster = Cluster(cleanup, directory)
        self.store = directory / "files/data"
        self.watched: list[tuple[str, int, Process]] = []
        self.most_code: dict[str, int] = {}
        run("cc", "-shared", "-fPIC", "-o", directory / "cpus.so", Path(__file__).with_name("cpus.c"))

    def run(self) -> list[Peak]:
        self.store.mkdir(parents=True)
        phases = [
            [Work(load, self.store, f"{number}-{place}") for place, load in enumerate(loads)]
            for number, loads in enumerate(self.scenario.phases)
        ]
        connect = self.start_door()
        for phase in phases:
            with ThreadPoolExecutor(len(phase)) as pool:
                running = [pool.submit(work.run, connect) for work in phase]
                while wait(running, timeout=0.1).not_done:
                    self.note_code()
                for work in running:
                    work.result()
        self.note_code()
        return [Peak(role, setting, peak_of(process, self.most_code[role])) for role, setting, process in self.watched]

    def note_code(self) -> None:
        """Records the most resident code of each process. The kernel may unmap some of it after the peak."""
        for role, _, process in self.watched:
            self.most_code[role] = max(self.most_code.get(role, 0), status_of(process)["RssFile"])

    def start_door(self) -> Callable[[], Files]:
        """Starts all processes. Returns the function that connects a thread to the mount or gateway."""
        scenario, node = self.scenario, self.scenario.node
        uri, options = self.start_store()
        flags = [f"--memory-limit={scenario.limit}", "--state-dir=state"]
        if scenario.has_cache_dir:
            flags += ["--cache-dir=cache", "--cache-size=256MiB"]
        if node:
            self.start_cluster(node, uri, options)
            flags += [f"--transport={node.transport}"] if scenario.door == "mount" else []
        else:
            flags += [f"--option={key}={value}" for key, value in options.items()]
        if scenario.door == "gateway":
            flags += [f"--coordinator={self.cluster.address}"] if node else [uri, "--bucket=data=/"]
            gateway = self.start("gateway", scenario.limit, program("millpond"), "gateway", *FREE_PORT, *flags)
            return partial(BucketFiles, gateway["listen"])
        point = self.dir / "mnt"
        point.mkdir()
        source = f"{self.cluster.address}/data" if node else uri
        self.cleanup.callback(unmount, point)
        self.start("mount", scenario.limit, program("millpond"), "mount", source, point, *flags)
        return partial(MountedFiles, point)

    def start_store(self) -> tuple[str, dict[str, str]]:
        """Returns the URI and options of the store. A gateway serves as S3, because it takes sparse files."""
        if not self.scenario.is_s3:
            return f"file://{self.store}", {}
        flags = (*FREE_PORT, "--state-dir=state", "--memory-limit=1GiB")
        server = self.cluster.start("s3", program("millpond"), "gateway", f"file://{self.store.parent}", *flags)
        keys = {"access_key_id": "any", "secret_access_key": "any", "region": "us-east-1"}
        return "s3://data", {"endpoint": f"http://{server.ready()['listen']}", "allow_http": "true", **keys}

    def start_cluster(self, node: Node, uri: str, options: dict[str, str]) -> None:
        self.cluster.start_coordinators()
        flags = [f"--join={self.cluster.address}", *FREE_PORT, "--data-dir=data", f"--memory={node.memory}"]
        flags += [f"--disk-capacity={2 * node.memory * node.has_disk}"]
        flags += [] if node.is_local else ["--local-socket=off"]
        self.start("node", node.memory, program("cache-node"), *flags)
        self.cluster.add_mount("/data", uri, **options, **({"cache_quota": "10GiB"} if node.has_quota else {}))

    def start(self, role: str, setting: int, *command: object) -> dict[str, str]:
        """Starts a process whose peak counts, and returns the fields of its ready line."""
        enter: tuple[object, ...] = ()
        if self.is_contained:
            enter = ("sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', self.new_group(role))
        cpus = ("env", f"LD_PRELOAD={self.dir}/cpus.so", f"VISIBLE_CPUS={self.scenario.cpus}")
        process = self.cluster.start(role, *enter, *cpus, *command)
        self.watched.append((role, setting, process))
        return process.ready()

    def new_group(self, role: str) -> Path:
        """Makes a control group of version 1 or 2 with the chart's limit."""
        first = Path("/sys/fs/cgroup/memory")
        root, limit = (first, "memory.limit_in_bytes") if first.is_dir() else (first.parent, "memory.max")
        group = root / f"millpond-{role}-{os.getpid()}"
        group.mkdir()
        self.cleanup.callback(wait_until, partial(is_removed, group), f"{group} is empty")
        (group / limit).write_text(str(CONTAINERS[role]))
        return group


def status_of(process: Process) -> dict[str, int]:
    """Returns the sizes that the kernel reports for `process`, in bytes."""
    assert process.child.poll() is None, f"ended with {process.child.returncode}: {process.log.read_text()}"
    status = Path(f"/proc/{process.child.pid}/status").read_text()
    return {name: int(kib) << 10 for name, kib in re.findall(r"(\w+):\s+(\d+) kB", status)}


def peak_of(process: Process, code: int) -> int:
    """Returns the most bytes that `process` has had resident. Its `code` had at most so many."""
    is_debug = program("millpond").parent.name == "debug"
    return status_of(process)["VmHWM"] - is_debug * max(code - OPTIMISED_CODE, 0)


def unmount(point: Path) -> None:
    if f" {point} " in Path("/proc/self/mounts").read_text():
        run("umount", "--lazy", point)


def is_removed(group: Path) -> bool:
    with suppress(OSError):
        group.rmdir()
    return not group.exists()
