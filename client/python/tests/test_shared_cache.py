"""Processes on two hosts share caches and other working directories through their mounts."""

import hashlib
import json
import textwrap
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from scripts import noise, run_python, write_script
from servers import LakeCluster
from testkit.processes import Process, program, run

pytest.importorskip("huggingface_hub")

FILES = {f"shard-{number}.bin": noise(300_000, number) for number in range(4)}
SUMS = {name: hashlib.sha256(data).hexdigest() for name, data in FILES.items()}
DOWNLOAD = """
    import hashlib, pathlib, sys, time
    from huggingface_hub import hf_hub_download

    cache, arrivals, *names = sys.argv[1:]
    with open(arrivals, "a") as file:
        file.write("x")
    while pathlib.Path(arrivals).read_text() != "xxx":
        time.sleep(0.001)
    for name in names:
        path = pathlib.Path(hf_hub_download("team/model", name, cache_dir=cache))
        print(hashlib.sha256(path.read_bytes()).hexdigest())
"""


@pytest.fixture
def hub() -> Iterator[tuple[str, Counter[str]]]:
    """The URL of a hub that has `FILES`, and the number of downloads of each."""
    downloads: Counter[str] = Counter()

    class Handler(BaseHTTPRequestHandler):
        def do_HEAD(self) -> None:
            data = FILES.get(Path(self.path).name)
            self.send_response(404 if data is None else 200)
            self.send_header("X-Repo-Commit", "a" * 40)
            self.send_header("ETag", f'"{hashlib.sha256(data or b"").hexdigest()}"')
            self.send_header("Content-Length", str(len(data or b"")))
            self.end_headers()

        def do_GET(self) -> None:
            if self.path.startswith("/api/models/"):
                self.send_response(200)
                self.end_headers()
                tree = [{"type": "file", "path": name, "size": len(FILES[name]), "oid": SUMS[name]} for name in FILES]
                model = {"id": "team/model", "sha": "a" * 40, "siblings": [{"rfilename": name} for name in FILES]}
                self.wfile.write(json.dumps(tree if "/tree/" in self.path else model).encode())
                return
            self.do_HEAD()
            if (name := Path(self.path).name) in FILES:
                downloads[name] += 1
                self.wfile.write(FILES[name])

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}", downloads
        server.shutdown()


@pytest.mark.long
@pytest.mark.parametrize("attributes", ["full", "off"])
def test_three_processes_on_two_hosts(
    cluster: LakeCluster, hub: tuple[str, Counter[str]], tmp_path: Path, attributes: str
) -> None:
    name = f"hub-{attributes}"
    cluster.add_store(name, f"s3://data/{name}", posix_attributes=attributes, **cluster.store.options)
    endpoint, downloads = hub
    script = write_script(tmp_path, DOWNLOAD)

    def download(host: str) -> list[str]:
        cache = tmp_path / host / "mount" / "cache"
        variables = {"HF_ENDPOINT": endpoint, "HF_HOME": str(tmp_path / host / "home")}
        return run_python(script, cache, tmp_path / "arrivals", *FILES, **variables).split()

    with ExitStack() as cleanup, ThreadPoolExecutor() as pool:
        for host in "ab":
            (tmp_path / host / "mount").mkdir(parents=True)
            flags = ("--state-dir=state", "--memory-limit=256MiB")
            mount = (program("millpond"), "mount", f"{cluster.address}/{name}", "mount", *flags)
            Process(cleanup, tmp_path / host, *mount).ready()
        assert list(pool.map(download, "aab")) == [list(SUMS.values())] * 3
    assert downloads == dict.fromkeys(FILES, 1)


@pytest.fixture
def hosts(cluster: LakeCluster, tmp_path: Path) -> Iterator[list[Path]]:
    """A cluster mount with `shared=true`, in two mounts of the whole namespace."""
    name = tmp_path.name
    cluster.add_store(name, f"s3://data/{name}", shared="true", **cluster.store.options)
    with ExitStack() as cleanup:
        for host in "ab":
            (tmp_path / host / "mount").mkdir(parents=True)
            mount = (program("millpond"), "mount", f"{cluster.address}/", "mount", "--state-dir=state")
            Process(cleanup, tmp_path / host, *mount, "--memory-limit=256MiB").ready()
        yield [tmp_path / host / "mount" / name for host in "ab"]


def run_ranks(hosts: list[Path], tmp_path: Path, imports: str, body: str, **variables: str) -> list[str]:
    """Runs `body` in the directories of all `hosts` at the same moment, and returns the outputs."""
    start = f"""
        import os, pathlib, sys, time
        {imports}

        rank, arrivals = int(sys.argv[1]), pathlib.Path(__file__).with_name("arrivals")
        os.chdir(sys.argv[2])
        with arrivals.open("a") as file:
            file.write("x")
        while arrivals.stat().st_size < {len(hosts)}:
            time.sleep(0.005)
    """
    script = write_script(tmp_path, textwrap.dedent(start) + textwrap.dedent(body))

    def run_rank(rank: int) -> str:
        return run_python(script, rank, hosts[rank], HF_HOME=str(hosts[rank] / "hf"), **variables).strip()

    with ThreadPoolExecutor(len(hosts)) as pool:
        return list(pool.map(run_rank, range(len(hosts))))


@pytest.mark.long
def test_snapshot_download(hosts: list[Path], hub: tuple[str, Counter[str]], tmp_path: Path) -> None:
    endpoint, downloads = hub
    imports = "import hashlib; from huggingface_hub import snapshot_download"
    body = """
        for path in sorted(pathlib.Path(snapshot_download("team/model")).iterdir()):
            assert path.is_symlink()
            print(hashlib.sha256(path.read_bytes()).hexdigest())
    """
    assert run_ranks(hosts, tmp_path, imports, body, HF_ENDPOINT=endpoint) == ["\n".join(SUMS.values())] * 2
    assert downloads == dict.fromkeys(FILES, 1)


@pytest.mark.long
def test_load_dataset(hosts: list[Path], tmp_path: Path) -> None:
    rows = tmp_path / "rows.csv"
    rows.write_text("n\n" + "".join(f"{n}\n" for n in range(1000)))
    # The library names a lock after the path of its cache, which is the same on real hosts.
    body = f"""
        rows = load_dataset("csv", data_files="{rows}", split="train", cache_dir="/proc/self/cwd/cache")
        print(sum(rows["n"]))
    """
    assert run_ranks(hosts, tmp_path, "from datasets import load_dataset", body) == ["499500"] * 2
    assert len(list(hosts[0].rglob("*.arrow"))) == 1


@pytest.mark.long
def test_four_ranks_of_torch_meet_in_a_file(hosts: list[Path], tmp_path: Path) -> None:
    body = """
        dist.init_process_group("gloo", init_method=f"file://{os.getcwd()}/meeting", rank=rank, world_size=4)
        total = torch.tensor(rank)
        dist.all_reduce(total)
        dist.destroy_process_group()
        print(int(total))
    """
    imports = "import torch, torch.distributed as dist"
    assert run_ranks(hosts * 2, tmp_path, imports, body, GLOO_SOCKET_IFNAME="lo") == ["6"] * 4


@pytest.mark.long
def test_a_venv_of_one_host_runs_on_the_other(hosts: list[Path]) -> None:
    made, seen = (host / "venv" for host in hosts)
    run_python("-m", "venv", "--without-pip", made)
    (made / "bin/tool").write_text(f"#!/bin/sh\n{seen}/bin/python -c 'import sys; print(sys.prefix)'")
    (made / "bin/tool").chmod(0o755)
    assert (seen / "bin/python").is_symlink()
    assert run(seen / "bin/tool").strip() == str(seen)


@pytest.mark.long
def test_filelock_and_sqlite_lose_no_update(hosts: list[Path], tmp_path: Path) -> None:
    body = """
        database, count = sqlite3.connect("db", timeout=200, isolation_level=None), pathlib.Path("count")
        database.execute("create table if not exists numbers (n integer primary key)")
        for _ in range(10):
            print(database.execute("insert into numbers values (null)").lastrowid)
            with filelock.FileLock("count.lock"):
                count.write_text(str(int(count.read_text()) + 1))
    """
    (hosts[0] / "count").write_text("0")
    numbers = " ".join(run_ranks(hosts, tmp_path, "import filelock, sqlite3", body))
    assert sorted(map(int, numbers.split())) == list(range(1, 21))
    assert (hosts[1] / "count").read_text() == "20"
