"""Directories and attributes, as the module `os` has them."""

import errno
import hashlib
import os
import shutil
from stat import S_IFDIR, S_IFIFO, S_IFREG

from millpond import _native
from millpond._options import Options, client_for
from millpond._urls import AnyPath, as_url, local_path


def stat(path: AnyPath, *, options: Options | None = None) -> os.stat_result:
    """Returns the kind, size and time of change of a file or directory.

    >>> millpond.write(f"{url}/digits", b"0123456789")
    >>> millpond.stat(f"{url}/digits").st_size
    10
    """
    url = as_url(path)
    return os.stat(local_path(path)) if url is None else stat_result(url, client_for(options).stat(url).wait())


def exists(path: AnyPath, *, options: Options | None = None) -> bool:
    """Reports whether a file or directory exists. Unlike `os.path.exists`, it raises the error if that is unknown.

    >>> millpond.exists(url), millpond.exists(f"{url}/nothing")
    (True, False)
    """
    try:
        stat(path, options=options)
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


def listdir(path: AnyPath, *, options: Options | None = None) -> list[str]:
    """Returns the names in a directory, sorted.

    >>> millpond.write(f"{url}/b/c", b"")
    >>> millpond.write(f"{url}/a", b"")
    >>> millpond.listdir(url)
    ['a', 'b']
    """
    url = as_url(path)
    return sorted(os.listdir(local_path(path))) if url is None else [entry.name for entry in entries(url, options)]


def makedirs(path: AnyPath, *, exist_ok: bool = False, options: Options | None = None) -> None:
    """Creates a directory and those above it. In an object store, each is an empty marker object.

    >>> millpond.makedirs(f"{url}/runs/7")
    >>> millpond.listdir(f"{url}/runs/7")
    []
    """
    url = as_url(path)
    if url is None:
        os.makedirs(local_path(path), exist_ok=exist_ok)
    else:
        client_for(options).make_directory(url, True, exist_ok).wait()


def remove(path: AnyPath, *, recursive: bool = False, options: Options | None = None) -> None:
    """Removes a file; with `recursive` also a directory with everything below it.

    >>> millpond.write(f"{url}/runs/7/done", b"")
    >>> millpond.remove(f"{url}/runs", recursive=True)
    >>> millpond.listdir(url)
    []
    """
    url = as_url(path)
    if url is not None:
        client = client_for(options)
        (client.remove_tree if recursive else client.remove)(url).wait()
    elif recursive and os.path.isdir(local := local_path(path)) and not os.path.islink(local):
        shutil.rmtree(local)
    else:
        os.remove(local_path(path))


def rename(source: AnyPath, target: AnyPath, *, options: Options | None = None) -> None:
    """Renames a file or directory within its store, and replaces a file at `target`. Object stores copy each file.

    >>> millpond.write(f"{url}/step-9.tmp", b"")
    >>> millpond.rename(f"{url}/step-9.tmp", f"{url}/latest")
    >>> millpond.listdir(url)
    ['latest']
    """
    source_url, target_url = as_url(source), as_url(target)
    if source_url is not None and target_url is not None:
        client_for(options).rename(source_url, target_url).wait()
    elif source_url is None and target_url is None:
        os.replace(local_path(source), local_path(target))
    else:
        raise OSError(errno.EXDEV, os.strerror(errno.EXDEV), os.fspath(source), None, os.fspath(target))


def entries(url: str, options: Options | None) -> list[_native.Entry]:
    """Returns the entries of the directory `url`."""
    found = list(client_for(options).list(url, False).wait())
    if found and not found[0].name:
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), url)
    return found


def stat_result(url: str, entry: _native.Entry) -> os.stat_result:
    """Returns the attributes of `entry` as `os.stat` would. Files belong to the user."""
    kind = S_IFDIR if entry.is_dir else S_IFREG if entry.is_file else S_IFIFO
    default_mode = 0o755 if entry.is_dir else 0o644
    mode = kind | (default_mode if entry.mode is None else entry.mode)
    # `shutil` compares inode numbers to see whether two paths are the same file.
    inode = int.from_bytes(hashlib.blake2b(url.rstrip("/").encode(), digest_size=8).digest(), "little")
    nanoseconds = entry.mtime_ns or 0
    named = {"st_blksize": 1 << 20, "st_blocks": -(-entry.size // 512), "st_rdev": 0}
    times = {f"st_{kind}time": nanoseconds / 1e9 for kind in "amc"}
    exact_times = {f"st_{kind}time_ns": nanoseconds for kind in "amc"}
    fields = (mode, inode, 0, 1, os.getuid(), os.getgid(), entry.size, *[nanoseconds // 10**9] * 3)
    return os.stat_result(fields, named | times | exact_times)
