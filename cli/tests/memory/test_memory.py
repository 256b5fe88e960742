"""The scenarios that CI runs: fixed seeds, and those of faults that were found."""

import pytest
from testkit.processes import isolate_environment

from rig import measure
from scenarios import KIB, MIB, SMALL, Load, Node, Scenario, generate

SCENARIOS = {
    # Huge pages and the heap replace each other.
    "rows-between-streams": Scenario(
        "mount",
        192 * MIB,
        ((Load("files", 4, 40 * MIB),), (Load("rows", 11_000, 12 * KIB),), (Load("files", 4, 50 * MIB),)),
    ),
    # An aligned buffer does not fit into the hole of an equal one.
    "equal-files": Scenario("mount", 192 * MIB, ((Load("files", 2000, 200 * KIB, threads=32),),), node=Node(64 * MIB)),
    "many-cpus": Scenario(
        "mount",
        64 * MIB,
        (
            (Load("writes", 4, 32 * MIB),),
            (Load("files", 800, 112 * KIB, threads=64),),
            (Load("files", 16, 8 * MIB, threads=16),),
        ),
        cpus=128,
        node=Node(64 * MIB),
    ),
    # A connection keeps the buffer of its last upload.
    "many-uploaders": Scenario("gateway", 40 * MIB, ((Load("writes", 2400, 47_000, threads=600),),), is_s3=True),
    # The buffers of all connections grow at once.
    "long-uploads": Scenario("gateway", 64 * MIB, ((Load("writes", 700, 600 * KIB, threads=700),),)),
    # Together they have both doors, both transports, each kind of load, and a node without a disk and with a quota.
    **{f"seed-{seed}": generate(seed, SMALL) for seed in (0, 17, 19)},
}


@pytest.mark.parametrize("name", SCENARIOS)
def test_each_process_keeps_its_promise(name: str) -> None:
    isolate_environment()
    peaks = measure(SCENARIOS[name])
    print(*peaks, sep=", ")
    assert not any(peak.is_broken for peak in peaks), SCENARIOS[name]
