"""The pytest plug-in for `--quick`: tests use little data, and those that are marked `long` are skipped."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="use little data, and skip the tests that are marked long")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "long: is skipped with --quick")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        if config.getoption("quick") and item.get_closest_marker("long"):
            item.add_marker(pytest.mark.skip(reason="long, so not with --quick"))
