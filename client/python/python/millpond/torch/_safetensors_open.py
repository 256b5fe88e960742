"""`safetensors.safe_open` for URLs. It reads only the tensors and rows that are asked for."""

from __future__ import annotations

import dataclasses
import itertools
import numbers
from typing import TYPE_CHECKING, Any

import torch
from safetensors import SafetensorError

from millpond._buffers import plain_dtype, span_of
from millpond.torch._safetensors_format import DTYPE_NAMES, PACKED, StoredTensor
from millpond.torch._safetensors_load import load_tensors
from millpond.torch._safetensors_source import CachedFile, read_header

if TYPE_CHECKING:
    from typing_extensions import Self

_CPU = torch.device("cpu")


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
        return self._load([self.get_slice(name)._stored], self._device)[name]

    def get_tensors(self) -> dict[str, torch.Tensor]:
        return self._load(list(self._stored.values()), self._device)

    def _load(self, stored: list[StoredTensor], device: torch.device) -> dict[str, torch.Tensor]:
        return load_tensors(self._file, self._data_start, stored, device, mmap=self._may_map)


@dataclasses.dataclass(frozen=True)
class _Slice:
    """A tensor that is read when it is indexed. The result is contiguous, and holds only its own bytes."""

    _file: SafeOpen
    _stored: StoredTensor

    def get_dtype(self) -> str:
        return DTYPE_NAMES[self._stored.dtype]

    def get_shape(self) -> list[int]:
        shape = self._stored.shape
        return [*shape[:-1], shape[-1] * 2] if shape and self.get_dtype() == PACKED else list(shape)

    def __getitem__(self, index: Any) -> torch.Tensor:
        indexes = index if isinstance(index, tuple) else (index,)
        if all(each is None or each is ... or _is_number_or_slice(each) for each in indexes):
            return self._read(indexes, self._file._device)
        if self.get_dtype() == PACKED:
            raise SafetensorError(f"the {PACKED} tensor {self._stored.name} takes only numbers and slices as indexes")
        # Lists and masks choose from the part that the numbers and slices before them leave.
        leading = tuple(itertools.takewhile(_is_number_or_slice, indexes))
        if leading:
            index = (*(slice(None) for each in leading if isinstance(each, slice)), *indexes[len(leading) :])
        return _copy(self._read(leading, _CPU)[index], self._file._device)

    def _read(self, indexes: tuple[Any, ...], device: torch.device) -> torch.Tensor:
        """Reads the range from the first element of a view to its last one. Any gaps in it stay on the host."""
        stored, view = self._stored, self._view(indexes)
        start, span = stored.start + int(view.storage_offset()) * stored.dtype.itemsize, span_of(view)
        part = StoredTensor(stored.name, stored.dtype, [span], start, start + span * stored.dtype.itemsize)
        if view.is_contiguous():
            return self._file._load([dataclasses.replace(part, shape=list(view.shape))], device)[part.name]
        return _copy(self._file._load([part], _CPU)[part.name].as_strided(view.shape, view.stride()), device)

    def _view(self, indexes: tuple[Any, ...]) -> torch.Tensor:
        """Returns a tensor without data that has the shape, strides and offset of a slice."""
        view = torch.empty(self.get_shape(), dtype=torch.uint8, device="meta")[indexes]
        if self.get_dtype() != PACKED:
            return view
        try:
            # Indexes count values, as `get_shape` does. A type of twice the size counts their pairs.
            return view.view(torch.int16)
        except RuntimeError as error:
            raise SafetensorError(
                f"a slice of the {PACKED} tensor {self._stored.name} must have whole bytes"
            ) from error


def _is_number_or_slice(index: object) -> bool:
    return isinstance(index, numbers.Integral | slice) and not isinstance(index, bool)


def _copy(tensor: torch.Tensor, device: torch.device) -> torch.Tensor:
    plain = tensor.view(plain_dtype(tensor.dtype))
    return plain.to(device, copy=True, memory_format=torch.contiguous_format).view(tensor.dtype)
