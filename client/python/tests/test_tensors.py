"""Slices of stored tensors, the memory of the caller's tensors, and PyTorch's global settings."""

import contextlib
import gc
import itertools
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import millpond
import pytest
from scripts import MIB

torch = pytest.importorskip("torch")

import millpond.torch  # noqa: E402
import numpy  # noqa: E402
import safetensors.torch  # noqa: E402
from millpond._buffers import as_buffer, as_content  # noqa: E402
from millpond.torch import DataLoader, IterableDataset, PrefetchSampler, load_safetensors, save_safetensors  # noqa: E402
from millpond.torch._safetensors_format import DTYPES  # noqa: E402
from millpond.torch._safetensors_open import SafeOpen  # noqa: E402
from test_datasets import make  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning", "ignore:This DataLoader will create")

S = numpy.s_


def facts(tensor: Any) -> tuple[Any, ...]:
    values = tensor.view(torch.uint8) if tensor.dtype.itemsize == 1 else tensor
    return tensor.dtype, tensor.shape, values.tolist()


def is_compact(tensor: Any) -> bool:
    return bool(tensor.is_contiguous() and tensor.untyped_storage().nbytes() == tensor.nbytes)


def of_each_type() -> dict[str, Any]:
    """Returns matrices of 3 rows and 4 columns, without a NaN."""
    numbers = torch.arange(96, dtype=torch.uint8)
    made = {name: numbers[: 12 * dtype.itemsize].clone().view(dtype).view(3, 4) for name, dtype in DTYPES.items()}
    return made | {"BOOL": made["U8"] % 3 == 0}


@pytest.mark.parametrize("backend", ["mmap", "pread"])
def test_a_slice_has_the_values_of_the_library_and_holds_nothing_else(url: str, tmp_path: Path, backend: str) -> None:
    tensors = {"cube": torch.arange(60.0).view(5, 3, 4), "flat": torch.arange(4), "thin": torch.ones(3, 1, 1)}
    tensors |= {"scalar": torch.tensor(2), "empty": torch.ones(3, 0)}
    for root in (url, tmp_path):
        save_safetensors(tensors, f"{root}/model")
    ours, theirs = SafeOpen(f"{url}/model", backend=backend), safetensors.safe_open(tmp_path / "model", "pt")
    each = [S[:], S[1:3], S[::2], S[-2:99], S[2:1], 0, -1, 9, numpy.int64(1), ..., None, [2, 0]]
    others = [(), S[1, 2, 3], S[1:, :, 1::2], S[0, 1:, [3]], S[1:, [0], ..., 1], S[::-1], True, [], torch.tensor(1)]
    others += [torch.tensor([True, False, True]), S[0, 0, 0, 0]]
    for name, index in itertools.product(tensors, [*each, *itertools.product(each, each), *others]):
        try:
            expected = theirs.get_slice(name)[index]
        except (IndexError, ValueError):
            with pytest.raises((IndexError, ValueError)):
                ours.get_slice(name)[index]
        else:
            part = ours.get_slice(name)[index]
            assert (facts(part), is_compact(part)) == (facts(expected), True), (name, index)


def test_columns_of_each_type_are_counted_as_in_its_shape(url: str) -> None:
    save_safetensors(tensors := of_each_type(), f"{url}/model")
    ours = SafeOpen(f"{url}/model")
    for (name, whole), rows in itertools.product(tensors.items(), (S[:], S[::2], 1)):
        # F4 has two values in each element.
        matrix = ours.get_slice(name)
        part = matrix[rows, matrix.get_shape()[1] // 2 :]
        assert (facts(part), is_compact(part)) == (facts(whole[rows, 2:]), True), (name, rows)
    for index in (S[:, 1:3], S[:, :3], S[:, ::2], S[:, 0], S[:, [0, 1]]):
        with pytest.raises(safetensors.SafetensorError, match="F4 tensor"):
            ours.get_slice("F4")[index]


def test_a_device_gets_only_the_slice_and_other_rows_are_not_read(url: str) -> None:
    save_safetensors({"matrix": torch.ones(16, MIB // 4)}, f"{url}/model")
    matrix = SafeOpen(f"{url}/model", "meta").get_slice("matrix")
    for index in (S[3], S[4:6, :8], S[None, 7:8], S[8:10, [1, 5]], S[numpy.int64(11), ::2]):
        before = sum(vars(millpond.stats()).values())
        part = matrix[index]
        assert (part.is_meta, is_compact(part)) == (True, True), index
        assert sum(vars(millpond.stats()).values()) - before < 3 * MIB, index


def test_no_save_or_read_keeps_a_tensor_from_being_resized(directory: str) -> None:
    def read_from_file(tensor: Any) -> None:
        with millpond.open(path, "rb") as file:
            file.readinto(tensor)

    path = f"{directory}/file"
    for use in (
        lambda tensor: save_safetensors({"weight": tensor}, path),
        lambda tensor: millpond.torch.save(tensor, path),
        lambda tensor: millpond.write(path, tensor),
        lambda tensor: millpond.readinto(path, tensor),
        read_from_file,
    ):
        whole = torch.ones(8)
        use(whole[2:])
        whole.resize_(100).untyped_storage().resize_(0)
    save_safetensors(of_each_type(), path)
    for loaded in load_safetensors(path, mmap=False).values():
        loaded.untyped_storage().resize_(0)


def test_views_are_saved_with_their_values(directory: str, tmp_path: Path) -> None:
    numbers = torch.arange(24.0).view(2, 3, 4)
    pairs = torch.complex(numbers, numbers + 1)
    views = [
        numbers[:1, 0, 1],
        numbers[1:, 1:2, 2:3],
        numbers[1, 2, 3],
        numbers[1:],
        numbers[:, :, ::3],
        numbers[:, :0],
    ]
    views += [numbers[0, 0, 1].expand(1), numbers[0, 0].expand(2, 4), torch.nn.Parameter(numbers).permute(2, 0, 1)]
    views += [pairs.conj(), pairs.conj().imag, pairs.conj().imag[:1, 0, 0], pairs[:0].conj()]
    views += [matrix.T for matrix in of_each_type().values()]
    save_safetensors({str(number): view for number, view in enumerate(views)}, f"{directory}/model")
    (tmp_path / "back").write_bytes(millpond.read(f"{directory}/model"))
    loaded = safetensors.torch.load_file(tmp_path / "back")
    for number, view in enumerate(views):
        assert facts(loaded[str(number)]) == facts(view), number
        millpond.write(f"{directory}/plain", view)
        back = torch.empty(view.shape, dtype=view.dtype)
        assert (millpond.readinto(f"{directory}/plain", back), facts(back)) == (view.nbytes, facts(view)), number


def test_a_read_changes_only_its_view(directory: str) -> None:
    millpond.write(path := f"{directory}/values", torch.ones(4))
    row = torch.zeros(1, 4)
    assert (millpond.readinto(path, row[:, 2]), millpond.readinto(path, row[:, :0])) == (4, 0)
    assert row.tolist() == [[0, 0, 1, 0]]
    conjugate = torch.zeros(1, dtype=torch.complex64).conj()
    for view in (conjugate, conjugate.imag):
        with pytest.raises(BufferError, match="conjugate or negative"):
            millpond.readinto(path, view)


def test_a_tensor_without_memory_is_refused(directory: str) -> None:
    class Wrapper(torch.Tensor):
        """Has only a shape, like a DTensor."""

        @classmethod
        def __torch_dispatch__(cls, *_: object, **__: object) -> Any:
            return torch.Tensor._make_wrapper_subclass(cls, (4,))

    freed, cut = torch.ones(4, 4), torch.ones(4, 4)
    tensors = [freed, freed[1:], freed.T, cut, cut[:, 0], Wrapper.__torch_dispatch__()]
    freed.untyped_storage().resize_(0)
    cut.untyped_storage().resize_(32)
    millpond.write(path := f"{directory}/model", b"the last checkpoint")
    for tensor in tensors:
        with pytest.raises(ValueError, match="no memory"):
            save_safetensors({"weight": tensor}, path)
        with pytest.raises(ValueError, match="no memory"):
            millpond.readinto(path, tensor)
    assert millpond.read(path) == b"the last checkpoint"


@pytest.mark.parametrize("convert", [as_buffer, as_content])
def test_a_buffer_is_no_copy_and_keeps_its_memory(convert: Any) -> None:
    array = numpy.zeros(4, "uint8")
    tensor, memory = torch.from_numpy(array), weakref.ref(array)
    buffer = memoryview(convert(tensor))
    array[1] = 7
    tensor.set_()
    del array, tensor
    gc.collect()
    assert memory() is not None
    assert bytes(buffer) == bytes([0, 7, 0, 0])
    del buffer
    assert memory() is None


@contextlib.contextmanager
def unusual_settings() -> Iterator[None]:
    torch.set_default_dtype(torch.float16)
    torch.use_deterministic_algorithms(True)
    try:
        with torch.device("meta"):
            yield
    finally:
        torch.use_deterministic_algorithms(False)
        torch.set_default_dtype(torch.float32)


def test_global_settings_change_no_stored_tensor(url: str) -> None:
    def results() -> list[tuple[Any, ...]]:
        save_safetensors(tensors, path := f"{url}/model")
        loaded = [tensor for mmap in (False, True) for tensor in load_safetensors(path, mmap=mmap).values()]
        file = SafeOpen(path, backend="pread")
        loaded += [file.get_slice(name)[index] for name in tensors for index in (S[1:], S[:, :2])]
        return [facts(tensor) for tensor in (*loaded, file.get_slice("F32")[:, [1, 0]])]

    tensors = {name: matrix.T for name, matrix in of_each_type().items()}
    with unusual_settings():
        found = results()
    assert found == results()


@pytest.mark.parametrize("kind", ["files", "tar", "parquet"])
def test_global_settings_change_no_order(tmp_path: Path, kind: str) -> None:
    def orders() -> Iterator[list[Any]]:
        subset = torch.utils.data.Subset(torch.utils.data.Subset(whole, range(3, 50)), range(0, 40, 2))
        for dataset, shuffle in itertools.product((whole, subset), (False, True)):
            before, after = PrefetchSampler(dataset, 2, 1, shuffle), PrefetchSampler(dataset, 3, 0, shuffle)
            yield list(itertools.islice(before, 4))
            after.load_state_dict(before.state_dict())
            yield list(after)
            stream = IterableDataset(dataset, batch_size=4, shuffle=shuffle)
            yield list(stream)
            yield list(DataLoader(dataset, 4, shuffle, collate_fn=list))
        yield list(DataLoader(stream, 4, collate_fn=list, num_workers=2))

    whole = make(kind, str(tmp_path))
    with unusual_settings():
        found = list(orders())
    assert found == list(orders())
