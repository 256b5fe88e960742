"""What programs do with files. Each job is a few calls, between which other processes act."""

from collections.abc import Callable

from generator.programs import Program, Steps
from steps import ALL, HOSTS, LINK_TARGETS

Job = Callable[[Program], Steps[None]]

OPEN_FLAGS = (
    "rdonly",
    "rdonly",
    "rdwr",
    "rdwr",
    "rdwr,creat",
    "rdwr,creat",
    "wronly",
    "wronly,creat",
    "wronly,creat,trunc",
    "rdwr,creat,trunc",
    "rdwr,creat,excl",
    "wronly,creat,append",
    "rdwr,creat,append",
)
DOWNLOAD = "XYZX"


def save(program: Program, path: str = "") -> Steps[None]:
    if fd := (yield from program.open(path or program.file(), "wronly,creat,trunc")):
        yield from program.call("write", fd=fd, text=program.text())
        if program.chance(0.2):
            yield from program.call("fsync", fd=fd)
            yield from program.call("write", fd=fd, offset=1, text=program.letter())
        yield from program.close(fd)


def load(program: Program, path: str = "") -> Steps[None]:
    path = path or program.file()
    if program.chance(0.5) and (yield from program.call("stat", path=path)).kind != "file":
        return
    if fd := (yield from program.open(path, "rdonly")):
        yield from program.call("read", fd=fd, length=ALL)
        yield from program.close(fd)


def publish(program: Program) -> Steps[None]:
    temporary = f"t{program.actor}"
    yield from save(program, temporary)
    yield from program.call("rename", path=temporary, target=program.file())


def remake(program: Program) -> Steps[None]:
    path = program.file()
    yield from program.call("unlink", path=path)
    yield from save(program, path)


def keep_open(program: Program) -> Steps[None]:
    flags = program.random.choice(OPEN_FLAGS)
    fd = yield from program.open(program.file(), flags)
    if fd and "wronly" not in flags and program.chance(0.6):
        yield from program.call("read", fd=fd, length=ALL)


def change_while_open(program: Program) -> Steps[None]:
    """Renames a file or sets its attributes while it is open, and looks at the result."""
    path = program.file()
    fd = yield from program.open(path, program.random.choice(("rdwr", "rdwr", "rdonly")))
    if not fd:
        return
    yield from program.call("read", fd=fd, length=ALL)
    if program.chance(0.3):
        yield from change_attribute(program)
    elif not (yield from program.call("rename", path=path, target="old")).error:
        path = "old"
    yield from load(program, path)
    if fd in program.open_files:
        yield from program.close(fd)


def use_descriptor(program: Program) -> Steps[None]:
    if not program.open_files:
        yield from keep_open(program)
        return
    fd, opening = program.random.choice(list(program.open_files.items()))
    verbs = ["fstat", "fsync", "close", "close", "close-in-child"]
    if not opening.has("wronly"):
        verbs += ["read", "read", "read", "map-read"]
    if not opening.has("rdonly"):
        verbs += ["append" if opening.has("append") else "write"] * 4 + ["ftruncate"]
    if opening.has("rdwr") and not opening.has("append"):
        verbs.append("map-write")
    offset = program.random.randrange(3)
    match verb := program.random.choice(verbs):
        case "close":
            yield from program.close(fd)
        case "read" | "ftruncate":
            yield from program.call(verb, fd=fd, length=ALL if verb == "read" else offset)
        case "write" | "map-write":
            yield from program.call(verb, fd=fd, offset=offset, text=program.letter())
        case "map-read":
            yield from program.call(verb, fd=fd, offset=offset)
        case "append":
            yield from program.call(verb, fd=fd, text=program.letter())
        case _:
            yield from program.call(verb, fd=fd)


def look(program: Program) -> Steps[None]:
    if program.chance(0.7):
        yield from program.call("stat", path=program.file())
    else:
        yield from program.call("list", path=program.random.choice(["", *program.words.directories]))


def change_attribute(program: Program) -> Steps[None]:
    if program.chance(0.5):
        yield from program.call("utime", path=program.file(), time=program.random.choice((1000, 2000)))
    else:
        yield from program.call("chmod", path=program.file(), mode=program.random.choice(("600", "644", "755")))


def truncate(program: Program) -> Steps[None]:
    yield from program.call("truncate", path=program.file(), length=program.random.choice((0, 0, 1, 3)))


def unlink(program: Program) -> Steps[None]:
    yield from program.call("unlink", path=program.file())


def rename(program: Program) -> Steps[None]:
    target = program.random.choice([*program.words.files, "old"])
    yield from program.call("rename", path=program.file(), target=target)


def link(program: Program) -> Steps[None]:
    match program.random.choice(("link", "symlink", "readlink")):
        case "link":
            yield from program.call("link", path=program.file(), target=program.file())
        case "symlink":
            yield from program.call("symlink", path=program.file(), target=program.random.choice(LINK_TARGETS))
        case "readlink":
            yield from program.call("readlink", path=program.file())


def change_directory(program: Program) -> Steps[None]:
    path = program.directory()
    match program.random.choice(("mkdir", "mkdir", "rename", "rename", "rmdir", "remove-tree", "chmod")):
        case "rename":
            yield from program.call("rename", path=path, target=program.directory())
        case "chmod":
            yield from program.call("chmod", path=path, mode=program.random.choice(("700", "755")))
        case "remove-tree":
            for name in ((yield from program.call("list", path=path)).text or "").split():
                yield from program.call("unlink", path=f"{path}/{name}")
            yield from program.call("rmdir", path=path)
        case verb:
            yield from program.call(verb, path=path)


def claim(program: Program) -> Steps[None]:
    """Uses a name as a lock."""
    path = program.file()
    if program.chance(0.25):
        is_owner = not (yield from program.call("symlink", path=path, target=LINK_TARGETS[0])).error
    else:
        fd = yield from program.open(path, "wronly,creat,excl")
        if fd and program.chance(0.3):
            yield from program.call("write", fd=fd, text=program.text())
        is_owner = bool(fd) and not (yield from program.close(fd)).error
    if is_owner or program.chance(0.1):
        yield from program.call("unlink", path=path)


def use_under_lock(program: Program) -> Steps[None]:
    """Reads a record or the whole file under a lock, and most often updates it."""
    fd = yield from program.reuse_or_open(program.file(), "rdwr,creat")
    family = program.random.choice(program.words.families)
    kind = "ex" if program.chance(0.85) else "sh"
    record = program.random.randrange(2)
    offset, length = (record, 1) if family == "fcntl" and program.chance(0.8) else (0, ALL)
    was_locked = fd in program.locked
    if not fd or not (yield from program.lock(family, fd, kind, offset, length)):
        return
    if program.chance(0.2):
        yield from program.call("map-read", fd=fd, offset=record)
    else:
        yield from program.call("read", fd=fd, offset=offset, length=length)
    if kind == "ex":
        verb = "map-write" if length == ALL and program.chance(0.1) else "write"
        yield from program.call(verb, fd=fd, offset=record, text=program.letter())
    if program.chance(0.15):
        yield from program.close(fd)
        return
    yield from program.lock(family, fd, "un", offset, length)
    if not was_locked:
        program.locked.discard(fd)


def write_range(program: Program, offset: int) -> Steps[None]:
    """Writes a letter of a common file, without a lock."""
    flags = program.random.choice(("rdwr,creat", "rdwr,creat", "wronly,creat"))
    fd = yield from program.reuse_or_open(program.file(), flags)
    if not fd:
        return
    answer = yield from program.call("write", fd=fd, offset=offset, text=program.letter())
    if not answer.error and program.chance(0.5):
        answer = yield from program.call("fsync", fd=fd)
    if "rdwr" in flags and program.chance(0.4):
        yield from program.call("read", fd=fd, length=ALL)
    if answer.error or program.chance(0.4):
        yield from program.close(fd)


def write_own_range(program: Program) -> Steps[None]:
    """Writes where no other host does, as the ranks of a job do."""
    yield from write_range(program, HOSTS.index(program.actor[0]))


def write_any_range(program: Program) -> Steps[None]:
    yield from write_range(program, program.random.randrange(len(HOSTS)))


def try_lock(program: Program) -> Steps[None]:
    """Takes, converts, tests or ends a lock, and leaves it at that."""
    if fd := (yield from program.reuse_or_open(program.file(), "rdwr,creat")):
        offset, length = program.random.choice(((0, 1), (1, 1), (0, 2), (1, ALL), (0, ALL)))
        kind = program.random.choice(("ex", "sh", "un", "un"))
        if kind != "un" and program.chance(0.3):
            yield from program.call("getlk", fd=fd, offset=offset, length=length, flags=kind)
        else:
            yield from program.lock(program.random.choice(program.words.families), fd, kind, offset, length)


def log(program: Program) -> Steps[None]:
    if fd := (yield from program.reuse_or_open(program.file(), "wronly,creat,append")):
        yield from program.call("append", fd=fd, text=program.letter())
        if program.chance(0.5):
            yield from program.call("fsync", fd=fd)
        elif program.chance(0.4):
            yield from program.close(fd)


def log_under_lock(program: Program) -> Steps[None]:
    """Runs as `flock` does, with a lock file of its own."""
    lock = yield from program.open(f"lock{program.actor}", "rdwr,creat")
    if lock and (yield from program.lock("flock", lock, "ex", 0, ALL)):
        for _ in range(program.random.randint(1, 3)):
            yield from log(program)
    if lock in program.open_files:
        yield from program.close(lock)


def download(program: Program) -> Steps[None]:
    """Resumes a download under a lock file, and gives the complete file its name."""
    lock = yield from program.open("lock", "rdwr,creat")
    if lock and (yield from program.lock("flock", lock, "ex", 0, ALL)):
        path = program.file()
        if fd := (yield from program.open(path, "wronly,creat,append")):
            rest = DOWNLOAD[(yield from program.call("fstat", fd=fd)).size or 0 :]
            piece = rest if program.chance(0.7) else rest[:2]
            if piece:
                yield from program.call("append", fd=fd, text=piece)
            if not (yield from program.close(fd)).error and piece == rest:
                yield from program.call("rename", path=path, target="done")
    if lock in program.open_files:
        yield from program.close(lock)
