"""The packages under test, and the machines that they are installed on."""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from testkit.processes import run

from machine import REPOSITORY, Machine


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--packages", type=Path, help="directory with the result of .ci/package")


@pytest.fixture(scope="session")
def packages(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The directory with the packages."""
    if given := request.config.getoption("--packages"):
        yield given.resolve()
        return
    out = tmp_path_factory.mktemp("packages")
    built = "--programs", os.environ["MILLPOND_BIN_DIR"], "--module", os.environ["MILLPOND_TEST_MODULE"]
    run(REPOSITORY / ".ci/package", "--fast", *built, "--out", out)
    yield out
    shutil.rmtree(out)


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def bare(cleanup: ExitStack, packages: Path) -> Machine:
    """The smallest Debian: no systemd, Python, CA certificates or FUSE tools."""
    return Machine(cleanup, "bare", packages)


@pytest.fixture
def dev_flags(request: pytest.FixtureRequest) -> str:
    """Flags for `millpond dev` that replace its 512 MiB by a few files in the quick form."""
    return "--ufs file:///usr/share/common-licenses --nodes 2" if request.config.getoption("--quick") else ""
