"""The browser, and the clusters with 0, 3 and 200 nodes that tests share."""

import json
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest
from playwright.sync_api import Browser, expect, sync_playwright
from testkit.processes import isolate_environment, require

from cluster import HOSTILE, MIB, WebCluster
from fleet import Fleet
from tab import Tab

isolate_environment()
expect.set_options(timeout=30_000)


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    require("chromium")
    with sync_playwright() as playwright:
        flags = ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)


@pytest.fixture
def open_tab(browser: Browser, cleanup: ExitStack) -> Iterator[Callable[..., Tab]]:
    """Opens views of the dashboard. The tabs close before the test's own cluster ends."""
    tabs = []

    def open_view(cluster: WebCluster, view: str, role: str | None = "operator", is_remote: bool = False) -> Tab:
        page = browser.new_page(extra_http_headers={"X-Forwarded-For": "127.0.0.1"} if is_remote else {})
        tab = Tab(page, cluster.admins[0])
        tabs.append(tab)
        if role:
            page.add_init_script(f"sessionStorage.setItem('millpond.token', {json.dumps(cluster.token(role))})")
        page.goto(f"{tab.origin}#/{view.lower()}")
        tab.wait_for(view)
        return tab

    yield open_view
    for tab in tabs:
        tab.page.close()
    for tab in tabs:
        tab.check()


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture(scope="session")
def empty(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WebCluster]:
    """A coordinator without nodes, mounts and jobs."""
    with ExitStack() as cleanup:
        yield WebCluster(cleanup, tmp_path_factory.mktemp("empty"))


@pytest.fixture(scope="session")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WebCluster]:
    """Three nodes, with hostile text wherever users can put it. Job 1 is done, and job 2 has failed."""
    with ExitStack() as cleanup:
        cluster = WebCluster(cleanup, tmp_path_factory.mktemp("small"))
        cluster.start_nodes("east", "west", HOSTILE)
        cluster.put_objects([f"{part}/{number}" for part in ("train", "test") for number in range(4)], os.urandom(MIB))
        cluster.add_mount("/data", "s3://data", **cluster.store.options, price_per_gb=1000)
        cluster.add_directory(f"/{HOSTILE}", {f"{HOSTILE}/file": 1000})
        assert cluster.run_job("load", "/data/train", f"/{HOSTILE}", pin=True)["state"] == "done"
        assert cluster.run_job("load", f"/{HOSTILE}/missing")["state"] == "failed"
        yield cluster


@pytest.fixture(scope="session")
def large(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WebCluster]:
    """200 simulated nodes, of which 8 have a failing disk, and 60 jobs that never end."""
    with ExitStack() as cleanup:
        cluster = WebCluster(cleanup, tmp_path_factory.mktemp("large"), patience=1)
        cluster.add_directory("/data", {})
        Fleet(cluster, 200)
        for number in range(60):
            cluster.api("operator").post("jobs", {"kind": "load", "paths": [f"/data/set-{number}"]})
        yield cluster
