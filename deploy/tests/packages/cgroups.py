"""Control groups for a machine whose systemd manages groups of its own below them."""

import tempfile
from contextlib import ExitStack
from pathlib import Path

from testkit.processes import run, wait_until


class Cgroups:
    """One new group in each hierarchy, which is removed when `cleanup` is closed."""

    def __init__(self, cleanup: ExitStack) -> None:
        self.mounts = run("findmnt", "--list", "-n", "-t", "cgroup,cgroup2", "-o", "TARGET,FSTYPE,FS-OPTIONS").strip()
        self.groups: list[Path] = []
        for line in self.mounts.splitlines():
            mount, kind, options = line.split()
            # In version 2, a group that has processes passes no controllers on.
            parent = Path(mount + own_group(options.split(","))) if kind == "cgroup" else Path(mount)
            group = Path(tempfile.mkdtemp(prefix="millpond-", dir=parent))
            cleanup.callback(remove, group)
            group.chmod(0o755)
            if kind == "cgroup" and "cpuset" in options:
                for setting in ("cpuset.cpus", "cpuset.mems"):
                    (group / setting).write_text((parent / setting).read_text())
                (group / "cgroup.clone_children").write_text("1")
            self.groups.append(group)

    def prefix(self, below: str = ".") -> list[str]:
        """Returns the words that run a command in the groups, or in their subgroups named `below`."""
        enter = 'while [ "$1" != -- ]; do mkdir -p "$1"; echo $$ >"$1/cgroup.procs"; shift; done; shift; exec "$@"'
        groups = [str(group / below) for group in self.groups]
        return ["env", f"OWN_CGROUPS={self.mounts}", "sh", "-ec", enter, "sh", *groups, "--"]


def own_group(controllers: list[str]) -> str:
    """Returns the group of this process in the hierarchy of version 1 that has these controllers."""
    entries = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return next(path for _, names, path in entries if names.split(",")[0] in controllers)


def remove(group: Path) -> None:
    for child in group.iterdir():
        if child.is_dir():
            remove(child)
    wait_until(lambda: not (group / "cgroup.procs").read_text())
    group.rmdir()
