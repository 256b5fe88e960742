"""Loads safetensors files in parallel chunks.

The client's threads read several chunks at a time. This thread takes them in order, and starts their copies to the
device.
"""

from __future__ import annotations

import collections
import dataclasses
from collections.abc import Callable, Iterable, Iterator

import torch

from millpond import _native
from millpond._buffers import as_buffer, plain_dtype
from millpond._options import Options
from millpond._progress import progress_bar
from millpond._urls import AnyPath, as_url, local_path
from millpond.torch._safetensors_format import StoredTensor, tensor_bytes
from millpond.torch._safetensors_source import CachedFile, LocalFile, read_header

# Chunks end at multiples of this size in the file, so that they cover whole blocks.
_CHUNK = 16 << 20
# Chunks that are being read or copied at a time.
_AT_ONCE = 16
# Bytes of neighbouring tensors that share a mapping, and so stay mapped until the last of them is dropped.
_MAPPING = 256 << 20


def load_safetensors(
    path: AnyPath,
    device: str | int | torch.device = "cpu",
    *,
    names: Iterable[str] | None = None,
    mmap: bool = True,
    pin_memory: bool = False,
    progress: bool = False,
    options: Options | None = None,
) -> dict[str, torch.Tensor]:
    """Returns the tensors of a safetensors file on `device`; with `names` only those, and nothing else is read.

    Chunks of the file are read in parallel. For a GPU they go to at most 256 MiB of pinned memory, and on to the device
    while the next ones arrive. For the CPU they go into the tensors, which `pin_memory` allocates in pinned memory.

    CPU tensors that nodes on this host have cached are verified and mapped instead, as the safetensors package maps a
    local file. They can be written, and share their memory with other processes until then. `mmap=False` copies them.

    >>> millpond.torch.save_safetensors({"weight": torch.ones(2), "bias": torch.zeros(1)}, f"{url}/model.safetensors")
    >>> millpond.torch.load_safetensors(f"{url}/model.safetensors", device="cpu")
    {'bias': tensor([0.]), 'weight': tensor([1., 1.])}
    """
    target = torch.device(device)
    # A device that does not exist fails here, before anything is read.
    torch.empty(0, device=target)
    url = as_url(path)
    file = LocalFile(local_path(path)) if url is None else CachedFile(url, options)
    data_start, stored, _ = read_header(file)
    if names is not None:
        wanted = {names} if isinstance(names, str) else set(names)
        if missing := sorted(wanted - {tensor.name for tensor in stored}):
            raise KeyError(f"{file.name} has no tensor {missing[0]!r}")
        stored = [tensor for tensor in stored if tensor.name in wanted]
    return load_tensors(file, data_start, stored, target, mmap=mmap, pin_memory=pin_memory, progress=progress)


def load_tensors(
    file: CachedFile | LocalFile,
    data_start: int,
    stored: list[StoredTensor],
    target: torch.device,
    *,
    mmap: bool,
    pin_memory: bool = False,
    progress: bool = False,
) -> dict[str, torch.Tensor]:
    """Returns some tensors of an open file, which are given in its order."""
    is_pinned = pin_memory and target.type == "cpu" and _can_pin()
    tensors: dict[str, torch.Tensor] = {}
    with progress_bar(progress, "Loading", sum(each.end - each.start for each in stored), "B") as advance:
        for run in _runs(stored, data_start) if mmap and target.type == "cpu" and not pin_memory else ():
            mapped = _map(file, run, data_start)
            tensors.update(mapped)
            advance(sum(tensor.nbytes for tensor in mapped.values()))
        to_read = [each for each in stored if each.name not in tensors]
        for each in to_read:
            # With deterministic algorithms, PyTorch fills new tensors.
            plain = torch.empty(each.shape, dtype=plain_dtype(each.dtype), device=target, pin_memory=is_pinned)
            tensors[each.name] = plain.view(each.dtype)
        _fill(file, _chunks(to_read, tensors, data_start), _Staging(target), advance)
    return {each.name: tensors[each.name] for each in stored}


def _map(file: CachedFile | LocalFile, run: list[StoredTensor], data_start: int) -> dict[str, torch.Tensor]:
    """Returns neighbouring tensors as views of one mapping; none if they cannot be mapped."""
    start = run[0].start
    mapping = file.map(data_start + start, run[-1].end - start)
    if mapping is None:
        return {}
    views = ((each, mapping[each.start - start : each.end - start]) for each in run)
    return {each.name: torch.frombuffer(view, dtype=each.dtype).view(each.shape) for each, view in views}


def _runs(stored: list[StoredTensor], data_start: int) -> Iterator[list[StoredTensor]]:
    """Yields the tensors that can be mapped, in runs without a gap. Those of older writers may not be aligned."""
    run: list[StoredTensor] = []
    for each in stored:
        if each.start == each.end or (data_start + each.start) % each.dtype.itemsize:
            continue
        if run and (each.start != run[-1].end or each.end - run[0].start > _MAPPING):
            yield run
            run = []
        run.append(each)
    if run:
        yield run


@dataclasses.dataclass
class _Chunk:
    """A range of the file, and the parts of tensors that it fills one after another."""

    offset: int
    size: int = 0
    parts: list[torch.Tensor] = dataclasses.field(default_factory=list)


def _chunks(stored: list[StoredTensor], tensors: dict[str, torch.Tensor], data_start: int) -> Iterator[_Chunk]:
    chunk = _Chunk(data_start)
    for each in stored:
        if each.start == each.end:
            continue
        rest, offset = tensor_bytes(tensors[each.name]), data_start + each.start
        if rest.device.type == "cpu":
            _native.use_huge_pages(as_buffer(rest))
        while len(rest):
            if offset != chunk.offset + chunk.size or offset % _CHUNK == 0:
                if chunk.parts:
                    yield chunk
                chunk = _Chunk(offset)
            size = min(len(rest), _CHUNK - offset % _CHUNK)
            chunk.parts.append(rest[:size])
            chunk.size += size
            rest, offset = rest[size:], offset + size
    if chunk.parts:
        yield chunk


class _Staging:
    """Buffers in host memory for tensors on a device. Each is used again when its copies have ended."""

    def __init__(self, device: torch.device) -> None:
        self._device = device
        self.is_needed = device.type != "cpu"
        self._copying: collections.deque[tuple[torch.Tensor, torch.Event | None]] = collections.deque()
        self._count = 0

    def take(self) -> torch.Tensor:
        """Returns a free buffer. Waits for the oldest copy if all are in use."""
        if self._count < _AT_ONCE:
            self._count += 1
            return torch.empty(_CHUNK, dtype=torch.uint8, device="cpu", pin_memory=_can_pin())
        return self._finish_oldest()

    def begin_copies(self, buffer: torch.Tensor, parts: list[torch.Tensor]) -> None:
        offset = 0
        for part in parts:
            part.copy_(buffer[offset : offset + len(part)], non_blocking=True)
            offset += len(part)
        self._copying.append((buffer, _record_event(self._device)))

    def finish(self) -> None:
        while self._copying:
            self._finish_oldest()

    def _finish_oldest(self) -> torch.Tensor:
        buffer, copied = self._copying.popleft()
        if copied is not None:
            copied.synchronize()
        return buffer


def _can_pin() -> bool:
    return torch.cuda.is_available()


def _record_event(device: torch.device) -> torch.Event | None:
    """Returns an event behind the copies so far; None for devices that copy from pageable memory before they return."""
    if device.type != "cuda":
        return None
    return torch.cuda.current_stream(device).record_event()  # type: ignore[no-any-return]


def _fill(
    file: CachedFile | LocalFile, chunks: Iterable[_Chunk], staging: _Staging, advance: Callable[[int], object]
) -> None:
    reading: collections.deque[tuple[_Chunk, torch.Tensor | None, Callable[[], object]]] = collections.deque()

    def finish_oldest() -> None:
        chunk, buffer, wait = reading.popleft()
        wait()
        if buffer is not None:
            staging.begin_copies(buffer, chunk.parts)
        advance(chunk.size)

    try:
        for chunk in chunks:
            # The other buffers are being copied to the device meanwhile.
            if len(reading) >= _AT_ONCE * 3 // 4:
                finish_oldest()
            buffer = staging.take() if staging.is_needed else None
            targets = chunk.parts if buffer is None else [buffer[: chunk.size]]
            reading.append((chunk, buffer, file.begin_read(chunk.offset, [as_buffer(each) for each in targets])))
        while reading:
            finish_oldest()
    finally:
        # After an error or Ctrl-C, this stops the other reads, although a traceback keeps the variables.
        reading.clear()
        staging.finish()
