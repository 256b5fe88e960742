"""fsspec's own abstract suites: on an object store and a local directory in a cluster, and on a store alone."""

import secrets
from collections.abc import Callable
from typing import Any

import fsspec
import pytest
from fsspec.tests import abstract
from servers import Cluster


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    stores = ["object store", "local store", "millpond+s3"]
    metafunc.parametrize("store", stores[:1] if metafunc.config.getoption("quick") else stores)


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def root(self, request: pytest.FixtureRequest, cluster: Cluster, store: str) -> tuple[Any, str]:
        if store == "object store":
            return fsspec.url_to_fs(cluster.url)
        if store == "local store":
            return fsspec.url_to_fs(request.getfixturevalue("local_mount")[0])
        return fsspec.url_to_fs("millpond+s3://data/alone", **cluster.store_options)

    @pytest.fixture
    def fs(self, root: tuple[Any, str]) -> Any:
        return root[0]

    @pytest.fixture
    def fs_path(self, root: tuple[Any, str]) -> str:
        return f"{root[1]}/{secrets.token_hex(4)}"

    @pytest.fixture
    def fs_join(self) -> Callable[..., str]:
        return lambda *names: "/".join(names)


class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    pass
