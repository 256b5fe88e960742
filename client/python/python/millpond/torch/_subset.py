"""Lets samplers and streams take the results of `random_split`."""

import hashlib
from collections.abc import Callable, Sequence
from typing import Any

import torch.utils.data

from millpond._file_lists import Part
from millpond.torch._dataset import Dataset, Groups, Sample

AnyDataset = Dataset | torch.utils.data.Subset[Any]


class _Subset(Dataset):
    """Some samples of another dataset."""

    def __init__(self, whole: Dataset, indexes: Sequence[int]) -> None:
        self.transform, self._files, self._origin = None, whole._files, whole._origin
        self._whole = whole
        self._indexes = _as_tensor(indexes) % max(len(whole), 1)

    def __len__(self) -> int:
        return len(self._indexes)

    def _begin_read(self, indexes: list[int]) -> Callable[[], list[Sample]]:
        return self._whole._begin_samples(self._indexes[indexes].tolist())

    def _part(self, index: int) -> Part:
        return self._whole._part(int(self._indexes[index]))

    def _groups(self) -> Groups | None:
        groups = self._whole._groups()
        if groups is None:
            return None
        in_whole, samples = self._indexes.sort(stable=True)
        firsts = torch.searchsorted(in_whole, _as_tensor(groups.firsts))
        return Groups(firsts.tolist(), groups.at_once, samples)

    def _digests(self) -> tuple[str, str]:
        listing, content = self._whole._digests()
        return hashlib.sha256(listing.encode() + self._indexes.numpy().tobytes()).hexdigest(), content


def _as_tensor(indexes: Sequence[int]) -> torch.Tensor:
    return torch.as_tensor(indexes, dtype=torch.int64, device="cpu")


def as_dataset(dataset: AnyDataset) -> Dataset:
    """Returns a dataset of this package, or a `Subset` of one, as a dataset of this package."""
    if isinstance(dataset, Dataset):
        return dataset
    if not isinstance(dataset, torch.utils.data.Subset):
        raise TypeError(
            f"{type(dataset).__name__} is no map-style dataset of millpond.torch; if its samples are files, use "
            "PyTorch's DataLoader with sampler=PrefetchSampler(FileDataset(paths))"
        )
    inner: Any = dataset.dataset
    whole = as_dataset(inner)
    if isinstance(whole, _Subset):
        return _Subset(whole._whole, whole._indexes[_as_tensor(dataset.indices)].tolist())
    return _Subset(whole, dataset.indices)
