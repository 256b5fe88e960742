"""Checkpoints, safetensors, and reads into tensors."""

import json
from pathlib import Path
from typing import Any

import millpond
import pytest
from scripts import MIB, noise, run_python, write_script
from servers import LakeCluster
from testkit.processes import wait_until

torch = pytest.importorskip("torch")

import millpond.torch  # noqa: E402
import safetensors.torch  # noqa: E402
from millpond.torch import _safetensors_load  # noqa: E402
from millpond.torch._safetensors_format import DTYPES  # noqa: E402


def as_bytes(tensors: dict[str, Any]) -> dict[str, tuple[Any, ...]]:
    def content(tensor: Any) -> bytes:
        return bytes(tensor.contiguous().reshape(-1).view(torch.uint8).numpy()) if tensor.numel() else b""

    return {name: (tensor.dtype, tensor.shape, content(tensor)) for name, tensor in tensors.items()}


@pytest.fixture(scope="module")
def tensors() -> dict[str, Any]:
    def random(size: int, dtype: Any) -> Any:
        return torch.frombuffer(bytearray(noise(size, size)), dtype=torch.uint8).view(dtype)

    made = {name: random(48, dtype).reshape(3, -1) for name, dtype in DTYPES.items() if name != "BOOL"}
    made |= {"bool": torch.tensor([True, False]), "scalar": torch.tensor(1.5), "empty": torch.zeros(0, 3)}
    return made | {"long ü": random(3 * MIB + 2, torch.bfloat16), "longer": random(5 * MIB, torch.float32)}


@pytest.fixture
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_safetensors_load, "_CHUNK", 100_000)


@pytest.mark.usefixtures("small_chunks")
def test_safetensors_files_are_those_of_the_safetensors_package(
    directory: str, tmp_path: Path, tensors: dict[str, Any]
) -> None:
    safetensors.torch.save_file(tensors, tmp_path / "theirs", {"step": "7"})
    millpond.write(f"{directory}/copy", (tmp_path / "theirs").read_bytes())
    for mmap in (False, True):
        assert as_bytes(millpond.torch.load_safetensors(f"{directory}/copy", mmap=mmap)) == as_bytes(tensors)
    with_views = tensors | {"transposed": tensors["F32"].T, "tied": tensors["F32"]}
    millpond.torch.save_safetensors(with_views, f"{directory}/ours", {"step": "7"})
    (tmp_path / "back").write_bytes(millpond.read(f"{directory}/ours"))
    assert as_bytes(safetensors.torch.load_file(tmp_path / "back")) == as_bytes(with_views)
    assert safetensors.safe_open(tmp_path / "back", "pt").metadata() == {"step": "7"}


@pytest.mark.usefixtures("small_chunks")
def test_the_way_to_a_gpu_gives_the_same_tensors(
    url: str, tensors: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    class SlowDevice(_safetensors_load._Staging):
        """Copies as late as a GPU may: when the loader waits for it. A buffer that is reused too early shows."""

        def __init__(self, device: Any) -> None:
            super().__init__(device)
            self.is_needed = True

        def begin_copies(self, buffer: Any, parts: list[Any]) -> None:
            def synchronize() -> None:
                immediate = staging(self._device)
                immediate.begin_copies(buffer, parts)
                copies.append(buffer.data_ptr())

            self._copying.append((buffer, type("Event", (), {"synchronize": staticmethod(synchronize)})))

    staging, copies = _safetensors_load._Staging, []
    millpond.torch.save_safetensors(tensors, f"{url}/model")
    assert millpond.torch.load_safetensors(f"{url}/model", "meta")["longer"].is_meta
    monkeypatch.setattr(_safetensors_load, "_Staging", SlowDevice)
    assert as_bytes(millpond.torch.load_safetensors(f"{url}/model", pin_memory=True)) == as_bytes(tensors)
    assert len(copies) > 80
    assert len(set(copies)) == 16


def test_cached_tensors_are_mapped_and_can_be_changed_in_one_process_alone(
    cluster: LakeCluster, url: str, tensors: dict[str, Any]
) -> None:
    def is_mapped(tensor: Any) -> bool:
        lines = [line for line in Path("/proc/self/maps").read_text().splitlines() if str(cluster.dir) in line]
        ranges = ([int(address, 16) for address in line.split()[0].split("-")] for line in lines)
        return any(start <= tensor.data_ptr() < end for start, end in ranges)

    millpond.torch.save_safetensors(tensors, path := f"{url}/model")
    millpond.load(path)
    wait_until(lambda: is_mapped(millpond.torch.load_safetensors(path)["longer"]))
    changed = millpond.torch.load_safetensors(path)["longer"].zero_()
    assert as_bytes(millpond.torch.load_safetensors(path)) == as_bytes(tensors)
    assert not changed.any()
    assert not is_mapped(millpond.torch.load_safetensors(path, mmap=False)["longer"])


def test_tensors_that_are_not_aligned_are_loaded(directory: str) -> None:
    header = {"a": FOUR_BYTES | {"shape": [1], "data_offsets": [0, 1]}}
    header["b"] = {"dtype": "I32", "shape": [], "data_offsets": [1, 5]}
    millpond.write(f"{directory}/model", with_header(json.dumps(header).ljust(200).encode(), bytes([1, 2, 0, 0, 0])))
    loaded = millpond.torch.load_safetensors(f"{directory}/model")
    assert (loaded["a"].item(), loaded["b"].item(), loaded["b"].data_ptr() % 4) == (1, 2, 0)


def test_only_the_named_tensors_are_read(url: str, tensors: dict[str, Any], capsys: pytest.CaptureFixture[str]) -> None:
    millpond.torch.save_safetensors(tensors, f"{url}/model")
    before = millpond.stats()
    loaded = millpond.torch.load_safetensors(f"{url}/model", names=["I8", "F64"], progress=True, pin_memory=True)
    assert as_bytes(loaded) == as_bytes({name: tensors[name] for name in ("F64", "I8")})
    assert millpond.stats().store - before.store < 10_000
    assert "100%" in capsys.readouterr().err
    with pytest.raises(KeyError, match="has no tensor 'none'"):
        millpond.torch.load_safetensors(f"{url}/model", names=["none"])


def with_header(header: object, data: bytes = bytes(4)) -> bytes:
    text = header if isinstance(header, bytes) else json.dumps(header).encode()
    return len(text).to_bytes(8, "little") + text + data


FOUR_BYTES = {"dtype": "U8", "shape": [4], "data_offsets": [0, 4]}


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "length of a header"),
        (b"version https://git-lfs.github.com/spec/v1", "length of a header"),
        (with_header(b"[" * 100_000), "header cannot be read"),
        (with_header([]), "header cannot be read"),
        (with_header({"a": FOUR_BYTES}, b"12"), "describes 4 bytes of data, but it has 2"),
        (with_header({"a": FOUR_BYTES, "b": FOUR_BYTES}), "does not begin where"),
        (with_header({"a": FOUR_BYTES | {"shape": [1 << 40]}}), "does not fit"),
        (with_header({"a": FOUR_BYTES | {"shape": [-2, -2]}}), "no sizes"),
        (with_header({"a": FOUR_BYTES | {"dtype": "F6_E2M3"}}), "type F6_E2M3"),
    ],
    ids=range(9),
)
def test_a_damaged_safetensors_file_is_named(url: str, content: bytes, cause: str) -> None:
    millpond.write(f"{url}/model", content)
    with pytest.raises(ValueError, match=f"{url}/model is no complete safetensors file: .*{cause}"):
        millpond.torch.load_safetensors(f"{url}/model")


def test_a_failed_save_keeps_the_last_checkpoint(directory: str) -> None:
    millpond.torch.save({"weight": torch.ones(3 * MIB)}, path := f"{directory}/runs/last.pt")
    with pytest.raises(Exception, match=r"pickle|local object"):
        millpond.torch.save({"weight": torch.zeros(3), "hook": lambda: None}, path)
    assert millpond.torch.load(path, "cpu", mmap=True)["weight"].sum() == 3 * MIB
    assert millpond.listdir(f"{directory}/runs") == ["last.pt"]


def test_arrays_and_tensors_are_read_into(directory: str) -> None:
    values = torch.arange(12, dtype=torch.bfloat16).reshape(3, 4)
    millpond.write(path := f"{directory}/values", values)
    tensor, array = torch.zeros(3, 4, dtype=torch.bfloat16, requires_grad=True), torch.zeros(2, 3).numpy()
    assert (millpond.readinto(path, tensor), millpond.readinto(path, array)) == (24, 24)
    assert torch.equal(tensor, values)
    assert array.tobytes() == millpond.read(path)
    with pytest.raises(BufferError, match="not contiguous"):
        millpond.readinto(path, values.T)


TWO_RANKS = """
    import os, sys
    import torch, torch.distributed as dist, torch.distributed.checkpoint as dcp
    from torch.distributed.tensor import Shard, distribute_tensor, init_device_mesh
    import millpond.torch

    def train(rank, url, meeting):
        dist.init_process_group("gloo", f"file://{meeting}", rank=rank, world_size=2)
        weight = distribute_tensor(torch.arange(64.0).reshape(8, 8), init_device_mesh("cpu", (2,)), [Shard(0)])
        loader = millpond.torch.DataLoader(millpond.torch.FileDataset(f"{url}/train"))
        assert next(iter(loader))["name"] == [str(rank)]
        state = {"weight": weight, "loader": loader}
        dcp.async_save(state, storage_writer=millpond.torch.CheckpointWriter(f"{url}/step-1")).result()
        dcp.save(state, checkpoint_id=f"{url}/through-fsspec")
        dist.destroy_process_group()

    url = sys.argv[1]
    torch.multiprocessing.start_processes(train, (url, sys.argv[2]), 2, start_method="fork")
    reader = millpond.torch.CheckpointReader(f"{url}/step-1")
    for source in ({"storage_reader": reader}, {"checkpoint_id": f"{url}/through-fsspec"}):
        state = {"weight": torch.zeros(8, 8), "loader": {"position": 0}}
        dcp.load(state, **source)
        print(state["weight"].sum().item(), state["loader"])
"""


@pytest.mark.long
def test_a_checkpoint_of_two_ranks_is_loaded_by_one(url: str, tmp_path: Path) -> None:
    for number in range(4):
        millpond.write(f"{url}/train/{number}", b"")
    output = run_python(write_script(tmp_path, TWO_RANKS), url, tmp_path / "meeting", GLOO_SOCKET_IFNAME="lo")
    assert output.splitlines()[-2:] == ["2016.0 {'position': 1}"] * 2
    assert millpond.listdir(f"{url}/step-1") == [".metadata", "__0_0.distcp", "__1_0.distcp"]
