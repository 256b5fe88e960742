"""`safetensors.safe_open` for URLs. It reads only the tensors and rows that are asked for."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Any

import torch
from safetensors import SafetensorError

from millpond.torch._safetensors_format import DTYPE_NAMES, PACKED, StoredTensor
from millpond.torch._safetensors_load import load_tensors
from millpond.torch._safetensors_source import CachedFile, read_header

if TYPE_CHECKING:
    from typing_extensions import Self


class SafeOpen:
    """One version of a safetensors file, with the methods of `safe_open`."""

    def __init__(self, url: str, device: str | int | torch.device | None = "cpu", *, backend: str = "mmap") -> None:
        self._file = CachedFile(url, None)
        self._device = torch.device("cpu" if device is None else device)
        self._may_map = backend == "mmap"
        try:
            self._data_start, stored, self._metadata = read_header(self._file)
        except ValueError as error:
            raise SafetensorError(str(error)) from error
        self._stored = {tensor.name: tensor for tensor in stored}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def keys(self) -> list[str]:
        return sorted(self._stored)

    def offset_keys(self) -> list[str]:
        return list(self._stored)

    def metadata(self) -> dict[str, str] | None:
        return None if self._metadata is None else dict(self._metadata)

    def get_slice(self, name: str) -> _Slice:
        if name not in self._stored:
            raise SafetensorError(f"File does not contain tensor {name}")
        return _Slice(self, self._stored[name])

    def get_tensor(self, name: str) -> torch.Tensor:
        return self.get_slice(name)[...]

    def get_tensors(self) -> dict[str, torch.Tensor]:
        return self._load(list(self._stored.values()))

    def _load(self, stored: list[StoredTensor]) -> dict[str, torch.Tensor]:
        return load_tensors(self._file, self._data_start, stored, self._device, mmap=self._may_map)


@dataclasses.dataclass(frozen=True)
class _Slice:
    """A tensor that is read when it is indexed."""

    _file: SafeOpen
    _stored: StoredTensor

    def get_dtype(self) -> str:
        return DTYPE_NAMES[self._stored.dtype]

    def get_shape(self) -> list[int]:
        shape = self._stored.shape
        return [*shape[:-1], shape[-1] * 2] if shape and self.get_dtype() == PACKED else list(shape)

    def __getitem__(self, index: Any) -> torch.Tensor:
        stored, indexes = self._stored, index if isinstance(index, tuple) else (index,)
        if indexes and type(indexes[0]) in (int, slice) and stored.shape and stored.shape[0]:
            rows = range(stored.shape[0])[indexes[0]]
            first, count = (rows, 1) if isinstance(rows, int) else (rows.start, max(0, rows.stop - rows.start))
            row = (stored.end - stored.start) // stored.shape[0]
            start = stored.start + first * row
            stored = StoredTensor(stored.name, stored.dtype, [count, *stored.shape[1:]], start, start + count * row)
            indexes = (0 if isinstance(rows, int) else slice(None, None, rows.step), *indexes[1:])
        return self._file._load([stored])[stored.name][indexes]
