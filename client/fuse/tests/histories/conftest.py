from collections.abc import Iterator
from contextlib import closing

import pytest
from testkit.processes import isolate_environment

from trials import Bench


@pytest.fixture(scope="session")
def bench() -> Iterator[Bench]:
    isolate_environment()
    with closing(Bench()) as bench:
        yield bench
