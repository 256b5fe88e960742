"""The files of a dataset, in the cache or on a local disk. Both kinds give the same names in the same order."""

from __future__ import annotations

import abc
import errno
import os
from collections.abc import Callable, Iterable, Sequence
from typing import Any, BinaryIO

from millpond import _native
from millpond._file import READ_BUFFER, FileReader
from millpond._options import Options, client_for, options_or_default
from millpond._raw_files import TO_THE_END
from millpond._urls import AnyPath, as_url, local_path

Source = AnyPath | Iterable[AnyPath]
"""A directory, a file, a pattern, or a list of files."""

Part = tuple[int, int, int]
"""The number of a file in its list, with the offset and the length of a range of it."""


class FileList(abc.ABC):
    """Files in a fixed order."""

    @abc.abstractmethod
    def __len__(self) -> int: ...

    @abc.abstractmethod
    def name(self, index: int) -> str:
        """Returns the path of a file relative to the listed directory, or as it was given in a list."""

    @abc.abstractmethod
    def path(self, index: int) -> str:
        """Returns the URL or the local path of a file."""

    @abc.abstractmethod
    def size(self, index: int) -> int: ...

    @abc.abstractmethod
    def version(self, index: int) -> str:
        """Returns a text that changes whenever the content of a file does."""

    @abc.abstractmethod
    def select(self, indexes: Sequence[int]) -> FileList: ...

    @abc.abstractmethod
    def open(self, index: int, span: int = TO_THE_END) -> BinaryIO:
        """Opens a file, of which the caller reads ranges of about `span` bytes. Its buffer is no larger."""

    @abc.abstractmethod
    def begin_read(self, parts: Sequence[Part]) -> Callable[[], list[bytes]]:
        """Begins to read `parts` in the background, and returns the function that waits for them."""

    def begin_load(self, parts: Sequence[Part]) -> _native.Call[tuple[int, int, int]] | None:
        """Makes the cache nodes fetch `parts`, for as long as the call is kept. Returns None for local files."""
        return None

    def cache_capacity(self) -> int:
        """Returns the bytes that the cache nodes can hold together; 0 if there are none."""
        return 0


class CachedFiles(FileList):
    """Files behind URLs, each in the version that was listed."""

    def __init__(self, files: _native.FileList, options: Options) -> None:
        self._files = files
        self._options = options

    def __getstate__(self) -> dict[str, Any]:
        return {"files": self._files.encode(), "options": self._options}

    def __setstate__(self, state: dict[str, Any]) -> None:
        self._options = state["options"]
        self._files = _native.FileList(client_for(self._options), state["files"])

    def __len__(self) -> int:
        return len(self._files)

    def name(self, index: int) -> str:
        return self._files.name(index) or self.path(index).rpartition("/")[2]

    def path(self, index: int) -> str:
        return self._files.url(index)

    def size(self, index: int) -> int:
        return self._files.size(index)

    def version(self, index: int) -> str:
        return self._files.version(index)

    def select(self, indexes: Sequence[int]) -> FileList:
        return CachedFiles(self._files.select(indexes), self._options)

    def open(self, index: int, span: int = TO_THE_END) -> BinaryIO:
        return FileReader(self.path(index), self._files.open(index), self._options, min(span, READ_BUFFER))

    def begin_read(self, parts: Sequence[Part]) -> Callable[[], list[bytes]]:
        call = self._files.read(parts).start()
        return lambda: [
            self._replaced(*part) if data is None else data for part, data in zip(parts, call.wait(), strict=True)
        ]

    def begin_load(self, parts: Sequence[Part]) -> _native.Call[tuple[int, int, int]]:
        return self._files.load(parts).start()

    def cache_capacity(self) -> int:
        return client_for(self._options).capacity(self.path(0)).wait() if len(self) else 0

    def _replaced(self, index: int, offset: int, length: int) -> bytes:
        """Returns a whole file that was replaced since it was listed. A range of the new one has other samples."""
        url = self.path(index)
        if (offset, length) != (0, TO_THE_END):
            raise OSError(errno.ESTALE, "the file was replaced since the dataset was made; make it again", url)
        return client_for(self._options).open(url).wait().read_range(0, TO_THE_END).wait()


class LocalFiles(FileList):
    """Files of this host."""

    def __init__(self, directory: str, names: list[str]) -> None:
        self._directory = directory
        self._names = names

    def __len__(self) -> int:
        return len(self._names)

    def name(self, index: int) -> str:
        return self._names[index]

    def path(self, index: int) -> str:
        return os.path.join(self._directory, self._names[index])

    def size(self, index: int) -> int:
        return os.path.getsize(self.path(index))

    def version(self, index: int) -> str:
        return str(os.stat(self.path(index)).st_mtime_ns)

    def select(self, indexes: Sequence[int]) -> FileList:
        return LocalFiles(self._directory, [self._names[index] for index in indexes])

    def open(self, index: int, span: int = TO_THE_END) -> BinaryIO:
        return open(self.path(index), "rb")

    def begin_read(self, parts: Sequence[Part]) -> Callable[[], list[bytes]]:
        return lambda: [read_local(self.path(index), offset, length) for index, offset, length in parts]


def read_local(path: str, offset: int, length: int) -> bytes:
    with open(path, "rb") as file:
        if offset:
            file.seek(offset)
        return file.read(-1 if length == TO_THE_END else max(0, min(length, os.fstat(file.fileno()).st_size - offset)))


def find_files(
    source: Source,
    options: Options | None,
    suffixes: tuple[str, ...] = ("",),
    ignored: str | None = None,
    choose: Callable[[FileList, list[int]], list[int]] | None = None,
) -> FileList:
    """Returns the files that `source` names; at least one.

    Of a directory, those with one of `suffixes` count, and those of the others that `choose` returns. Files and
    directories whose names begin with `ignored` are left out, unless `source` spells that out.
    """
    if not isinstance(source, str | os.PathLike):
        files = select_files(list(source), options)
        if not len(files):
            raise ValueError("the list of files is empty")
        return files
    text = as_url(source) or local_path(source)
    try:
        # A name may contain the characters of patterns.
        files = _list_tree(text, options)
        if len(files) != 1 or files.path(0) != text:
            files = _keep(files, range(len(files)), ignored)
            others = [index for index in range(len(files)) if not files.name(index).lower().endswith(suffixes)]
            if left_out := set(others).difference(choose(files, others) if choose and others else ()):
                files = files.select([index for index in range(len(files)) if index not in left_out])
    except FileNotFoundError:
        if not _native.is_pattern(text) and ("{" not in text or _native.expand_braces(text) == [text]):
            raise
        files = _match(text, options, ignored)
    if not len(files):
        kind = f" that ends with {' or '.join(suffixes)}" if any(suffixes) and not _native.is_pattern(text) else ""
        raise FileNotFoundError(errno.ENOENT, f"found no file{kind}", text)
    return files


def select_files(paths: Sequence[AnyPath], options: Options | None) -> FileList:
    """Returns exactly these files, in this order."""
    urls = [url for url in map(as_url, paths) if url is not None]
    if not urls:
        names = [local_path(path) for path in paths]
        for name in names:
            # A missing file is reported now, as it is for URLs.
            os.stat(name)
        return LocalFiles("", names)
    if len(urls) != len(paths):
        raise ValueError("the list has both URLs and local paths; use one list for each kind")
    return CachedFiles(client_for(options).look_up_files(urls).wait(), options_or_default(options))


def _match(pattern: str, options: Options | None, ignored: str | None) -> FileList:
    """Returns the files that match a pattern with wildcards, with braces, or both."""
    if not _native.is_pattern(pattern):
        return select_files(_native.expand_braces(pattern), options)
    names = pattern.split("/")
    first = next(at for at, name in enumerate(names) if _native.is_pattern(name) or "{" in name)
    directory, below = "/".join(names[:first]) or ("/" if first else "."), "/".join(names[first:])
    patterns = _native.expand_braces(below)
    if any(_is_ignored(text, ignored) for text in patterns):
        ignored = None
    files = _list_tree(directory, options, recursive="/" in below or "**" in below)
    return _keep(files, _native.match_paths(patterns, list(map(files.name, range(len(files))))), ignored)


def _is_ignored(name: str, prefix: str | None) -> bool:
    return prefix is not None and f"/{prefix}" in f"/{name}"


def _keep(files: FileList, indexes: Sequence[int], ignored: str | None) -> FileList:
    """Returns the files at `indexes`, without ignored ones and hidden ones such as `.DS_Store`."""
    names = zip(indexes, map(files.name, indexes), strict=True)
    kept = [index for index, name in names if not _is_ignored(name, ".") and not _is_ignored(name, ignored)]
    return files if len(kept) == len(files) else files.select(kept)


def _list_tree(path: str, options: Options | None, recursive: bool = True) -> FileList:
    """Returns the files below a directory, sorted by name; or the one file at `path`."""
    if as_url(path):
        return CachedFiles(client_for(options).find_files(path, recursive).wait(), options_or_default(options))
    if os.path.isfile(path):
        directory, name = os.path.split(path)
        return LocalFiles(directory, [name])
    names, waiting = [], [""]
    while waiting:
        below = waiting.pop()
        with os.scandir(os.path.join(path, below)) as entries:
            for entry in entries:
                if recursive and entry.is_dir(follow_symlinks=False):
                    waiting.append(f"{below}{entry.name}/")
                elif entry.is_file():
                    names.append(below + entry.name)
    return LocalFiles(path, sorted(names))
