"""A Slurm cluster of two hosts, with an ordinary user and a store. It changes the namespaces of this process."""

import os
import secrets
import socket
import stat
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from testkit.processes import Process, program, run, wait_until
from testkit.stores import S3Store

ROOT = Path(__file__).parents[3]
USER = 4242
ADDRESSES = {"login": "10.9.0.100", "host1": "10.9.0.1", "host2": "10.9.0.2"}
HOSTS = ("host1", "host2")

# The user may have no way to the checkout or to pytest's directories, so all that she needs is here.
SITE = Path("/mnt")
HOME = SITE / "home"

# With proctrack/linuxproc, Slurm needs no control groups, and signals every process of a job.
SLURM_CONF = f"""
ClusterName=test
SlurmctldHost=login
SlurmUser=root
AuthInfo=socket={SITE}/slurm/munge.socket
StateSaveLocation={SITE}/slurm/state
SlurmctldPidFile={SITE}/slurm/controller.pid
SlurmdPidFile={SITE}/slurm/%n.pid
SlurmdSpoolDir={SITE}/slurm/%n
MailProg=/bin/true
MpiDefault=none
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0
NodeName=host[1-2] CPUs=8 RealMemory=8000
PartitionName=all Nodes=ALL Default=YES
"""


class Site:
    """All hosts share the user's home. Each has its own network, name and `local` disk."""

    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        assert os.getppid() == 1, "run this suite through .ci/slurm"
        self.cleanup, self.dir = cleanup, directory
        self.make_files()
        run("hostname", "login")
        run("sh", "-ec", "ip link set lo up; ip link add site up type bridge")
        run("ip", "address", "add", f"{ADDRESSES['login']}/24", "dev", "site")
        self.store = S3Store(cleanup, directory / "store")
        self.environment = {
            "HOME": HOME,
            "TMPDIR": SITE / "local",
            "PATH": f"{SITE}/programs:{SITE}/pytorch/bin:/usr/bin:{os.environ['APPTAINER_PREFIX']}/bin",
            "SLURM_CONF": SITE / "slurm/slurm.conf",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL": relay(self.store.options["endpoint"]),
            "AWS_ACCESS_KEY_ID": self.store.options["access_key_id"],
            "AWS_SECRET_ACCESS_KEY": self.store.options["secret_access_key"],
        }
        self.start_slurm()

    def make_files(self) -> None:
        run("mount", "-t", "tmpfs", "-o", "mode=755", "site", SITE)
        for name in ("home", "local", "slurm"):
            (SITE / name).mkdir()
        os.chown(HOME, USER, USER)
        for source, target in (
            (program("millpond").parent, SITE / "programs"),
            (Path(os.environ["PYTORCH_PREFIX"]), SITE / "pytorch"),
            (ROOT / "examples", HOME / "examples"),
        ):
            target.mkdir()
            run("mount", "--bind", source, target)
        names = "".join(f"{address} {name}\n" for name, address in ADDRESSES.items())
        for name, added in {"passwd": f"ann:x:{USER}:{USER}::{HOME}:/bin/bash\n", "group": f"ann:x:{USER}:\n"}.items():
            self.replace(Path("/etc", name), Path("/etc", name).read_text() + added)
        self.replace(Path("/etc/hosts"), "127.0.0.1 localhost\n" + names)
        os.mknod(SITE / "fuse", stat.S_IFCHR, os.stat("/dev/fuse").st_rdev)
        (SITE / "fuse").chmod(0o666)
        run("mount", "--bind", SITE / "fuse", "/dev/fuse")

    def replace(self, path: Path, text: str) -> None:
        (SITE / path.name).write_text(text)
        run("mount", "--bind", SITE / path.name, path)

    def start_slurm(self) -> None:
        at = SITE / "slurm"
        (at / "slurm.conf").write_text(SLURM_CONF)
        (at / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")
        (at / "munge.key").touch(0o600)
        (at / "munge.key").write_bytes(secrets.token_bytes(64))
        files = (f"--{name}-file={at}/munge.{name}" for name in ("key", "pid", "seed"))
        self.start("munge", "munged", "--foreground", "--force", f"--socket={at}/munge.socket", *files)
        wait_until((at / "munge.socket").exists, "munge listens")
        self.start("controller", "slurmctld", "-D")
        for name in HOSTS:
            (self.dir / name / "local").mkdir(parents=True)
            os.chown(self.dir / name / "local", USER, USER)
            script = f"""
                ip link add eth0 type veth peer name {name} netns 1
                nsenter --net --target 1 ip link set {name} up master site
                ip address add {ADDRESSES[name]}/24 dev eth0; ip link set eth0 up; ip link set lo up
                hostname {name}; mount --bind local {SITE}/local
                exec slurmd -D"""
            self.start(name, "unshare", "--mount", "--net", "--uts", "sh", "-ec", script)
        wait_until(lambda: self.shell("sinfo --noheader --states=idle --format=%D").strip() == "2", "idle hosts")

    def start(self, name: str, *command: object) -> None:
        process = Process(self.cleanup, self.dir / name, "env", f"SLURM_CONF={SITE}/slurm/slurm.conf", *command)
        self.cleanup.callback(process.child.kill)

    def shell(self, script: str) -> str:
        """Runs `script` as the user on the login host, and returns its output."""
        user = ("setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups")
        variables = (f"{name}={value}" for name, value in self.environment.items())
        return run(*user, "env", "-i", "-C", HOME, *variables, "bash", "-ec", script)

    def left_on_hosts(self) -> list[Path]:
        """Returns the files of Millpond on the local disks."""
        return list(self.dir.glob("*/local/millpond*"))


class Job:
    """A batch script that the user has submitted with the `flags` of sbatch."""

    def __init__(self, site: Site, script: str, flags: str, arguments: str) -> None:
        self.site = site
        (HOME / "script").write_text(script)
        self.id = site.shell(f"sbatch --parsable {flags} script {arguments}").strip()

    @property
    def output(self) -> str:
        path = HOME / f"slurm-{self.id}.out"
        return path.read_text() if path.exists() else ""

    def is_over(self) -> bool:
        return not self.site.shell(f"squeue --noheader --jobs={self.id}")

    def succeed(self) -> str:
        """Waits for the job's end, and returns its output."""
        wait_until(self.is_over, "the job's end", seconds=300, pause=0.3)
        assert "JobState=COMPLETED" in self.site.shell(f"scontrol show job {self.id}"), self.output
        return self.output


def relay(url: str) -> str:
    """Returns a URL at which all hosts reach the server at `url` on loopback."""
    listener = socket.create_server((ADDRESSES["login"], 0))

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 20):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def serve() -> None:
        while True:
            client, _ = listener.accept()
            server = socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2])))
            for ends in ((client, server), (server, client)):
                ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=copy, args=ends, daemon=True).start()

    threading.Thread(target=serve, daemon=True).start()
    return f"http://{ADDRESSES['login']}:{listener.getsockname()[1]}"
