"""The memory and the sockets that the package takes from its process."""

import json
from pathlib import Path

import millpond
import pytest
from scripts import MIB, run_python, write_script
from servers import LakeCluster

SOCKETS = """
    import json, os, resource, sys
    from concurrent.futures import ThreadPoolExecutor
    import millpond

    def read_all(label):
        options = millpond.Options(store=json.loads(sys.argv[2]), label=label)
        assert millpond.read_many([f"{sys.argv[1]}/{n}" for n in range(40)], options=options) == [b"x"] * 40

    resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
    # Each label has a client of its own, as each bucket has.
    list(map(read_all, "abcdefgh"))
    print(len(os.listdir("/proc/self/fd")))
    list(ThreadPoolExecutor(8).map(read_all, "ijklmnop"))
"""


def test_many_stores_leave_the_program_half_of_its_descriptors(cluster: LakeCluster, url: str, tmp_path: Path) -> None:
    for number in range(40):
        millpond.write(f"{url}/{number}", b"x")
    script, direct = write_script(tmp_path, SOCKETS), cluster.in_store(url)[0]
    assert int(run_python(script, direct, json.dumps(cluster.store.options))) <= 64


MEMORY = """
    import random, re, sys
    from concurrent.futures import ThreadPoolExecutor
    import millpond

    def peak():
        return int(re.search(r"VmHWM:\\s+(\\d+)", open("/proc/self/status").read())[1]) << 10

    def read_rows(size):
        with millpond.open(f"{url}/table", "rb", buffering=0) as file:
            for _ in range(limit // size // 6):
                file.seek(random.randrange(1 << 18) * size)
                file.read(size)

    def read_file(name):
        with millpond.open(f"{url}/{name}", "rb") as file:
            while file.read(1 << 20):
                pass

    url, limit = sys.argv[1], int(sys.argv[2])
    millpond.configure(memory=limit, local_socket=False)
    millpond.read(f"{url}/table", 0, 1)
    before = peak()
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(read_rows, [128 << 10] * 8))
        list(pool.map(read_file, [f"long/{n}" for n in range(8)]))
        list(pool.map(read_file, [f"short/{n}" for n in range(limit // 150_000)]))
        list(pool.map(read_rows, [12 << 10] * 8))
        list(pool.map(read_file, [f"long/{n}" for n in range(8)]))
    print(peak() - before)
"""


@pytest.mark.long
@pytest.mark.parametrize("limit", [48 * MIB, 128 * MIB])
def test_a_process_stays_within_its_memory(cluster: LakeCluster, tmp_path: Path, limit: int) -> None:
    store = tmp_path / "store"
    sizes = {"table": 64 << 30}
    sizes |= {f"long/{number}": limit // 4 for number in range(8)}
    sizes |= {f"short/{number}": 200_000 for number in range(limit // 150_000)}
    for name, size in sizes.items():
        (store / name).parent.mkdir(parents=True, exist_ok=True)
        with (store / name).open("wb") as file:
            file.truncate(size)
    url = cluster.add_store(f"memory-{limit}", f"file://{store}")
    assert int(run_python(write_script(tmp_path, MEMORY), url, limit)) <= limit + 64 * MIB
