"""The cluster of all tests, and one bucket for each kind of store."""

import os
import random
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from testkit.processes import isolate_environment
from testkit.stores import start_azurite, start_seaweedfs

from cluster import GatewayCluster


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GatewayCluster]:
    directory = tmp_path_factory.mktemp("cluster")
    isolate_environment()
    os.environ.update(HOME=str(directory), AWS_DEFAULT_REGION="us-east-1")
    # A repeated request would hide a failure.
    os.environ["AWS_MAX_ATTEMPTS"] = "1"
    with ExitStack() as cleanup:
        cluster = GatewayCluster(cleanup, directory)
        os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"] = cluster.key.split(":")
        yield cluster


@pytest.fixture
def s3(cluster: GatewayCluster) -> Any:
    return cluster.client()


@pytest.fixture(params=["plain", "sealed", "local", "versioned", "azure"])
def bucket(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(request.param))


@pytest.fixture(scope="session")
def plain(cluster: GatewayCluster) -> str:
    cluster.add_bucket("plain")
    return "plain"


@pytest.fixture(scope="session")
def sealed(cluster: GatewayCluster) -> str:
    cluster.add_bucket("sealed", encryption=cluster.keyset, encrypt_names="true", bind_to="path", compression="zstd")
    return "sealed"


@pytest.fixture(scope="session")
def local(cluster: GatewayCluster, tmp_path_factory: pytest.TempPathFactory) -> str:
    cluster.add_store("local", f"file://{tmp_path_factory.mktemp('local')}")
    return "local"


@pytest.fixture(scope="session")
def versioned(cluster: GatewayCluster) -> str:
    """Serves a bucket of SeaweedFS with versions."""
    access, secret = cluster.key.split(":")
    options = start_seaweedfs(cluster.cleanup, cluster.dir / "weed", access, secret)
    url = options["endpoint"]
    cluster.client(url).create_bucket(Bucket="history")
    cluster.client(url).put_bucket_versioning(Bucket="history", VersioningConfiguration={"Status": "Enabled"})
    cluster.add_store("versioned", "s3://history", **options)
    return "versioned"


@pytest.fixture(scope="session")
def azure(cluster: GatewayCluster) -> str:
    cluster.add_store("azure", "az://blobs", **start_azurite(cluster.cleanup, cluster.dir / "azure"))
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
