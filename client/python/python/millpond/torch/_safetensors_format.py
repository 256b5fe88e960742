"""The header of safetensors files, as https://github.com/huggingface/safetensors describes it."""

import dataclasses
import json
import math
from typing import Any

import torch

LENGTH_BYTES = 8
"""The file begins with the length of the header, little-endian. The data follows the header."""
MAX_HEADER = 100_000_000
METADATA = "__metadata__"

_TORCH_NAMES = {
    "BOOL": "bool",
    "U8": "uint8",
    "I8": "int8",
    "U16": "uint16",
    "I16": "int16",
    "U32": "uint32",
    "I32": "int32",
    "U64": "uint64",
    "I64": "int64",
    "F16": "float16",
    "BF16": "bfloat16",
    "F32": "float32",
    "F64": "float64",
    "C64": "complex64",
    "F8_E4M3": "float8_e4m3fn",
    "F8_E4M3FNUZ": "float8_e4m3fnuz",
    "F8_E5M2": "float8_e5m2",
    "F8_E5M2FNUZ": "float8_e5m2fnuz",
    "F8_E8M0": "float8_e8m0fnu",
    "F4": "float4_e2m1fn_x2",
}
DTYPES: dict[str, torch.dtype] = {
    name: getattr(torch, own) for name, own in _TORCH_NAMES.items() if hasattr(torch, own)
}
DTYPE_NAMES = {dtype: name for name, dtype in DTYPES.items()}

PACKED = "F4"
"""PyTorch has two of these values in each element, so its last dimension is half that in the file."""


@dataclasses.dataclass(frozen=True)
class StoredTensor:
    """A tensor in a file."""

    name: str
    dtype: torch.dtype
    shape: list[int]
    # Its range, counted from the start of the data.
    start: int
    end: int


def parse_header(header: bytes, data_size: int) -> tuple[list[StoredTensor], dict[str, str] | None]:
    """Returns the tensors in the order of the file, and the metadata. Raises ValueError unless they fill the data."""
    try:
        entries = json.loads(header)
        tensors = [_parse_entry(name, entry) for name, entry in entries.items() if name != METADATA]
    except (json.JSONDecodeError, UnicodeDecodeError, RecursionError, AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"its header cannot be read ({type(error).__name__}: {error})") from error
    tensors.sort(key=lambda tensor: (tensor.start, tensor.end))
    end = 0
    for tensor in tensors:
        if tensor.start != end:
            raise ValueError(f"the tensor {tensor.name!r} does not begin where the one before it ends")
        end = tensor.end
    if end != data_size:
        raise ValueError(f"its header describes {end:,} bytes of data, but it has {data_size:,}")
    return tensors, entries.get(METADATA)


def _parse_entry(name: str, entry: Any) -> StoredTensor:
    dtype, shape, offsets = DTYPES.get(entry["dtype"]), list(entry["shape"]), list(entry["data_offsets"])
    if dtype is None:
        raise ValueError(f"the tensor {name!r} has the type {entry['dtype']}, which this PyTorch lacks")
    if len(offsets) != 2 or not all(type(number) is int and 0 <= number < 2**63 for number in shape + offsets):
        raise ValueError(f"the shape or the offsets of the tensor {name!r} are no sizes")
    if entry["dtype"] == PACKED and shape:
        shape[-1] //= 2
    if math.prod(shape) * dtype.itemsize != offsets[1] - offsets[0]:
        raise ValueError(f"the shape of the tensor {name!r} does not fit its offsets")
    return StoredTensor(name, dtype, shape, *offsets)


def tensor_bytes(tensor: torch.Tensor) -> torch.Tensor:
    """Returns the memory of a contiguous tensor that is not empty, as a flat tensor of bytes."""
    return tensor.detach().reshape(-1).view(torch.uint8)
