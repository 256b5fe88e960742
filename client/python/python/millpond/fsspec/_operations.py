"""The operations of fsspec, for all protocols. A subclass turns paths into URLs with `unstrip_protocol`."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import datetime
import errno
import os
import shutil
from collections.abc import AsyncIterator, Iterable, Sequence
from glob import has_magic
from typing import Any, BinaryIO

from fsspec.asyn import AsyncFileSystem, _run_coros_in_chunks, get_loop, sync
from fsspec.callbacks import DEFAULT_CALLBACK

from millpond import _native
from millpond._asyncio import finished
from millpond._file import open_binary
from millpond._options import Options, client_for, options_or_default
from millpond._urls import local_identity
from millpond._whole_files import read_present_version
from millpond.fsspec._async_file import AsyncFile
from millpond.fsspec._batch import Batch, in_batch
from millpond.fsspec._plan import Pair, Plan, above

Info = dict[str, Any]

_ABSENT = (FileNotFoundError, NotADirectoryError)
# Options that fsspec passes to every file system. The client has a cache of listings, which the cluster keeps fresh.
_IGNORED_OPTIONS = ("use_listings_cache", "listings_expiry_time", "max_paths", "auto_mkdir")
# Operations of one call such as `cat` that run at a time.
_AT_ONCE = 64
# Bytes that `get`, `put` and `copy` move at a time.
_STEP = 8 << 20


class Operations(AsyncFileSystem):
    """fsspec runs the coroutines on its own thread for synchronous callers. The most frequent calls skip that hop."""

    def __init__(
        self,
        asynchronous: bool = False,
        loop: asyncio.AbstractEventLoop | None = None,
        batch_size: int | None = None,
        **options: Any,
    ) -> None:
        super().__init__(asynchronous=asynchronous, loop=loop, batch_size=batch_size or _AT_ONCE)
        self._given = self._own_options(
            {name: value for name, value in options.items() if name not in _IGNORED_OPTIONS}
        )
        self._merge_options(options_or_default(None))

    def _own_options(self, given: dict[str, Any]) -> dict[str, Any]:
        """Returns the `storage_options` as arguments of `Options`."""
        known = [field.name for field in dataclasses.fields(Options)]
        if unknown := sorted(given.keys() - known):
            raise TypeError(f"{self.protocol}:// has no option {unknown[0]!r}; it has {', '.join(known)}")
        return given

    def _merge_options(self, defaults: Options) -> None:
        self._merged = defaults, dataclasses.replace(defaults, **self._given)

    @property
    def options(self) -> Options:
        """The options of this instance over those of `millpond.configure`, which may change: fsspec keeps instances."""
        if (defaults := options_or_default(None)) is not self._merged[0]:
            self._merge_options(defaults)
        return self._merged[1]

    def __repr__(self) -> str:
        return f"{type(self).__name__}{repr(self.options).removeprefix('Options')}"

    @property
    def loop(self) -> Any:
        # fsspec would refuse an instance in a forked worker, which lacks the thread of the parent's loop.
        return self._loop if self._loop and self._pid == os.getpid() else get_loop()

    @property
    def _client(self) -> _native.Client:
        return client_for(self.options)

    # Attributes and listings

    def info(self, path: Any, refresh: bool = False, **_: Any) -> Info:
        if refresh:
            self.invalidate_cache(path)
        return _info(self._strip_protocol(path), self._client.stat(self.unstrip_protocol(path)).wait())

    async def _info(self, path: Any, refresh: bool = False, **_: Any) -> Info:
        url = self.unstrip_protocol(path)
        if refresh:
            await finished(self._client.refresh(url))
        return _info(self._strip_protocol(path), await finished(self._client.stat(url)))

    async def _ls(self, path: Any, detail: bool = True, refresh: bool = False, **_: Any) -> list[Info] | list[str]:
        if refresh:
            await finished(self._client.refresh(self.unstrip_protocol(path)))
        infos = await self._list(path, recursive=False)
        return infos if detail else [info["name"] for info in infos]

    async def _list(self, path: Any, recursive: bool) -> list[Info]:
        directory = self._strip_protocol(path)
        entries = await finished(self._client.list(self.unstrip_protocol(path), recursive))
        return [_info(f"{directory.rstrip('/')}/{entry.name}" if entry.name else directory, entry) for entry in entries]

    async def _find(
        self, path: Any, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **_: Any
    ) -> dict[str, Info] | list[str]:
        # fsspec's own version lists one directory at a time, and takes an unreachable cluster for an empty one.
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        try:
            found = [await self._info(path)]
        except _ABSENT:
            found = []
        level = found
        for _depth in range(maxdepth or 1):
            directories = [info["name"] for info in level if info["type"] == "directory"]
            if not directories:
                break
            listings = await self._gather(self._list(name, recursive=maxdepth is None) for name in directories)
            level = [info for listing in listings for info in listing]
            found = found + level
        infos = {info["name"]: info for info in found if withdirs or info["type"] != "directory"}
        return dict(sorted(infos.items())) if detail else sorted(infos)

    async def _kind(self, path: Any) -> str | None:
        try:
            return str((await self._info(path))["type"])
        except _ABSENT:
            return None

    async def _exists(self, path: Any, **_: Any) -> bool:
        return await self._kind(path) is not None

    async def _isfile(self, path: Any) -> bool:
        return await self._kind(path) == "file"

    async def _isdir(self, path: Any) -> bool:
        return await self._kind(path) == "directory"

    def modified(self, path: Any) -> datetime.datetime:
        return datetime.datetime.fromtimestamp(self.info(path)["mtime"] or 0, datetime.timezone.utc)

    def invalidate_cache(self, path: Any = None) -> None:
        """Makes the whole cluster forget what it knows of `path` and below. Own changes need no such call."""
        if path:
            self._client.refresh(self.unstrip_protocol(path)).wait()

    # Reading

    def _open(self, path: str, mode: str = "rb", autocommit: bool = True, **_: Any) -> BinaryIO:
        # The client reads ahead by itself, so `block_size` and `cache_type` have no meaning.
        if len(set(mode) & set("rwxa")) != 1:
            raise ValueError(f"invalid mode: {mode!r}")
        is_deferred = not autocommit and "r" not in mode
        file: Any = open_binary(self.unstrip_protocol(path), mode, self.options, is_deferred=is_deferred)
        file.fs, file.path = self, path
        return file  # type: ignore[no-any-return]

    async def open_async(self, path: Any, mode: str = "rb", **_: Any) -> AsyncFile:
        return await AsyncFile.open(self._client, self.unstrip_protocol(path), mode)

    def cat_file(self, path: Any, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        url = self.unstrip_protocol(path)
        return read_present_version(url, self.options, lambda reader: _read_slice(reader, start, end))

    async def _cat_file(self, path: Any, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        url = self.unstrip_protocol(path)
        try:
            return await finished(_read_slice(await finished(self._client.open(url)), start, end))
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
        # The file was replaced since it was last looked up.
        return await finished(_read_slice(await finished(self._client.open(url)), start, end))

    async def _get(self, *arguments: Any, **named: Any) -> Any:
        with Batch() as batch:
            return await super()._get(*arguments, batch=batch, **named)

    @in_batch
    async def _get_file(self, rpath: Any, lpath: Any, callback: Any = DEFAULT_CALLBACK, **_: Any) -> None:
        if await self._isdir(rpath):
            os.makedirs(lpath, exist_ok=True)
            return
        if await self._identify(rpath) == local_identity(lpath):
            raise shutil.SameFileError(f"{rpath} and {lpath} are the same file")
        async with await self.open_async(rpath) as source:
            callback.set_size(source.size)
            buffer = memoryview(bytearray(min(source.size, _STEP)))
            with open(lpath, "wb") as target:
                while count := await source.readinto(buffer):
                    await asyncio.to_thread(target.write, buffer[:count])
                    callback.relative_update(count)

    # Changing

    async def _pipe(self, path: Any, value: Any = None, batch_size: int | None = None, **named: Any) -> Any:
        values = {path: value} if isinstance(path, str) else path
        return await self._gather((self._pipe_file(*item, **named) for item in values.items()), batch_size)

    async def _pipe_file(self, path: Any, value: Any, mode: str = "overwrite", **_: Any) -> None:
        data = value if type(value) is bytes else memoryview(value).tobytes()
        await finished(self._client.write(self.unstrip_protocol(path), data, mode == "create"))

    @contextlib.asynccontextmanager
    async def _all_or_nothing(self, path: Any, mode: str) -> AsyncIterator[AsyncFile]:
        """Yields the file for one copy. Any exception discards it, also a cancelled task."""
        async with await self.open_async(path, mode) as file:
            try:
                yield file
            except BaseException as error:
                file.give_up(error)
                raise

    async def _put(self, *arguments: Any, **named: Any) -> Any:
        with Batch() as batch:
            return await super()._put(*arguments, batch=batch, **named)

    @in_batch
    async def _put_file(
        self, lpath: Any, rpath: Any, callback: Any = DEFAULT_CALLBACK, mode: str = "overwrite", **_: Any
    ) -> None:
        if os.path.isdir(lpath):
            return await self._makedirs(rpath, exist_ok=True)
        with open(lpath, "rb") as source:
            callback.set_size(os.fstat(source.fileno()).st_size)
            data = await asyncio.to_thread(source.read, _STEP)
            if len(data) < _STEP:
                await self._pipe_file(rpath, data, mode)
                callback.relative_update(len(data))
                return
            async with self._all_or_nothing(rpath, "xb" if mode == "create" else "wb") as target:
                while data:
                    callback.relative_update(await target.write(data))
                    data = await asyncio.to_thread(source.read, _STEP)

    async def _cp_file(self, path1: Any, path2: Any, plan: list[Pair] | None = None, **_: Any) -> None:
        if plan is not None:
            plan.append((self._strip_protocol(path1), self._strip_protocol(path2)))
            return
        try:
            await finished(self._client.copy(self.unstrip_protocol(path1), self.unstrip_protocol(path2)))
        except IsADirectoryError:
            if not await self._isdir(path1):
                raise
            await self._makedirs(path2, exist_ok=True)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
            async with await self.open_async(path1) as source, self._all_or_nothing(path2, "wb") as target:
                while data := await source.read(_STEP):
                    await target.write(data)

    async def _plan(self, path1: Any, path2: Any, recursive: bool, maxdepth: int | None) -> Plan:
        """Returns the pairs that fsspec would copy. Raises an error if their order would matter."""
        pairs: list[Pair] = []
        await super()._copy(path1, path2, recursive=recursive, maxdepth=maxdepth, plan=pairs)
        kinds = await self._gather(self._kind(source) for source, _ in pairs)
        paths = list({path for pair in pairs for path in pair})
        plan = Plan(
            files=[pair for pair, kind in zip(pairs, kinds, strict=True) if kind != "directory"],
            directories=[pair for pair, kind in zip(pairs, kinds, strict=True) if kind == "directory"],
            identities=dict(zip(paths, await self._gather(map(self._identify, paths)), strict=True)),
        )
        plan.check()
        return plan

    async def _identify(self, path: str) -> str:
        return await finished(self._client.identify(self.unstrip_protocol(path)))

    async def _copy(
        self,
        path1: Any,
        path2: Any,
        recursive: bool = False,
        on_error: str | None = None,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        plan = await self._plan(path1, path2, recursive, maxdepth)
        for pairs in (plan.directories, plan.files):
            sources, targets = [source for source, _ in pairs], [target for _, target in pairs]
            await super()._copy(sources, targets, recursive=recursive, on_error=on_error, **kwargs)

    async def _renames(self, path1: Any, path2: Any) -> bool:
        """Renames a file or directory. Returns false if it has to be copied."""
        try:
            await finished(self._client.rename(self.unstrip_protocol(path1), self.unstrip_protocol(path2)))
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
            return False
        return True

    async def _mv_file(self, path1: Any, path2: Any) -> None:
        if not await self._renames(path1, path2):
            await self._cp_file(path1, path2)
            await self._rm_file(path1)

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **_: Any) -> None:
        sync(self.loop, self._move, path1, path2, recursive, maxdepth)

    async def _move(self, path1: Any, path2: Any, recursive: bool, maxdepth: int | None) -> None:
        # fsspec's own version expands `path1` anew to remove it, and so also removes files that it has not copied.
        if not (isinstance(path1, list) or isinstance(path2, list) or has_magic(str(path1))):
            if await self._identify(path1) == await self._identify(path2):
                return
            is_into = str(path2).endswith("/") or await self._isdir(path2)
            if not is_into and maxdepth is None and await self._renames(path1, path2):
                return
            if not recursive and await self._isdir(path1):
                raise IsADirectoryError(errno.EISDIR, "moving this directory needs recursive=True", str(path1))
        plan = await self._plan(path1, path2, recursive, maxdepth)
        emptied = plan.emptied_directories()
        await self._gather(self._makedirs(target, exist_ok=True) for _, target in plan.directories)
        await self._gather(self._mv_file(*pair) for pair in plan.files)
        await self._remove_directories(emptied, keeps_full_ones=maxdepth is not None)

    async def _mkdir(self, path: Any, create_parents: bool = True, **_: Any) -> None:
        await finished(self._client.make_directory(self.unstrip_protocol(path), create_parents, False))

    async def _makedirs(self, path: Any, exist_ok: bool = False) -> None:
        await finished(self._client.make_directory(self.unstrip_protocol(path), True, exist_ok))

    def rmdir(self, path: Any) -> None:
        self._client.remove_directory(self.unstrip_protocol(path)).wait()

    async def _rm_file(self, path: Any, **_: Any) -> None:
        await finished(self._client.remove(self.unstrip_protocol(path)))

    async def _rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None, **_: Any) -> None:
        # fsspec's own version removes directories at the same time as their files.
        whole_trees = recursive and maxdepth is None
        paths = await self._expand_path(path, recursive=recursive and not whole_trees, maxdepth=maxdepth)
        if whole_trees:
            await self._gather(finished(self._client.remove_tree(self.unstrip_protocol(top))) for top in _tops(paths))
            return
        kinds = dict(zip(paths, await self._gather(map(self._kind, paths)), strict=True))
        await self._gather(self._rm_file(each) for each in paths if kinds[each] != "directory")
        directories = [each for each in paths if kinds[each] == "directory"]
        await self._remove_directories(directories, keeps_full_ones=recursive)

    async def _remove_directories(self, paths: list[str], keeps_full_ones: bool) -> None:
        """With `maxdepth`, directories that have deeper files stay."""
        for directory in sorted(paths, reverse=True):
            if not keeps_full_ones or not await self._ls(directory):
                await finished(self._client.remove_directory(self.unstrip_protocol(directory)))

    async def _gather(self, coroutines: Iterable[Any], at_once: int | None = None) -> list[Any]:
        """Returns the results of `coroutines`, of which a limited number run at a time."""
        with Batch() as batch:
            return list(await _run_coros_in_chunks(list(map(batch.run, coroutines)), at_once or self.batch_size))


def _info(name: str, entry: _native.Entry) -> Info:
    kind = "directory" if entry.is_dir else "file" if entry.is_file else "other"
    mtime = None if entry.mtime_ns is None else entry.mtime_ns / 1e9
    return {"name": name, "size": entry.size, "type": kind, "mtime": mtime, "version": entry.version}


def _read_slice(reader: _native.Reader, start: int | None, end: int | None) -> _native.Call[bytes]:
    first, stop, _ = slice(start, end).indices(reader.size)
    return reader.read_range(first, max(0, stop - first))


def _tops(paths: Sequence[str]) -> list[str]:
    """Returns those of `paths` that do not lie below another one."""
    known = set(paths)
    return [path for path in paths if known.isdisjoint(above(path))]
