"""Presents arrays and tensors as buffers of bytes."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Protocol, cast

if TYPE_CHECKING:
    from typing_extensions import Buffer

    class _Tensor(Protocol):
        def data_ptr(self) -> int: ...

    class _Array(Protocol):
        # The types of numpy declare the buffer protocol only from Python 3.12 on.
        @property
        def __array_interface__(self) -> dict[str, Any]: ...

    AnyBuffer = Buffer | _Tensor | _Array


def as_buffer(target: Any) -> Buffer:
    """Returns the memory of `target` without a copy. Only tensors need a conversion for that."""
    if type(target) is memoryview:
        return target
    torch = sys.modules.get("torch")
    if torch is None or not isinstance(target, torch.Tensor):
        return cast("Buffer", target)
    if target.device.type != "cpu":
        raise ValueError(f"cannot read into a tensor on {target.device}; read into a pinned one, and copy that")
    if not target.is_contiguous():
        raise BufferError("cannot read into a tensor that is not contiguous")
    # As bytes, since numpy lacks bfloat16 and the types of 8 bits.
    return cast("Buffer", target.detach().reshape(-1).view(torch.uint8).numpy() if target.numel() else bytearray())
