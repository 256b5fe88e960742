"""Processes on two hosts share one cache of `huggingface_hub` on a mount."""

import hashlib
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
from testkit.processes import Process, program

pytest.importorskip("huggingface_hub")

FILES = {f"shard-{number}.bin": noise(300_000, number) for number in range(4)}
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
            flags = ("--locks=cluster", "--state-dir=state", "--memory-limit=256MiB")
            mount = (program("millpond"), "mount", f"{cluster.address}/{name}", "mount", *flags)
            Process(cleanup, tmp_path / host, *mount).ready()
        sums = [hashlib.sha256(data).hexdigest() for data in FILES.values()]
        assert list(pool.map(download, "aab")) == [sums] * 3
    assert downloads == dict.fromkeys(FILES, 1)
