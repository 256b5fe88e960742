"""The cluster of all tests, and one bucket for each kind of store."""

import base64
import os
import random
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from cluster import Cluster
from processes import Process, free_ports, is_listening, require, run, wait_until


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("cluster")
    # No program may use the settings of the user, or ask the metadata service of a cloud.
    for name in list(os.environ):
        if name.startswith(("AWS_", "RCLONE_", "MILLPOND_")) or name.upper().endswith("_PROXY"):
            del os.environ[name]
    os.environ.update(HOME=str(directory), AWS_EC2_METADATA_DISABLED="true", AWS_DEFAULT_REGION="us-east-1")
    # A repeated request would hide a failure.
    os.environ["AWS_MAX_ATTEMPTS"] = "1"
    with ExitStack() as cleanup:
        cluster = Cluster(cleanup, directory)
        os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"] = cluster.key.split(":")
        yield cluster


@pytest.fixture
def s3(cluster: Cluster) -> Any:
    return cluster.client()


@pytest.fixture(params=["plain", "sealed", "local", "versioned", "azure"])
def bucket(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(request.param))


@pytest.fixture(scope="session")
def plain(cluster: Cluster) -> str:
    cluster.add_bucket("plain")
    return "plain"


@pytest.fixture(scope="session")
def sealed(cluster: Cluster) -> str:
    cluster.add_bucket("sealed", encryption=cluster.keyset, encrypt_names="true", bind_to="path", compression="zstd")
    return "sealed"


@pytest.fixture(scope="session")
def local(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> str:
    cluster.add_mount("local", f"file://{tmp_path_factory.mktemp('local')}")
    return "local"


@pytest.fixture(scope="session")
def versioned(cluster: Cluster) -> str:
    """Serves a bucket of SeaweedFS with versions. SeaweedFS takes its key from the environment."""
    require("weed")
    names = [f"{server}.port{kind}" for server in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    ports = free_ports(len(names))
    flags = [f"-{name}={port}" for name, port in zip(names, ports, strict=True)]
    flags += ["-dir=.", "-ip=127.0.0.1", "-master.telemetry=false", "-master.peers=none", "-volume.max=32"]
    flags += ["-s3", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]
    server = Process(cluster.cleanup, cluster.dir / "weed", "weed", "-logtostderr", "server", *flags)
    cluster.cleanup.callback(server.child.kill)
    wait_until(lambda: is_listening(ports[0]))
    url = f"http://127.0.0.1:{ports[0]}"
    cluster.client(url).create_bucket(Bucket="history")
    cluster.client(url).put_bucket_versioning(Bucket="history", VersioningConfiguration={"Status": "Enabled"})
    access, secret = cluster.key.split(":")
    cluster.add_mount("versioned", "s3://history", endpoint=url, access_key_id=access, secret_access_key=secret)
    return "versioned"


@pytest.fixture(scope="session")
def azure(cluster: Cluster) -> str:
    require("azurite-blob")
    [port], key = free_ports(1), base64.b64encode(b"the key of the test").decode()
    os.environ["AZURITE_ACCOUNTS"] = f"test:{key}"
    flags = ("--blobPort", port, "--silent", "--disableTelemetry", "--skipApiVersionCheck")
    cluster.cleanup.callback(Process(cluster.cleanup, cluster.dir / "azure", "azurite-blob", *flags).child.kill)
    wait_until(lambda: is_listening(port))
    url = f"http://127.0.0.1:{port}/test"
    run("rclone", "mkdir", f":azureblob,account=test,key='{key}',endpoint='{url}':blobs")
    cluster.add_mount("azure", "az://blobs", endpoint=url, account="test", access_key=key)
    return "azure"


@pytest.fixture(scope="session")
def long_file(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Makes a file that is uploaded in parts, and compresses to a half."""
    path, numbers = tmp_path_factory.mktemp("long") / "long", random.Random(1)
    with path.open("wb") as file:
        for _ in range(16 * (20 if pytestconfig.getoption("quick") else 1024)):
            file.write(numbers.randbytes(32 << 10) * 2)
    yield path
    path.unlink()


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """Makes a directory with unusual names."""
    for name in ("a b+c", "100%2F", "ü 中文/deep/x", "q?#&=;", "it's <x>", "empty"):
        path = tmp_path / "tree" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("" if name == "empty" else name * 100)
    return tmp_path / "tree"
