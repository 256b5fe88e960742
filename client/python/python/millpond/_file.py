"""`open` for URLs: Python's buffered and text files, which the store gets when they are closed."""

from __future__ import annotations

import builtins
import contextlib
import io
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, BinaryIO, Literal, TextIO, cast, overload

from millpond import _native
from millpond._buffers import as_buffer
from millpond._left_open import track
from millpond._options import Options, client_for, options_or_default
from millpond._raw_files import RawReader, RawWriter
from millpond._urls import AnyPath, as_url, local_path

if TYPE_CHECKING:
    from typing import IO

    from _typeshed import OpenBinaryMode, OpenTextMode
    from typing_extensions import Self

    from millpond._buffers import AnyBuffer

# Two pages of a block: each read verifies whole pages, so a smaller buffer would verify most bytes twice.
READ_BUFFER = 128 << 10
_WRITE_BUFFER = 1 << 20


class BinaryReader(io.BufferedReader):
    """A buffered file that also reads into tensors."""

    def readinto(self, buffer: AnyBuffer) -> int:
        return super().readinto(as_buffer(buffer))


class FileReader(BinaryReader):
    """A file that is open for reading. It keeps its version, also in a forked child."""

    raw: RawReader

    def __init__(self, url: str, reader: _native.Reader, options: Options, buffer_size: int = READ_BUFFER) -> None:
        super().__init__(RawReader(url, reader), max(1, min(buffer_size, reader.size)))
        self._options = options

    def __repr__(self) -> str:
        state = "closed" if self.closed else f"at {self.tell()} of {self.size} bytes"
        return f"<millpond file {self.name!r} mode='rb' {state}>"

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return _reopen, (self.name, self._options, self.tell())

    @property
    def size(self) -> int:
        """The length of the file in bytes."""
        return self.raw.size


class _Writing:
    """A file that is open for writing. A failure in its `with` block leaves the store as it was."""

    name: Any
    mode: Any
    closed: Any
    close: Any

    @property
    def _raw_writer(self) -> RawWriter:
        buffered: Any = getattr(self, "buffer", self)
        return cast(RawWriter, buffered.raw)

    def __repr__(self) -> str:
        return f"<millpond file {self.name!r} mode={self.mode!r}{' closed' if self.closed else ''}>"

    def __enter__(self) -> Self:
        self._raw_writer.begin_block()
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        self._raw_writer.end_block(error)
        self.close()

    def discard(self) -> None:
        """Closes the file without storing it. The store keeps the version that it has."""
        self._raw_writer.discard()

    def commit(self) -> None:
        """Stores a file that was written in a transaction of fsspec."""
        self.close()
        self._raw_writer.begin_commit().wait()


class FileWriter(_Writing, io.BufferedWriter):
    """A binary file that is open for writing."""


class FileUpdater(_Writing, io.BufferedRandom):
    """A binary file that is open for reading and writing."""


class TextWriter(_Writing, io.TextIOWrapper):
    """A text file that is open for writing."""


@overload
def open(
    path: AnyPath,
    mode: OpenTextMode = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    *,
    options: Options | None = None,
) -> TextIO: ...
@overload
def open(
    path: AnyPath, mode: Literal["rb"], buffering: int = -1, *, options: Options | None = None
) -> BinaryReader: ...
@overload
def open(path: AnyPath, mode: OpenBinaryMode, buffering: int = -1, *, options: Options | None = None) -> BinaryIO: ...
@overload
def open(
    path: AnyPath,
    mode: str,
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    *,
    options: Options | None = None,
) -> IO[Any]: ...
def open(
    path: AnyPath,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    *,
    options: Options | None = None,
) -> IO[Any]:
    """Opens a file as Python's `open` does, in any of its modes.

    A reader keeps the version that it opened. A written file reaches its store at `close`, whole, and missing
    directories are created. If its `with` block fails, the store keeps the old file. Only a file in mode
    `a` is a log, which is stored in any case, and also every 30 seconds.

    >>> with millpond.open(f"{url}/notes/a.txt", "w") as file:
    ...     file.write("first")
    5
    >>> with millpond.open(f"{url}/notes/a.txt", "w") as file:
    ...     file.write("second")
    ...     raise RuntimeError("out of memory")
    Traceback (most recent call last):
    RuntimeError: out of memory
    >>> with millpond.open(f"{url}/notes/a.txt", "rb") as file:
    ...     file.seek(1), file.read()
    (1, b'irst')
    """
    url = as_url(path)
    if url is None:
        local = builtins.open(local_path(path), mode, buffering, encoding, errors, newline)  # noqa: SIM115
        if type(local) is not io.BufferedReader:
            return local
        return BinaryReader(local.detach(), buffering if buffering > 1 else io.DEFAULT_BUFFER_SIZE)
    kinds = set(mode) & set("rwxa")
    if len(kinds) != 1 or len(set(mode)) != len(mode) or set(mode) - set("rwxabt+") or set("bt") <= set(mode):
        raise ValueError(f"invalid mode: {mode!r}")
    if "b" in mode:
        if (encoding, errors, newline) != (None, None, None):
            raise ValueError("binary mode takes no encoding, errors or newline argument")
        return open_binary(url, mode, options, buffering)
    # Wrong arguments must be found before a file exists that would be stored empty.
    io.TextIOWrapper(io.BytesIO(), encoding, errors, newline)
    binary = open_binary(url, mode.replace("t", "") + "b", options, buffering)
    text: Any = (io.TextIOWrapper if isinstance(binary, FileReader) else TextWriter)(binary, encoding, errors, newline)
    text.mode = mode
    if isinstance(text, TextWriter):
        track(text, binary)
    return cast(TextIO, text)


def open_binary(
    url: str, mode: str, options: Options | None, buffering: int = -1, is_deferred: bool = False
) -> BinaryIO:
    """Opens `url` in a valid binary mode. With `is_deferred`, a written file is stored by `commit`, not by `close`."""
    client = client_for(options)
    kind = next(letter for letter in mode if letter in "rwxa")
    if kind == "r" and "+" not in mode:
        size = buffering if buffering > 1 else READ_BUFFER
        return FileReader(url, client.open(url).wait(), options_or_default(options), size)
    writer = client.open_for_writing(url, kind, kind == "a" and not is_deferred).wait()
    raw = RawWriter(url, f"{kind}b{'+' * ('+' in mode)}", writer, is_deferred)
    file = FileUpdater(raw, READ_BUFFER) if "+" in mode else FileWriter(raw, _WRITE_BUFFER)
    track(file, raw)
    return file


@contextlib.contextmanager
def all_or_nothing(path: AnyPath, options: Options | None = None) -> Iterator[BinaryIO]:
    """Yields the file of a URL for one save. Any exception discards it, also an exit with status 0."""
    file = cast(FileWriter, open(path, "wb", options=options))
    with file:
        try:
            yield file
        except BaseException as error:
            file._raw_writer.give_up(error)
            raise


def _reopen(url: str, options: Options, position: int) -> BinaryIO:
    file = open_binary(url, "rb", options)
    file.seek(position)
    return file
