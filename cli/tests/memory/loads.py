"""Runs loads on a mount or a gateway. All files are zeros, and take no room until they are written."""

import mmap
import os
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from io import BufferedIOBase, RawIOBase
from pathlib import Path
from random import Random
from threading import Barrier
from typing import Protocol

from scenarios import GIB, Load

TIMEOUT = 300
TABLE_SIZE = 64 * GIB

Stream = RawIOBase | BufferedIOBase


class Files(Protocol):
    """The files of the store, as one thread reaches them."""

    def open(self, name: str, start: int, size: int, is_row: bool) -> Stream: ...

    def write(self, name: str, size: int, chunks: Iterator[memoryview]) -> None: ...

    def close(self) -> None: ...


class MountedFiles:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.table: int | None = None

    def descriptor(self, name: str) -> int:
        """Returns the file of all rows, which stays open."""
        if self.table is None:
            self.table = os.open(self.root / name, os.O_RDONLY)
            os.posix_fadvise(self.table, 0, 0, os.POSIX_FADV_RANDOM)
        return self.table

    def open(self, name: str, start: int, size: int, is_row: bool) -> Stream:
        if not is_row:
            return (self.root / name).open("rb", buffering=0)
        os.lseek(self.descriptor(name), start, os.SEEK_SET)
        return open(self.descriptor(name), "rb", buffering=0, closefd=False)

    def write(self, name: str, size: int, chunks: Iterator[memoryview]) -> None:
        with (self.root / name).open("wb") as file:
            file.writelines(chunks)

    def touch(self, name: str, start: int, size: int) -> None:
        """Reads a row through a mapping."""
        with mmap.mmap(self.descriptor(name), 0, prot=mmap.PROT_READ) as table, memoryview(table) as view:
            # Unlike a copy, this lets other threads run during its page faults.
            zlib.crc32(view[start : start + size])

    def close(self) -> None:
        if self.table is not None:
            os.close(self.table)


class BucketFiles:
    def __init__(self, address: str) -> None:
        self.connection = HTTPConnection(address, timeout=TIMEOUT)

    def open(self, name: str, start: int, size: int, is_row: bool) -> Stream:
        headers = {"Range": f"bytes={start}-{start + size - 1}"} if is_row else {}
        self.connection.request("GET", f"/data/{name}", headers=headers)
        response = self.connection.getresponse()
        assert response.status in (200, 206), response.read()
        return response

    def write(self, name: str, size: int, chunks: Iterator[memoryview]) -> None:
        self.connection.request("PUT", f"/data/{name}", chunks, {"Content-Length": str(size)})
        response = self.connection.getresponse()
        body = response.read()
        assert response.status == 200, body

    def close(self) -> None:
        self.connection.close()


class Work:
    """One load, with its files in the directory `name` of the store."""

    def __init__(self, load: Load, store: Path, name: str) -> None:
        self.load = load
        self.is_row = load.kind in ("rows", "mapped")
        self.threads = min(load.threads, load.count)
        self.stalled = Barrier(self.threads, timeout=TIMEOUT)
        random = Random(name)
        sizes = [load.size if load.is_equal else random.randint(load.size // 2, load.size) for _ in range(load.count)]
        (store / name).mkdir()
        if self.is_row:
            rows = random.sample(range(TABLE_SIZE // load.size), load.count)
            self.items = [(f"{name}/table", row * load.size, size) for row, size in zip(rows, sizes, strict=True)]
            make_file(store / name / "table", TABLE_SIZE)
            return
        self.items = [(f"{name}/{number}", 0, size) for number, size in enumerate(sizes)]
        random.shuffle(self.items)
        if load.kind != "writes":
            for path, _, size in self.items:
                make_file(store / path, size)

    def run(self, connect: Callable[[], Files]) -> None:
        with ThreadPoolExecutor(self.threads) as pool:
            list(pool.map(lambda thread: self.run_share(connect(), thread), range(self.threads)))

    def run_share(self, files: Files, thread: int) -> None:
        # It takes no memory until something is read into it.
        buffer = memoryview(mmap.mmap(-1, min(self.load.call, self.load.size), flags=mmap.MAP_PRIVATE))
        with closing(files):
            for name, start, size in self.items[thread :: self.threads]:
                if self.load.kind == "writes":
                    files.write(name, size, (buffer[: size - at] for at in range(0, size, len(buffer))))
                elif self.load.kind == "mapped":
                    assert isinstance(files, MountedFiles)
                    files.touch(name, start, size)
                else:
                    with files.open(name, start, size, self.is_row) as stream:
                        if self.load.kind == "stalled":
                            read(stream, size // 2, buffer)
                            size -= size // 2
                            self.stalled.wait()
                        read(stream, size, buffer)


def make_file(path: Path, size: int) -> None:
    with path.open("wb") as file:
        file.truncate(size)


def read(stream: Stream, size: int, buffer: memoryview) -> None:
    while size > 0:
        count = stream.readinto(buffer[:size])
        assert count, f"{size} bytes are missing"
        size -= count
