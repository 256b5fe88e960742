"""A process that makes one call for each line of its input, and prints the answer.

It makes no call beside those that a step names, because even an `fstat` can refresh a cache.
"""

import ctypes
import errno
import fcntl
import json
import mmap
import os
import signal
import stat
import struct
import sys
from collections.abc import Iterator
from pathlib import Path

from rig.mapping import Mapping
from steps import ALL, Answer, Step, describe_entry, to_bytes, to_letters

# `struct flock`: type, whence, start, length and process.
FLOCK = struct.Struct("hhqqi4x")
# `utime` sets only times below this one.
SET_TIMES_END = 1_000_000

# Python would repeat a call that a signal has interrupted.
libc = ctypes.CDLL(None, use_errno=True)


def check(result: int) -> None:
    if result < 0:
        raise OSError(ctypes.get_errno(), "")


def kind_of(status: os.stat_result) -> str:
    return {stat.S_IFREG: "file", stat.S_IFDIR: "dir", stat.S_IFLNK: "link"}[stat.S_IFMT(status.st_mode)]


def mode_of(status: os.stat_result) -> str:
    return f"{stat.S_IMODE(status.st_mode):o}"


def inode_of(fd: int) -> int:
    """Returns the inode number without asking the mount."""
    lines = Path(f"/proc/self/fdinfo/{fd}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("ino:"))


class Worker:
    def __init__(self) -> None:
        self.root = Path()
        self.unit = 1
        self.fds: dict[str, int] = {}
        self.mappings: dict[int, Mapping] = {}

    def answer(self, step: Step) -> Answer:
        try:
            if step.verb == "open":
                return self.open(step)
            answer = self.call_descriptor(step, self.fds[step.fd]) if step.fd else self.call_path(step)
            return answer or Answer()
        except OSError as error:
            return Answer(errno.errorcode[error.errno or 0])

    def open(self, step: Step) -> Answer:
        flags = os.O_NOFOLLOW
        for name in step.flags.split(","):
            flags |= getattr(os, f"O_{name.upper()}")
        self.fds[step.fd] = os.open(self.root / step.path, flags, 0o644)
        return Answer(inode=inode_of(self.fds[step.fd]))

    def call_path(self, step: Step) -> Answer | None:
        path = self.root / step.path
        match step.verb:
            case "stat":
                return self.describe(path.lstat())
            case "list":
                return Answer(text=" ".join(sorted(os.listdir(path))))
            case "readlink":
                return Answer(text=os.readlink(path))
            case "survey":
                return Answer(text=" ".join(sorted(self.survey(self.root))))
            case "truncate":
                os.truncate(path, step.length * self.unit)
            case "chmod":
                path.chmod(int(step.mode, 8))
            case "utime":
                os.utime(path, (step.time, step.time))
            case "mkdir":
                path.mkdir(0o755)
            case "rmdir":
                path.rmdir()
            case "unlink":
                path.unlink()
            case "rename":
                path.rename(self.root / step.target)
            case "link":
                os.link(path, self.root / step.target, follow_symlinks=False)
            case "symlink":
                path.symlink_to(step.target)
            case _:
                raise ValueError(step)
        return None

    def call_descriptor(self, step: Step, fd: int) -> Answer | None:
        offset = step.offset * self.unit
        data = to_bytes(step.text, self.unit)
        match step.verb:
            case "read":
                return Answer(text=self.read(fd, offset, step.length * self.unit))
            case "write":
                return Answer(size=os.pwrite(fd, data, offset) // self.unit)
            case "append":
                return Answer(size=os.write(fd, data) // self.unit)
            case "map-read":
                return Answer(text=to_letters(self.mapping(fd).read(offset, self.unit), self.unit))
            case "map-write":
                # What is written beyond the end of a file is undefined.
                if offset + len(data) > os.fstat(fd).st_size:
                    return Answer(size=0)
                self.mapping(fd).write(offset, data)
                return Answer(size=len(step.text))
            case "fstat":
                return self.describe(os.fstat(fd))
            case "getlk":
                found = fcntl.fcntl(fd, fcntl.F_GETLK, self.lock_request(step))
                return Answer(text="free" if FLOCK.unpack(found)[0] == fcntl.F_UNLCK else "held")
            case "ftruncate":
                os.ftruncate(fd, step.length * self.unit)
            case "fsync":
                os.fsync(fd)
            case "close":
                if fd in self.mappings:
                    self.mappings.pop(fd).close()
                os.close(self.fds.pop(step.fd))
            case "close-in-child":
                if (child := os.fork()) == 0:
                    os._exit(libc.close(fd))
                os.waitpid(child, 0)
            case "flock":
                kind = fcntl.LOCK_EX if step.has("ex") else fcntl.LOCK_SH if step.has("sh") else fcntl.LOCK_UN
                check(libc.flock(fd, kind if step.has("wait") else kind | fcntl.LOCK_NB))
            case "fcntl":
                check(libc.fcntl(fd, fcntl.F_SETLKW if step.has("wait") else fcntl.F_SETLK, self.lock_request(step)))
            case _:
                raise ValueError(step)
        return None

    def lock_request(self, step: Step) -> bytes:
        kind = fcntl.F_WRLCK if step.has("ex") else fcntl.F_RDLCK if step.has("sh") else fcntl.F_UNLCK
        length = 0 if step.length == ALL else step.length
        return FLOCK.pack(kind, os.SEEK_SET, step.offset * self.unit, length * self.unit, 0)

    def read(self, fd: int, offset: int, length: int) -> str:
        data = b""
        while len(data) < length and (piece := os.pread(fd, length - len(data), offset + len(data))):
            data += piece
        return to_letters(data, self.unit)

    def mapping(self, fd: int) -> Mapping:
        """Returns the descriptor's mapping, which lasts from its first use until `close`."""
        if fd not in self.mappings:
            is_writable = fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR
            protection = mmap.PROT_READ | (mmap.PROT_WRITE if is_writable else 0)
            self.mappings[fd] = Mapping(fd, ALL * self.unit, protection)
        return self.mappings[fd]

    def describe(self, status: os.stat_result) -> Answer:
        if kind_of(status) != "file":
            return Answer(kind=kind_of(status), mode=mode_of(status))
        size, rest = divmod(status.st_size, self.unit)
        return Answer(
            kind="file",
            size=-status.st_size if rest else size,
            mode=mode_of(status),
            time=int(status.st_mtime) if status.st_mtime < SET_TIMES_END else 0,
            links=status.st_nlink,
            inode=status.st_ino,
        )

    def survey(self, directory: Path) -> Iterator[str]:
        for path in directory.iterdir():
            status = path.lstat()
            text = ""
            match kind_of(status):
                case "dir":
                    yield from self.survey(path)
                case "link":
                    text = os.readlink(path)
                case "file":
                    data = path.read_bytes()
                    text = to_letters(data, self.unit) + ("" if len(data) == status.st_size else "(wrong-size)")
            yield describe_entry(str(path.relative_to(self.root)), kind_of(status), text, mode_of(status))


def main() -> None:
    os.umask(0)
    # This signal ends the wait for a lock.
    signal.signal(signal.SIGUSR1, lambda *_: None)
    worker = Worker()
    for line in sys.stdin:
        root, worker.unit, text = json.loads(line)
        worker.root = Path(root)
        print(json.dumps(vars(worker.answer(Step.parse(text)))), flush=True)


if __name__ == "__main__":
    main()
