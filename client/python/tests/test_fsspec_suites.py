"""fsspec's own abstract suites: on each kind of store in a cluster, and on a store alone."""

import secrets
from collections.abc import Callable
from typing import Any

import fsspec
import pytest
from fsspec.tests import abstract
from other_stores import mount_azurite, mount_seaweedfs
from servers import LakeCluster


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    stores = ["object store", "local store", "millpond+s3", "seaweedfs", "azurite"]
    metafunc.parametrize("root", stores[:1] if metafunc.config.getoption("quick") else stores, indirect=True)


@pytest.fixture(scope="module")
def root(request: pytest.FixtureRequest, cluster: LakeCluster) -> Any:
    """A file system, and the path of a directory in it."""
    if request.param == "millpond+s3":
        return fsspec.url_to_fs("millpond+s3://data/alone", **cluster.store.options)
    urls = {
        "object store": lambda: cluster.url,
        "local store": lambda: request.getfixturevalue("local_mount")[0],
        "seaweedfs": lambda: mount_seaweedfs(cluster),
        "azurite": lambda: mount_azurite(cluster),
    }
    return fsspec.url_to_fs(urls[request.param]())


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, root: tuple[Any, str]) -> Any:
        return root[0]

    @pytest.fixture
    def fs_path(self, root: tuple[Any, str]) -> str:
        return f"{root[1]}/{secrets.token_hex(4)}"

    @pytest.fixture
    def fs_join(self) -> Callable[..., str]:
        return lambda *names: "/".join(names)


@pytest.mark.long
class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


@pytest.mark.long
class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


@pytest.mark.long
class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    pass
