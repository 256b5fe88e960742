"""The cluster of all tests, and a directory in it for each."""

import itertools
import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import millpond
import pytest
from processes import free_ports
from servers import Cluster

_numbers = itertools.count()


def pytest_sessionstart() -> None:
    # No program may use the settings of the user, or ask the metadata service of a cloud or any other host.
    for name in list(os.environ):
        if name != "MILLPOND_BIN_DIR" and (name.startswith(("AWS_", "MILLPOND_")) or name.upper().endswith("_PROXY")):
            del os.environ[name]
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", RAY_USAGE_STATS_ENABLED="0")
    # The offline mode of `datasets` would refuse all URLs.
    os.environ.update(HF_ENDPOINT=f"http://127.0.0.1:{free_ports(1)[0]}", HF_UPDATE_DOWNLOAD_COUNTS="0")


@pytest.fixture(scope="session")
def is_quick(pytestconfig: pytest.Config) -> bool:
    return bool(pytestconfig.getoption("quick"))


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with ExitStack() as cleanup:
        yield Cluster(cleanup, tmp_path_factory.mktemp("cluster"))


@pytest.fixture
def own_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster whose processes the test may stop."""
    with ExitStack() as cleanup:
        yield Cluster(cleanup, tmp_path_factory.mktemp("cluster"))


@pytest.fixture
def url(cluster: Cluster) -> str:
    """An empty directory in the object store."""
    directory = f"{cluster.url}/{next(_numbers)}"
    millpond.makedirs(directory)
    return directory


@pytest.fixture(scope="session")
def local_mount(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> tuple[str, Path]:
    """The URL of a mount whose store is a local directory, and that directory."""
    directory = tmp_path_factory.mktemp("store")
    return cluster.add_mount("local", f"file://{directory}"), directory


@pytest.fixture(params=["url", "local path"])
def directory(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """An empty directory of either kind."""
    return str(request.getfixturevalue("url") if request.param == "url" else tmp_path)
