"""Reads and writes files and ranges with one call each."""

from __future__ import annotations

import dataclasses
import errno
import mmap
import os
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, TypeVar

from millpond import _native
from millpond._buffers import as_buffer, as_content
from millpond._file_lists import read_local, select_files
from millpond._options import Options, client_for
from millpond._progress import progress_bar
from millpond._raw_files import TO_THE_END
from millpond._urls import AnyPath, as_url, local_path

if TYPE_CHECKING:
    from millpond._buffers import AnyBuffer

T = TypeVar("T")

# Files that `read_many` reads between two steps of its progress bar.
_BATCH = 256


def read(path: AnyPath, offset: int = 0, length: int | None = None, *, options: Options | None = None) -> bytes:
    """Returns a whole file, or `length` bytes from `offset` on. The result is short only at the end of the file.

    >>> millpond.write(f"{url}/digits", b"0123456789")
    >>> millpond.read(f"{url}/digits", offset=7, length=100)
    b'789'
    >>> millpond.read(f"{url}/letters")
    Traceback (most recent call last):
    FileNotFoundError: [Errno 2] No such file or directory: 'millpond://.../letters'
    """
    count = _checked_length(offset, length)
    url = as_url(path)
    if url is None:
        return read_local(local_path(path), offset, count)
    return read_present_version(url, options, lambda reader: reader.read_range(offset, count))


def readinto(path: AnyPath, buffer: AnyBuffer, offset: int = 0, *, options: Options | None = None) -> int:
    """Fills `buffer` with the bytes of a file from `offset` on, and returns their number.

    `buffer` is a bytearray, a contiguous numpy array or CPU tensor, pinned or not, or any other writable buffer. Blocks
    that a node on this host has cached are copied once, by the kernel.

    >>> import array
    >>> millpond.write(f"{url}/numbers", array.array("i", [1, 2, 3]))
    >>> numbers = array.array("i", [0, 0])
    >>> millpond.readinto(f"{url}/numbers", numbers, offset=4), numbers.tolist()
    (8, [2, 3])
    """
    _checked_length(offset, None)
    url, target = as_url(path), as_buffer(buffer)
    if url is None:
        with open(local_path(path), "rb") as file:
            file.seek(offset)
            return file.readinto(target)
    return read_present_version(url, options, lambda reader: reader.read_range_into(offset, [target]))


def view(path: AnyPath, offset: int = 0, length: int | None = None, *, options: Options | None = None) -> memoryview:
    """Returns a whole file, or a range of it, as a read-only memoryview.

    If nodes on this host have all its blocks on their disks, nothing is copied: the view maps their files, and all
    processes share the memory. It stays valid when the file is replaced or the nodes end. Otherwise it holds a copy.

    >>> millpond.write(f"{url}/digits", b"0123456789")
    >>> bytes(millpond.view(f"{url}/digits", 2, 3))
    b'234'
    """
    count = _checked_length(offset, length)
    url = as_url(path)
    if url is None:
        with open(local_path(path), "rb") as file:
            whole = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) if os.fstat(file.fileno()).st_size else b""
        return memoryview(whole)[offset : offset + count]
    mapped = client_for(options).open(url).wait().map(offset, count, False).wait()
    return memoryview(read(url, offset, length, options=options)) if mapped is None else mapped


def read_many(paths: Iterable[AnyPath], *, progress: bool = False, options: Options | None = None) -> list[bytes]:
    """Returns the contents of many files, in their order. Up to 64 are read at a time.

    >>> for name in "ab":
    ...     millpond.write(f"{url}/{name}", name.encode())
    >>> millpond.read_many([f"{url}/b", f"{url}/a"])
    [b'b', b'a']
    """
    if isinstance(paths, str | os.PathLike):
        raise TypeError("read_many takes a list of paths; use read for one file")
    paths = list(paths)
    contents: list[bytes] = []
    with progress_bar(progress, "Reading", len(paths), "file") as advance:
        for first in range(0, len(paths), _BATCH):
            files = select_files(paths[first : first + _BATCH], options)
            contents += files.begin_read([(index, 0, TO_THE_END) for index in range(len(files))])()
            advance(len(files))
    return contents


def write(path: AnyPath, data: AnyBuffer, *, options: Options | None = None) -> None:
    """Replaces the content of a file in one step, and creates missing directories.

    >>> millpond.write(f"{url}/runs/7/done", b"yes")
    >>> millpond.listdir(f"{url}/runs")
    ['7']
    """
    url, content = as_url(path), data if type(data) is bytes else memoryview(as_content(data)).tobytes()
    if url is None:
        os.makedirs(os.path.dirname(local_path(path)) or ".", exist_ok=True)
        with open(local_path(path), "wb") as file:
            file.write(content)
    else:
        client_for(options).write(url, content, False).wait()


@dataclasses.dataclass(frozen=True)
class ReadStats:
    """Bytes that this process has read, by their source. Each byte counts once."""

    memory: int
    """From the memory of this process."""
    nodes: int
    """From cache nodes that had them."""
    store: int
    """From a store, directly or through a node."""


def stats() -> ReadStats:
    """Returns where the bytes came from that this process has read since it connected.

    >>> millpond.write(f"{url}/digits", b"0123456789")
    >>> before = millpond.stats()
    >>> len(millpond.read(f"{url}/digits")), millpond.stats().store - before.store
    (10, 10)
    """
    return ReadStats(*_native.stats())


def read_present_version(url: str, options: Options | None, call: Callable[[_native.Reader], _native.Call[T]]) -> T:
    """Returns the result of `call` on the file. Tries once more if the file was replaced since its lookup."""
    client = client_for(options)
    try:
        return call(client.open(url).wait()).wait()
    except OSError as error:
        if error.errno != errno.ESTALE:
            raise
    return call(client.open(url).wait()).wait()


def _checked_length(offset: int, length: int | None) -> int:
    if offset < 0 or (length is not None and length < 0):
        raise ValueError(f"offset and length must not be negative, but are {offset} and {length}")
    return TO_THE_END if length is None else min(length, TO_THE_END)
