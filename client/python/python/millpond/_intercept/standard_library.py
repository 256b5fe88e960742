"""Replaces the functions of the standard library on which its other functions for files are built."""

import builtins
import errno
import io
import os
import posix
import shutil
import sys
from collections.abc import Callable, Iterator
from typing import IO, Any

from millpond import _file, _names, _native
from millpond._intercept.redirect import Redirect, refusal, url_of
from millpond._options import client_for
from millpond._urls import AnyPath, local_identity

# These keep references of their own to the functions, as variables or in classes.
_HOLDERS = ("pathlib", "pathlib._local", "pathlib._abc", "glob", "tarfile", "bz2", "lzma", "tokenize", "zipfile")


class _DirEntry:
    """An `os.DirEntry`."""

    def __init__(self, directory: str, entry: _native.Entry) -> None:
        self.name = entry.name
        self.path = os.path.join(directory, entry.name)
        self._entry = entry

    def __repr__(self) -> str:
        return f"<DirEntry {self.name!r}>"

    def __fspath__(self) -> str:
        return self.path

    def is_dir(self, *, follow_symlinks: bool = True) -> bool:
        return self._entry.is_dir

    def is_file(self, *, follow_symlinks: bool = True) -> bool:
        return self._entry.is_file

    def is_symlink(self) -> bool:
        return False

    def is_junction(self) -> bool:
        return False

    def inode(self) -> int:
        return self.stat().st_ino

    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        return _names.stat_result(_url(self.path), self._entry)


class _Scan:
    """The result of `os.scandir`."""

    def __init__(self, path: AnyPath) -> None:
        self._entries = iter([_DirEntry(os.fspath(path), entry) for entry in _names.entries(_url(path), None)])

    def __iter__(self) -> Iterator[_DirEntry]:
        return self

    def __next__(self) -> _DirEntry:
        return next(self._entries)

    def __enter__(self) -> "_Scan":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._entries = iter(())


def _url(path: AnyPath) -> str:
    return url_of(path) or os.fspath(path)


def _open(
    file: AnyPath,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    closefd: bool = True,
    opener: object = None,
) -> IO[Any]:
    return _file.open(file, mode, buffering, encoding, errors, newline)


def _stat(path: AnyPath, **_: object) -> os.stat_result:
    return _names.stat(path)


def _samefile(f1: AnyPath, f2: AnyPath) -> bool:
    """A file can have several URLs. `shutil.move` asks this before it copies a file and removes the original."""

    def identify(path: AnyPath) -> str:
        _names.stat(path)
        url = url_of(path)
        return client_for(None).identify(url).wait() if url else local_identity(path)

    return identify(f1) == identify(f2)


def _access(path: AnyPath, mode: int, **_: object) -> bool:
    return _names.exists(path)


def _mkdir(path: AnyPath, mode: int = 0o777, **_: object) -> None:
    client_for(None).make_directory(_url(path), False, False).wait()


def _makedirs(name: AnyPath, mode: int = 0o777, exist_ok: bool = False, **_: object) -> None:
    _names.makedirs(name, exist_ok=exist_ok)


def _remove(path: AnyPath, **_: object) -> None:
    _names.remove(path)


def _rmdir(path: AnyPath, **_: object) -> None:
    client_for(None).remove_directory(_url(path)).wait()


def _rmtree(path: AnyPath, ignore_errors: bool = False, *_: object, **__: object) -> None:
    try:
        if not client_for(None).stat(_url(path)).wait().is_dir:
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), _url(path))
        _names.remove(path, recursive=True)
    except OSError:
        if not ignore_errors:
            raise


def _rename(src: AnyPath, dst: AnyPath, **_: object) -> None:
    _names.rename(src, dst)


def _chmod(path: AnyPath, mode: int, **_: object) -> None:
    client_for(None).set_mode(_url(path), mode & 0o7777).wait()


def _utime(
    path: AnyPath, times: tuple[float, float] | None = None, *, ns: tuple[int, int] | None = None, **_: object
) -> None:
    if ns is not None:
        client_for(None).set_time(_url(path), ns[1]).wait()
    elif times is not None:
        client_for(None).set_time(_url(path), round(times[1] * 1e9)).wait()
    else:
        client_for(None).touch(_url(path)).wait()


def _no_attributes(path: AnyPath, **_: object) -> list[str]:
    return []


def _touch(touch: Callable[..., None]) -> Callable[..., None]:
    """Returns `Path.touch` for URLs too. The original uses `os.open`."""

    def touch_any(self: AnyPath, mode: int = 0o666, exist_ok: bool = True) -> None:
        if url_of(self) is None:
            touch(self, mode, exist_ok)
        elif not exist_ok or not _names.exists(self):
            _file.open(self, "xb").close()
        else:
            _utime(self)

    return touch_any


_PATH, _TWO_PATHS = {0: "path"}, {0: "src", 1: "dst"}
_REPLACEMENTS: list[tuple[Callable[..., Any], Callable[..., Any], dict[int, str]]] = [
    (builtins.open, _open, {0: "file"}),
    *((function, refusal(function), _PATH) for function in (os.open, os.chdir, os.truncate, os.statvfs, os.mkfifo)),
    (os.link, refusal(os.link), _TWO_PATHS),
    (os.symlink, refusal(os.symlink), {1: "dst"}),
    (os.stat, _stat, _PATH),
    (os.lstat, _stat, _PATH),
    (os.path.samefile, _samefile, {0: "f1", 1: "f2"}),
    (os.access, _access, _PATH),
    (os.listdir, _names.listdir, _PATH),
    (os.scandir, _Scan, _PATH),
    (os.mkdir, _mkdir, _PATH),
    (os.makedirs, _makedirs, {0: "name"}),
    (os.remove, _remove, _PATH),
    (os.unlink, _remove, _PATH),
    (os.rmdir, _rmdir, _PATH),
    (os.rename, _rename, _TWO_PATHS),
    (os.replace, _rename, _TWO_PATHS),
    (os.chmod, _chmod, _PATH),
    (os.utime, _utime, _PATH),
    (os.listxattr, _no_attributes, _PATH),
    (shutil.rmtree, _rmtree, _PATH),
]


def install() -> None:
    import pathlib

    redirects = {id(replacement[0]): Redirect(*replacement) for replacement in _REPLACEMENTS}
    holders = [sys.modules[name] for name in _HOLDERS if name in sys.modules]
    classes = [value for module in holders for value in vars(module).values() if isinstance(value, type)]
    # pickle finds `open` and `os.stat` by their names in `_io` and `posix`.
    for holder in (builtins, io, sys.modules["_io"], os, os.path, posix, shutil, *holders, *classes):
        for name, value in list(vars(holder).items()):
            function = value.__func__ if isinstance(value, staticmethod) else value
            if id(function) in redirects:
                setattr(holder, name, redirects[id(function)])
    # shutil looks the functions up in these sets, to see which arguments they take.
    for abilities in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids):
        abilities.update([redirects[id(function)] for function in abilities if id(function) in redirects])
    pathlib.Path.touch = _touch(pathlib.Path.touch)  # type: ignore[method-assign]
