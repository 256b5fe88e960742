"""Compares every way of listing a random tree with plain paging, on servers that others wrote.

Pages are short, so that a small tree has many. LISTING_SEED chooses another tree.
"""

import base64
import itertools
import json
import os
import random
import re
import socket
import socketserver
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest
from testkit.processes import run, wait_until
from testkit.stores import start_minio, start_seaweedfs

from cluster import GatewayCluster, keys

SEED = int(os.environ.get("LISTING_SEED", "1"))
PAGE = 20

# Servers with real directories sort the second tree otherwise than S3: `-` and `.` precede the slash.
TREES = {
    "classes": (["0", "1", "2", "10", "train"], ["a.png", "b.png", "ü +.png"]),
    "neighbours": (["train", "train-extra", "train.v2", "1", "1-a", "10"], ["a", "train.csv", "1.png"]),
}

# A SeaweedFS that names itself is listed directory by directory, whatever the tree.
CASES = [*itertools.product(["minio", "proxied"], [*TREES, "samples"]), ("seaweed", "neighbours")]


def random_keys() -> list[str]:
    dice = random.Random(SEED)
    found = set()
    for tree, (directories, files) in TREES.items():
        for _ in range(220):
            found.add("/".join([tree, *dice.choices(directories, k=dice.randint(1, 3)), dice.choice(files)]))
    # The first pages of this tree are in S3's order on every server.
    for part, count in (("train", 70), ("train-extra", 30)):
        found.update(f"samples/{part}/{number:02}/{file}" for number in range(count) for file in "ab")
    return sorted(found)


def hide_name(answer: bytes) -> bytes:
    """Keeps SeaweedFS from naming itself, as nginx does."""
    return answer.replace(b"Server: SeaweedFS", b"Server: proxy")


def forget_listing(answer: bytes) -> bytes:
    """Gives MinIO's token the id of a listing that it does not know, as after its restart."""

    def replace_id(token: re.Match[bytes]) -> bytes:
        return base64.b64encode(re.sub(rb",id:.{8}", b",id:00000000", base64.b64decode(token[0])))

    return re.sub(rb"(?<=<NextContinuationToken>)[^<]+(?=<)", replace_id, answer)


def start_proxy(cleanup: ExitStack, endpoint: str, edit: Callable[[bytes], bytes]) -> str:
    """Returns the URL of a proxy that passes all bytes through `edit`."""

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(edit(data))
            target.shutdown(socket.SHUT_WR)

    class Relay(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self) -> None:
            with socket.create_connection(("127.0.0.1", int(endpoint.rsplit(":")[-1]))) as store:
                threading.Thread(target=copy, args=(self.request, store), daemon=True).start()
                copy(store, self.request)

    class Proxy(socketserver.ThreadingTCPServer):
        daemon_threads = True
        request_queue_size = 256

    proxy = cleanup.enter_context(Proxy(("127.0.0.1", 0), Relay))
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    cleanup.callback(proxy.shutdown)
    return f"http://127.0.0.1:{proxy.server_address[1]}"


@dataclass
class Server:
    """A server with the bucket `sets`."""

    cluster: GatewayCluster
    name: str
    options: dict[str, str]

    def client(self) -> Any:
        return self.cluster.client(self.options["endpoint"])

    @cached_property
    def gateways(self) -> list[Any]:
        return [self.cluster.client(), self.cluster.client(self.cluster.node_url)]

    def fill(self) -> None:
        s3 = self.client()
        s3.create_bucket(Bucket="sets")
        # Empty objects need no volume, which a new SeaweedFS sometimes fails to assign.
        for key in random_keys():
            s3.put_object(Bucket="sets", Key=key)

    def paged(self, tree: str) -> list[str]:
        """Returns the keys of `tree` by plain paging, relative to it."""
        found = sorted(keys(self.client(), "sets", f"{tree}/"))
        assert found == [key for key in random_keys() if key.startswith(f"{tree}/")]
        return [key.removeprefix(f"{tree}/") for key in found]

    def add(self, tree: str, use: str, **options: str) -> str:
        """Adds `tree` to the namespace with nothing cached or learned, and returns its name."""
        name = f"{self.name}-{tree}-{use}"
        flags = [f"--option={key}={value}" for key, value in {"page_size": PAGE, **self.options, **options}.items()]
        self.cluster.millpond("mounts", "add", f"/{name}", f"s3://sets/{tree}", "--no-check", *flags)
        wait_until(lambda: all(s3.list_buckets(Prefix=name)["Buckets"] for s3 in self.gateways))
        return name


@pytest.fixture(scope="module")
def minio(cluster: GatewayCluster) -> Server:
    server = Server(cluster, "minio", start_minio(cluster.cleanup, cluster.dir / "minio", *cluster.key.split(":")))
    server.fill()
    return server


@pytest.fixture(scope="module")
def seaweed(cluster: GatewayCluster) -> Server:
    options = start_seaweedfs(cluster.cleanup, cluster.dir / "seaweed", *cluster.key.split(":"))
    server = Server(cluster, "seaweed", options)
    server.fill()
    return server


@pytest.fixture(scope="module")
def proxied(cluster: GatewayCluster, seaweed: Server) -> Server:
    endpoint = start_proxy(cluster.cleanup, seaweed.options["endpoint"], hide_name)
    return Server(cluster, "proxied", {**seaweed.options, "endpoint": endpoint})


@pytest.fixture
def server(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


@pytest.fixture(scope="module")
def mounted(cluster: GatewayCluster) -> Path:
    return cluster.mount("/", "--read-only", name="listings")


def find(directory: Path) -> list[str]:
    wait_until(directory.exists, "the mount knows of the store")
    return sorted(run("find", directory, "-type", "f", "-printf", "%P\\n").splitlines())


def count_files(cluster: GatewayCluster, name: str) -> int:
    [total] = json.loads(cluster.millpond("du", "--summarize", "-o", "json", f"/{name}"))
    return int(total["files"])


def page_in_turns(gateways: list[Any], **query: object) -> list[str]:
    """Lists keys and common prefixes, with each page from the next gateway."""
    found = []
    for s3 in itertools.cycle(gateways):
        page = s3.list_objects_v2(**query)
        objects = [entry["Key"] for entry in page.get("Contents", [])]
        found += sorted(objects + [entry["Prefix"] for entry in page.get("CommonPrefixes", [])])
        if not page["IsTruncated"]:
            break
        query["ContinuationToken"] = page["NextContinuationToken"]
    return found


@pytest.mark.parametrize(("server", "tree"), CASES, indirect=["server"])
def test_loads_and_walks_show_every_file(cluster: GatewayCluster, server: Server, mounted: Path, tree: str) -> None:
    expected = server.paged(tree)
    assert find(mounted / server.add(tree, "find")) == expected
    name = server.add(tree, "load", cache_profile="dataset")
    assert count_files(cluster, name) == len(expected)
    # The second load lists the whole tree before anything else.
    for _ in range(2):
        assert f" of {len(expected)} files" in cluster.millpond("load", f"/{name}", "--metadata-only", "--wait")
    assert find(mounted / name) == expected


@pytest.mark.parametrize(("server", "tree"), CASES, indirect=["server"])
def test_gateways_show_every_key_in_order(server: Server, tree: str) -> None:
    stored = server.paged(tree)
    gateways = server.gateways
    middle = random.Random(SEED).choice(stored)
    for number, (prefix, after) in enumerate([("", ""), ("train", ""), ("1", ""), ("", "1"), ("", middle)]):
        name = server.add(tree, f"keys-{number}")
        found = page_in_turns(gateways, Bucket=name, Prefix=prefix, StartAfter=after, MaxKeys=PAGE)
        assert found == [key for key in stored if key.startswith(prefix) and key > after], (prefix, after)
    found = page_in_turns(gateways, Bucket=server.add(tree, "top"), Delimiter="/", MaxKeys=1)
    assert found == sorted({key.split("/")[0] + "/" for key in stored})


# MinIO cannot have this option: it also ends a listing that continues at a real key, as one does after a pause.
def test_guessed_ranges_lose_nothing_where_they_meet(cluster: GatewayCluster, proxied: Server) -> None:
    name = proxied.add("classes", "guess", cache_profile="dataset", list_from_any_key="true")
    for _ in range(2):
        cluster.millpond("load", f"/{name}", "--metadata-only", "--wait")
    assert count_files(cluster, name) == len(proxied.paged("classes"))


def test_a_listing_that_the_server_ends_early_is_completed(cluster: GatewayCluster, minio: Server) -> None:
    endpoint = start_proxy(cluster.cleanup, minio.options["endpoint"], forget_listing)
    server = Server(cluster, "forgetful", {**minio.options, "endpoint": endpoint})
    expected = minio.paged("samples")
    assert len(page_in_turns([server.client()], Bucket="sets", Prefix="samples/", MaxKeys=PAGE)) < len(expected)
    name = server.add("samples", "load", cache_profile="dataset")
    for _ in range(2):
        cluster.millpond("load", f"/{name}", "--metadata-only", "--wait")
    assert count_files(cluster, name) == len(expected)
    assert page_in_turns(server.gateways, Bucket=name, MaxKeys=PAGE) == expected


def test_sync_deletes_only_what_the_store_lacks(cluster: GatewayCluster, minio: Server, tmp_path: Path) -> None:
    s3 = minio.client()
    for key in ("old", "was-a-file"):
        s3.put_object(Bucket="sets", Key=f"synced/{key}", Body=b"x")
    name = minio.add("synced", "sync", cache_profile="dataset")
    cluster.millpond("load", f"/{name}", "--wait")
    s3.delete_object(Bucket="sets", Key="synced/was-a-file")
    unseen = ["new", "new-directory/x", "was-a-file/x"]
    for key in unseen:
        s3.put_object(Bucket="sets", Key=f"synced/{key}", Body=b"x")
    for key in [*unseen, "surplus", "surplus-directory/x"]:
        (tmp_path / key).parent.mkdir(exist_ok=True)
        (tmp_path / key).write_text("outdated")
    cluster.millpond("fs", "sync", f"/{name}", f"file://{tmp_path}", "--delete")
    assert find(tmp_path) == sorted([*unseen, "old"])
    assert all((tmp_path / key).read_text() == "x" for key in unseen)
