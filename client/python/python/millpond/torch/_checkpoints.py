"""Checkpoints in PyTorch's own formats."""

import contextlib
import os
import secrets
from collections.abc import Iterator
from typing import Any, BinaryIO

import torch

from millpond import _file
from millpond._options import Options
from millpond._urls import AnyPath, as_url, local_path


def save(obj: object, path: AnyPath, *, options: Options | None = None, **arguments: Any) -> None:
    """Does `torch.save`. The file is replaced whole or not at all, and its parts are uploaded while it is written.

    >>> millpond.torch.save({"step": 7, "weight": torch.ones(2)}, f"{url}/runs/last.pt")
    >>> millpond.torch.load(f"{url}/runs/last.pt")
    {'step': 7, 'weight': tensor([1., 1.])}
    """
    with replacing(path, options) as file:
        torch.save(obj, file, **arguments)


def load(path: AnyPath, map_location: Any = None, *, options: Options | None = None, **arguments: Any) -> Any:
    """Does `torch.load`, which by default loads only tensors and plain values. `mmap` is ignored for URLs.

    >>> millpond.torch.save(torch.ones(2), f"{url}/ones.pt")
    >>> millpond.torch.load(f"{url}/ones.pt", map_location="cpu")
    tensor([1., 1.])
    """
    if as_url(path) is None:
        return torch.load(local_path(path), map_location, **arguments)
    with _file.open(path, "rb", options=options) as file:
        return torch.load(file, map_location, **{**arguments, "mmap": False})


@contextlib.contextmanager
def replacing(path: AnyPath, options: Options | None) -> Iterator[BinaryIO]:
    """Yields a file that replaces `path` when the block ends without an exception. Creates missing directories."""
    if as_url(path) is not None:
        with _file.all_or_nothing(path, options) as file:
            yield file
        return
    target = os.path.realpath(local_path(path))
    os.makedirs(os.path.dirname(target), exist_ok=True)
    unfinished = os.path.join(os.path.dirname(target), f".unfinished-{secrets.token_hex(8)}")
    try:
        with open(unfinished, "xb") as file:
            yield file
        os.replace(unfinished, target)
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.remove(unfinished)
