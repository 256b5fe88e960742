"""The files of `open_async`."""

from __future__ import annotations

import io
import os
from typing import TYPE_CHECKING

from millpond import _native
from millpond._asyncio import finished
from millpond._left_open import track
from millpond._raw_files import RawWriter

if TYPE_CHECKING:
    from typing_extensions import Buffer, Self


class AsyncFile:
    """A binary file for asyncio. A written one is stored at `close`, unless its `async with` block fails."""

    def __init__(self, url: str, mode: str, file: _native.Reader | _native.Writer) -> None:
        self.path = url
        self.mode = mode
        self.loc = file.size if "a" in mode else 0
        self._file: _native.Reader | _native.Writer | None = file
        # It decides whether a written file is stored.
        self._raw = RawWriter(url, mode, file) if isinstance(file, _native.Writer) else None
        if self._raw:
            track(self, self._raw)

    def __del__(self) -> None:
        if self._raw:
            self._raw.leave_open()
            self._raw.close()

    @classmethod
    async def open(cls, client: _native.Client, url: str, mode: str) -> AsyncFile:
        if mode not in ("rb", "wb", "xb", "ab"):
            raise ValueError(f"the mode of open_async must be rb, wb, xb or ab, not {mode!r}")
        if mode == "rb":
            return cls(url, mode, await finished(client.open(url)))
        return cls(url, mode, await finished(client.open_for_writing(url, mode[0], mode == "ab")))

    def __repr__(self) -> str:
        return f"<millpond async file {self.path!r} mode={self.mode!r}{' closed' if self.closed else ''}>"

    async def __aenter__(self) -> Self:
        if self._raw:
            self._raw.begin_block()
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        if self._raw:
            self._raw.end_block(error)
        await self.close()

    @property
    def closed(self) -> bool:
        return self._file is None or bool(self._raw and self._raw.closed)

    @property
    def size(self) -> int:
        return self._open_file().size

    def tell(self) -> int:
        return self.loc

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        position = offset + (0, self.loc, self.size)[whence]
        if position < 0:
            raise ValueError("cannot seek before the start of the file")
        self.loc = position
        return position

    async def read(self, length: int | None = -1) -> bytes:
        left = max(0, self.size - self.loc)
        buffer = bytearray(left if length is None or length < 0 else min(length, left))
        await self.readinto(buffer)
        return bytes(buffer)

    async def readinto(self, buffer: Buffer) -> int:
        file = self._open_file()
        if not isinstance(file, _native.Reader):
            raise io.UnsupportedOperation("the file is not open for reading")
        count = await finished(file.read_into(self.loc, buffer))
        self.loc += count
        return count

    async def write(self, data: Buffer) -> int:
        file = self._open_file()
        if not isinstance(file, _native.Writer):
            raise io.UnsupportedOperation("the file is not open for writing")
        call = file.write(self.loc, data)
        try:
            count = await finished(call)
        except BaseException as error:
            # A file with a gap must never be stored.
            self.give_up(error)
            raise
        self.loc += count
        return count

    async def flush(self) -> None:
        """Does nothing: the store gets the file at `close`."""

    async def close(self) -> None:
        self._file = None
        if self._raw and (call := self._raw.begin_close()):
            await finished(call)

    def discard(self) -> None:
        """Closes the file without storing it."""
        self._file = None
        if self._raw:
            self._raw.discard()

    def give_up(self, error: BaseException) -> None:
        """Discards a file that `error` has left unfinished, with a warning."""
        if self._raw:
            self._raw.give_up(error)

    def _open_file(self) -> _native.Reader | _native.Writer:
        if self._file is None or self.closed:
            raise ValueError(f"I/O operation on closed file {self.path!r}")
        return self._file
