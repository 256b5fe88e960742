"""Presents arrays and tensors as buffers of bytes."""

from __future__ import annotations

import sys
import types
from typing import TYPE_CHECKING, Any, Protocol, cast

if TYPE_CHECKING:
    import torch
    from typing_extensions import Buffer

    class _Tensor(Protocol):
        def data_ptr(self) -> int: ...

    class _Array(Protocol):
        # The types of numpy declare the buffer protocol only from Python 3.12 on.
        @property
        def __array_interface__(self) -> dict[str, Any]: ...

    AnyBuffer = Buffer | _Tensor | _Array


def as_buffer(target: Any) -> Buffer:
    """Returns the memory of `target` without a copy, to be read into. Only tensors need a conversion for that."""
    if type(target) is memoryview or not _is_tensor(target):
        return cast("Buffer", target)
    if target.device.type != "cpu":
        raise ValueError(f"cannot read into a tensor on {target.device}; read into a pinned one, and copy that")
    _check_memory(target)
    if not target.is_contiguous():
        raise BufferError("cannot read into a tensor that is not contiguous")
    if target.is_conj() or target.is_neg():
        raise BufferError("cannot read into a conjugate or negative view of a tensor")
    return _memory_of(target)


def as_content(source: Any) -> Buffer:
    """Returns the bytes that stand for `source` in a file. A tensor is copied unless its memory has just these."""
    if not _is_tensor(source):
        return cast("Buffer", source)
    plain = plain_dtype(source.dtype)
    values = (source.detach() if plain == source.dtype else source.view(plain)).cpu()
    _check_memory(values)
    return _memory_of(values.resolve_conj().resolve_neg().contiguous())


def plain_dtype(dtype: torch.dtype) -> torch.dtype:
    """Returns a type of the same size that PyTorch can fill and copy. It cannot do so with all floats of one byte."""
    return sys.modules["torch"].uint8 if dtype.is_floating_point and dtype.itemsize == 1 else dtype


def span_of(tensor: torch.Tensor) -> int:
    """Returns the number of elements in memory from the first one of `tensor` to its last one."""
    if tensor.is_contiguous() or not tensor.numel():
        return tensor.numel()
    return 1 + sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True))


def _is_tensor(value: object) -> bool:
    module = sys.modules.get("torch")
    return module is not None and isinstance(value, module.Tensor)


def _check_memory(tensor: torch.Tensor) -> None:
    """Refuses a tensor whose elements have no memory, since a use of its address would crash the process."""
    if not tensor.numel():
        return
    storage = tensor.untyped_storage()
    end = (tensor.storage_offset() + span_of(tensor)) * tensor.element_size()
    if not tensor.data_ptr() or storage.nbytes() < end or not storage.data_ptr():
        raise ValueError("the tensor has no memory of its own: it was freed, or it only wraps other tensors")


def _memory_of(tensor: torch.Tensor) -> Buffer:
    """Returns the bytes of a contiguous CPU tensor. `Tensor.numpy` would forbid for good to resize or free them."""
    import numpy

    if not tensor.numel():
        return bytearray()
    interface = {"version": 3, "typestr": "|u1", "shape": (tensor.nbytes,), "data": (tensor.data_ptr(), False)}
    # The array keeps its owner. That holds the storage, because a tensor can be given another one.
    owner = types.SimpleNamespace(__array_interface__=interface, storage=tensor.untyped_storage())
    return cast("Buffer", numpy.asarray(owner))
