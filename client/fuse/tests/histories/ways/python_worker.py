"""A process that makes one call for each line of its input, and prints the error."""

import json
import os
import shutil
import sys
from collections.abc import Callable
from typing import Any

import fsspec
from fsspec.implementations.local import LocalFileSystem


class LocalOracle(LocalFileSystem):  # type: ignore[misc]
    """Moves and removes what fsspec would copy, since its own `mv` and `rm` of local files know no patterns.

    It goes on after the failure of a file, because we work on all files at once.
    """

    cachable = False

    def __init__(self) -> None:
        super().__init__(auto_mkdir=True)
        self.errors: list[OSError] = []
        self.copied: list[str] = []

    def attempt(self, function: Callable[..., None], *paths: str) -> None:
        try:
            function(*paths)
        except OSError as error:
            self.errors.append(error)

    def cp_file(self, path1: str, path2: str, **_: object) -> None:
        self.attempt(super().cp_file, path1, path2)
        self.copied.append(self._strip_protocol(path1))

    def mv(self, path1: Any, path2: Any, **named: Any) -> None:
        if os.path.normpath(str(path1)) == os.path.normpath(str(path2)):
            return
        self.copy(path1, path2, **named)
        if not self.copied:
            raise IsADirectoryError(path1)
        if not self.errors:
            for file in filter(os.path.isfile, self.copied):
                os.remove(file)

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        named = self.expand_path(path, False, maxdepth)
        for each in sorted({*named, *self.expand_path(path, recursive, maxdepth)}, reverse=True):
            self.attempt(os.rmdir if os.path.isdir(each) else os.remove, each)


def call(side: str, verb: str, arguments: list[Any], flags: str) -> None:
    module, name = verb.split(".")
    if module != "fsspec":
        named = {"dirs_exist_ok": True} if name == "copytree" else {}
        getattr({"os": os, "shutil": shutil}[module], name)(*arguments, **named)
        return
    fs = LocalOracle() if side == "oracle" else fsspec.filesystem(side)
    getattr(fs, name)(*arguments, recursive="recursive" in flags, maxdepth=1 if "shallow" in flags else None)
    if side == "oracle" and fs.errors:
        raise fs.errors[0]


def main() -> None:
    for line in sys.stdin:
        error = ""
        try:
            call(*json.loads(line))
        # fsspec asserts that two lists have the same length.
        except (OSError, ValueError, AssertionError, RecursionError) as raised:
            error = f"{type(raised).__name__}: {raised}"[:400]
        print(json.dumps(error), flush=True)


if __name__ == "__main__":
    main()
