"""Writes safetensors files one tensor at a time. The safetensors package would need all of them in memory."""

import json
from collections.abc import Mapping
from typing import Any

import torch

from millpond._buffers import as_content
from millpond._options import Options
from millpond._progress import progress_bar
from millpond._urls import AnyPath
from millpond.torch._checkpoints import replacing
from millpond.torch._safetensors_format import DTYPE_NAMES, LENGTH_BYTES, METADATA, PACKED


def save_safetensors(
    tensors: Mapping[str, torch.Tensor],
    path: AnyPath,
    metadata: Mapping[str, str] | None = None,
    *,
    progress: bool = False,
    options: Options | None = None,
) -> None:
    """Writes `tensors` as a safetensors file, which is replaced whole or not at all.

    Tensors may be on any device. Those that share memory are stored once for each name.

    >>> millpond.torch.save_safetensors({"weight": torch.ones(2)}, f"{url}/model.safetensors", {"step": "7"})
    >>> millpond.stat(f"{url}/model.safetensors").st_size
    104
    """
    for name, tensor in tensors.items():
        is_dense = isinstance(tensor, torch.Tensor) and tensor.layout == torch.strided
        if not is_dense or tensor.dtype not in DTYPE_NAMES or not isinstance(name, str) or name == METADATA:
            raise ValueError(f"safetensors cannot store {name!r}; it takes dense tensors of plain types, by name")
    if not all(isinstance(text, str) for pair in (metadata or {}).items() for text in pair):
        raise ValueError("the metadata of safetensors must map texts to texts")
    # With the widest types first, every tensor is aligned.
    ordered = sorted(tensors.items(), key=lambda item: (-item[1].dtype.itemsize, item[0]))
    entries: dict[str, Any] = {METADATA: dict(metadata)} if metadata else {}
    size = 0
    for name, tensor in ordered:
        dtype, shape = DTYPE_NAMES[tensor.dtype], list(tensor.shape)
        if dtype == PACKED and shape:
            shape[-1] *= 2
        entries[name] = {"dtype": dtype, "shape": shape, "data_offsets": [size, size + tensor.nbytes]}
        size += tensor.nbytes
    header = json.dumps(entries, separators=(",", ":")).encode()
    header += b" " * (-len(header) % 8)
    with replacing(path, options) as file, progress_bar(progress, "Saving", size, "B") as advance:
        file.write(len(header).to_bytes(LENGTH_BYTES, "little") + header)
        for _, tensor in ordered:
            advance(file.write(as_content(tensor)))
