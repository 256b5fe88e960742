"""Datasets, samplers and checkpoints for PyTorch.

All of them take URLs and local paths, and give the same samples in the same order for both.

>>> from millpond.torch import DataLoader, FileDataset
>>> for number in range(6):
...     millpond.write(f"{url}/train/{number}.txt", str(number).encode())
>>> dataset = FileDataset(f"{url}/train", transform=lambda sample: int(sample["data"]))
>>> for batch in DataLoader(dataset, batch_size=4, shuffle=True, seed=7):
...     print(batch)
tensor([3, 0, 1, 5])
tensor([2, 4])
"""

from typing import TYPE_CHECKING, Any

from millpond.torch._checkpoints import load, save
from millpond.torch._dataset import Dataset, FileDataset
from millpond.torch._loader import DataLoader
from millpond.torch._parquet import ParquetDataset
from millpond.torch._safetensors_load import load_safetensors
from millpond.torch._safetensors_save import save_safetensors
from millpond.torch._sampler import PrefetchSampler
from millpond.torch._stream import IterableDataset
from millpond.torch._tar import TarDataset

if TYPE_CHECKING:
    from millpond.torch._distributed import CheckpointReader, CheckpointWriter

__all__ = [
    "CheckpointReader",
    "CheckpointWriter",
    "DataLoader",
    "Dataset",
    "FileDataset",
    "IterableDataset",
    "ParquetDataset",
    "PrefetchSampler",
    "TarDataset",
    "load",
    "load_safetensors",
    "save",
    "save_safetensors",
]


def __getattr__(name: str) -> Any:
    # Importing torch.distributed.checkpoint takes about a second, which every spawned worker would pay.
    if name not in ("CheckpointReader", "CheckpointWriter"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from millpond.torch import _distributed

    return getattr(_distributed, name)
