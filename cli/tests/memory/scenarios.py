"""Turns a seed into processes with memory limits, and the work that they get."""

from dataclasses import dataclass, replace
from random import Random
from typing import Literal, get_args

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30

# files: whole files; rows: random reads of one file; mapped: the same through a mapping;
# writes: new files; stalled: files whose readers stop half-way, until all of them have stopped.
Kind = Literal["files", "rows", "mapped", "writes", "stalled"]
Door = Literal["mount", "gateway"]


@dataclass(frozen=True)
class Load:
    """`count` files or rows of `size` bytes, or of half as many and more unless `is_equal`."""

    kind: Kind
    count: int
    size: int
    is_equal: bool = True
    threads: int = 8
    # The most bytes in one read or write.
    call: int = MIB


@dataclass(frozen=True)
class Node:
    memory: int
    has_disk: bool = True
    has_quota: bool = False
    transport: str = "tcp"
    is_local: bool = False
    # The rate of the network in Mbit/s; 0 for no limit.
    link: int = 0


@dataclass(frozen=True)
class Scenario:
    """The phases run one after the other, and the loads of a phase side by side."""

    door: Door
    limit: int
    phases: tuple[tuple[Load, ...], ...]
    cpus: int = 2
    node: Node | None = None
    is_s3: bool = False
    has_cache_dir: bool = False


@dataclass(frozen=True)
class Scale:
    """Bounds on the work of a scenario."""

    limits: tuple[int, ...]
    max_count: int
    max_size: int
    threads: tuple[int, ...] = (1, 4, 16, 64, 256)


SMALL = Scale(limits=(40, 64, 96), max_count=500, max_size=64 * MIB)
LARGE = Scale(
    limits=(40, 64, 128, 256, 256, 512, 1024), max_count=80_000, max_size=GIB, threads=(1, 4, 16, 64, 256, 900)
)


def generate(seed: int, scale: Scale) -> Scenario:
    random = Random(seed)
    door: Door = random.choice(("mount", "mount", "gateway"))
    limit = random.choice(scale.limits) * MIB
    node = Node(
        memory=max(64, random.choice(scale.limits)) * MIB,
        has_disk=random.random() < 0.5,
        has_quota=random.random() < 0.3,
        transport=random.choice(("tcp", "tcp", "quic")),
        is_local=random.random() < 0.2,
        link=random.choice((0, 0, 0, 1000)),
    )
    has_node = random.random() < 0.6
    # Each phase replaces all that the caches hold.
    volume = max(limit, node.memory * has_node) * 5 // 4
    widths = [random.choice((1, 1, 2)) for _ in range(3)]
    phases = tuple(tuple(draw_load(random, door, volume // width, scale) for _ in range(width)) for width in widths)
    return Scenario(
        door,
        limit,
        phases,
        cpus=random.choice((2, 128)),
        node=node if has_node else None,
        is_s3=random.random() < 0.4,
        has_cache_dir=random.random() < 0.15,
    )


def in_chart(seed: int) -> Scenario:
    """Returns a scenario with the default memory of the Helm chart. Odd seeds have a gateway."""
    random = Random(seed)
    door: Door = get_args(Door)[seed % 2]
    node = Node(memory=3 * GIB, has_disk=random.random() < 0.5)
    loads = (
        Load("rows", 12_000, 128 * KIB, threads=32),
        # Many fills take new pages at once, while the cache frees short buffers.
        Load("rows", 52_000, 16 * KIB),
        Load("files", 16, 256 * MIB, threads=16),
        *(draw_load(random, door, 1280 * MIB, LARGE) for _ in range(2)),
    )
    limit = GIB if door == "mount" else 768 * MIB
    return Scenario(door, limit, tuple((load,) for load in loads), cpus=128, node=node)


def draw_load(random: Random, door: Door, volume: int, scale: Scale) -> Load:
    """Returns a load that moves about `volume` bytes, as far as `scale` allows."""
    kinds: list[Kind] = [kind for kind in get_args(Kind) if door == "mount" or kind != "mapped"]
    kind: Kind = random.choice(["files", "rows", *kinds])
    # Allocators treat buffers below a few MiB in the most different ways.
    size = draw_size(random, random.choice((4 * MIB, scale.max_size)))
    load = Load(
        kind,
        count=min(max(volume // size, 1), scale.max_count),
        size=size,
        is_equal=random.random() < 0.6,
        threads=random.choice(scale.threads),
        call=max(draw_size(random, scale.max_size), volume // scale.max_count),
    )
    if kind == "stalled":
        # All have to be connected at once, and a small gateway lets further ones wait.
        threads = min(load.threads, 256)
        return replace(load, threads=threads, count=threads, size=max(2 * volume // threads, 4 * MIB))
    # Each new file waits for the disk.
    return replace(load, count=min(load.count, scale.max_count // 10)) if kind == "writes" else load


def draw_size(random: Random, most: int) -> int:
    """Returns 1 KiB to `most` bytes: a power of two, one byte more, or any size."""
    power = 1 << random.randint(10, most.bit_length() - 1)
    return min(random.choice((power, power + 1, random.randrange(power, 2 * power))), most)
