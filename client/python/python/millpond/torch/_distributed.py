"""The storage of `torch.distributed.checkpoint`."""

from __future__ import annotations

import contextlib
import io
import os
from collections.abc import Iterator
from typing import Any, cast

from torch.distributed.checkpoint.filesystem import FileSystemBase, FileSystemReader, FileSystemWriter

from millpond import _file, _names
from millpond._options import Options
from millpond._urls import AnyPath, as_url, local_path


class _Storage(FileSystemBase):
    """The calls that PyTorch's reader and writer make."""

    def __init__(self, options: Options | None) -> None:
        self._options = options

    @contextlib.contextmanager
    def create_stream(self, path: AnyPath, mode: str) -> Iterator[io.IOBase]:
        with _file.open(path, mode, options=self._options) as file:
            yield cast(io.IOBase, file)

    def init_path(self, path: AnyPath) -> str:
        return as_url(path) or local_path(path)

    def concat_path(self, path: AnyPath, suffix: str) -> str:
        return os.path.join(path, suffix)

    def rename(self, path: AnyPath, new_path: AnyPath) -> None:
        _names.rename(path, new_path, options=self._options)

    def mkdir(self, path: AnyPath) -> None:
        _names.makedirs(path, exist_ok=True, options=self._options)

    def exists(self, path: AnyPath) -> bool:
        return _names.exists(path, options=self._options)

    def rm_file(self, path: AnyPath) -> None:
        _names.remove(path, options=self._options)

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: AnyPath) -> bool:
        return as_url(checkpoint_id) is not None


class CheckpointWriter(FileSystemWriter):
    """The `storage_writer` of `torch.distributed.checkpoint.save`. Takes the arguments of `FileSystemWriter`.

    The files are PyTorch's own, so its `FileSystemReader` reads them through a mount.

    >>> import torch.distributed.checkpoint as dcp
    >>> _ = dcp.save({"weight": torch.ones(2)}, storage_writer=millpond.torch.CheckpointWriter(f"{url}/step-7"))
    >>> state = {"weight": torch.zeros(2)}
    >>> dcp.load(state, storage_reader=millpond.torch.CheckpointReader(f"{url}/step-7"))
    >>> state
    {'weight': tensor([1., 1.])}
    """

    def __init__(self, path: AnyPath, *, options: Options | None = None, **arguments: Any) -> None:
        if as_url(path) is not None:
            # A store has a file once it is closed. PyTorch would call `os.sync`, and wait for all disks of the host.
            arguments["sync_files"] = False
        super().__init__(path, **arguments)
        self.fs = _Storage(options)  # type: ignore[assignment]
        self.path = self.fs.init_path(path)

    def __repr__(self) -> str:
        return f"CheckpointWriter({self.path!r})"


class CheckpointReader(FileSystemReader):
    """The `storage_reader` of `torch.distributed.checkpoint.load`. `CheckpointWriter` has an example."""

    def __init__(self, path: AnyPath, *, options: Options | None = None) -> None:
        super().__init__(path)
        self.fs = _Storage(options)  # type: ignore[assignment]
        self.path = self.fs.init_path(path)

    def __repr__(self) -> str:
        return f"CheckpointReader({self.path!r})"
