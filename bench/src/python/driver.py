"""The Python side of `millpond-bench python`. It reads one request in JSON from each line, and answers with one line.

The answer has the seconds of the measured part, its bytes and operations, and a digest of the data.
"""

import functools
import json
import os
import sys
import time
import warnings
import zlib
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import boto3
import botocore.config
import millpond
import millpond.torch
import s3fs
import safetensors.torch
import torch

Answer = dict[str, float]

MIB = 1 << 20
# Requests that each worker of boto3 and s3fs has in flight.
AT_ONCE = 16


def digest(data: bytes | memoryview, is_verifying: bool) -> int:
    """Returns a checksum of all bytes; in measured runs only of the ends, because it takes longer than the read."""
    return zlib.crc32(data) if is_verifying else zlib.crc32(data[-8:], zlib.crc32(data[:8]))


class StoreDataset(torch.utils.data.Dataset[tuple[int, int]]):
    """The objects below a prefix, of which a batch is read at the same time."""

    def __init__(self, library: str, store: dict[str, str], path: str, transform: Callable[[Any], Any]) -> None:
        self.library, self.store, self.transform = library, store, transform
        self.paths: list[str] = sorted(self.file_system().find(path))

    def file_system(self) -> Any:
        keys = {"key": self.store["access_key_id"], "secret": self.store["secret_access_key"]}
        return s3fs.S3FileSystem(endpoint_url=self.store["endpoint"], **keys)

    @functools.cached_property
    def read(self) -> Callable[[list[str]], list[bytes]]:
        """Connects. Each worker does that itself, after the fork."""
        if self.library == "s3fs":
            file_system = self.file_system()
            return lambda paths: list(file_system.cat_ranges(paths, None, None, batch_size=AT_ONCE))
        keys = {f"aws_{name}": self.store[name] for name in ("access_key_id", "secret_access_key")}
        config = botocore.config.Config(max_pool_connections=AT_ONCE, region_name="us-east-1")
        client = boto3.session.Session(**keys).client("s3", endpoint_url=self.store["endpoint"], config=config)
        threads = ThreadPoolExecutor(AT_ONCE)

        def get(path: str) -> bytes:
            bucket, _, key = path.partition("/")
            return bytes(client.get_object(Bucket=bucket, Key=key)["Body"].read())

        return lambda paths: list(threads.map(get, paths))

    def __len__(self) -> int:
        return len(self.paths)

    def __getitems__(self, indexes: Sequence[int]) -> list[Any]:
        return [self.transform({"data": data}) for data in self.read([self.paths[index] for index in indexes])]


class Driver:
    """Each method answers the requests with its name."""

    def __init__(self) -> None:
        self.loaders: dict[str, torch.utils.data.DataLoader[Any]] = {}

    def configure(self, options: dict[str, Any]) -> Answer:
        """Ends the workers and connections of the last case."""
        self.loaders.clear()
        millpond.disconnect()
        millpond.configure(**options)
        return {}

    def epoch(
        self, source: str, batch_size: int, workers: int, step: float, is_verifying: bool, store: dict[str, str]
    ) -> Answer:
        """Takes all batches of a directory, and waits `step` seconds after each, as an accelerator would."""
        if is_verifying or source not in self.loaders:
            self.loaders[source] = make_loader(source, batch_size, workers, is_verifying, store)
        loader = self.loaders.pop(source) if is_verifying else self.loaders[source]
        answer, started = {"bytes": 0, "ops": 0, "digest": 0}, time.perf_counter()
        for number, (sizes, digests) in enumerate(loader):
            # MLPerf Storage leaves out the wait for the first batch.
            if step and number == 0:
                started = time.perf_counter()
            answer["bytes"] += int(sizes.sum())
            answer["ops"] += len(sizes)
            answer["digest"] += int(digests.sum())
            time.sleep(step * len(sizes) / batch_size)
        return {**answer, "seconds": time.perf_counter() - started}

    def sequential(self, source: str, is_verifying: bool) -> Answer:
        """Reads a file from its start to its end, 1 MiB at a time."""
        buffer, size, total, started = memoryview(bytearray(MIB)), 0, 0, time.perf_counter()
        with millpond.open(source, "rb") as file:
            while count := file.readinto(buffer):
                size += count
                total += digest(buffer[:count], is_verifying)
        return {"seconds": time.perf_counter() - started, "bytes": size, "ops": size // MIB, "digest": total}

    def write_model(self, path: str, size: int) -> Answer:
        """Writes a safetensors file with the shapes of a transformer's layers, of about `size` bytes."""
        shapes = [(2048, 2048)] * 4 + [(5632, 2048)] * 3 + [(2048,)] * 2
        tensors: dict[str, torch.Tensor] = {}
        while sum(tensor.nbytes for tensor in tensors.values()) < size:
            bits = torch.randint(1 << 14, shapes[len(tensors) % len(shapes)], dtype=torch.int16)
            tensors[f"layers.{len(tensors):03}"] = bits.view(torch.bfloat16)
        safetensors.torch.save_file(tensors, path)
        return {}

    def load_model(self, source: str, way: str, is_verifying: bool) -> Answer:
        started = time.perf_counter()
        if way in ("default", "no-mmap"):
            tensors = millpond.torch.load_safetensors(source, mmap=way == "default")
        else:
            # `load_file` only maps the file, and reads nothing until the tensors are used.
            tensors = safetensors.torch.load_file(source)
            if way == "copied":
                tensors = {name: tensor.clone() for name, tensor in tensors.items()}
            else:
                for tensor in tensors.values():
                    tensor.view(torch.int64).sum()
        seconds = time.perf_counter() - started
        contents = [tensor.reshape(-1).view(torch.uint8).numpy().data for tensor in tensors.values()]
        total = sum(digest(content, is_verifying) for content in contents)
        return {"seconds": seconds, "bytes": sum(map(len, contents)), "ops": 1, "digest": total}


def make_loader(
    source: str, batch_size: int, workers: int, is_verifying: bool, store: dict[str, str]
) -> torch.utils.data.DataLoader[Any]:
    def transform(sample: dict[str, Any]) -> tuple[int, int]:
        return len(sample["data"]), digest(sample["data"], is_verifying)

    arguments: dict[str, Any] = {"num_workers": workers, "persistent_workers": True, "multiprocessing_context": "fork"}
    library, _, path = source.partition("://")
    if library in ("boto3", "s3fs"):
        return torch.utils.data.DataLoader(StoreDataset(library, store, path, transform), batch_size, True, **arguments)
    return millpond.torch.DataLoader(millpond.torch.FileDataset(source, transform), batch_size, True, **arguments)


def main() -> None:
    warnings.simplefilter("ignore")
    # Libraries may print too.
    answers, driver = os.fdopen(os.dup(1), "w", 1), Driver()
    os.dup2(2, 1)
    print("{}", file=answers)
    for line in sys.stdin:
        name, arguments = json.loads(line)
        print(json.dumps(getattr(driver, name)(**arguments)), file=answers)


if __name__ == "__main__":
    main()
