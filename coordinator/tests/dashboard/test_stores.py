"""The health of a store, in the browser, on the command line and in the metrics."""

import json
import os
import re
import subprocess
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect
from testkit.processes import program, wait_until
from testkit.stores import S3Store

from cluster import WebCluster
from tab import Tab

NAME = "<img src=x onerror=alert(1)>"


def keep_reading(cleanup: ExitStack, file: Path) -> None:
    """Reads `file` again and again, whatever the errors, until `cleanup` is closed."""
    stopped = threading.Event()

    def read() -> None:
        while not stopped.wait(0.1):
            with suppress(OSError):
                file.read_bytes()

    reader = threading.Thread(target=read)
    reader.start()
    cleanup.callback(reader.join)
    cleanup.callback(stopped.set)


def test_a_warning_comes_and_goes_with_an_outage(
    open_tab: Callable[..., Tab], cleanup: ExitStack, tmp_path: Path
) -> None:
    cluster = WebCluster(cleanup, tmp_path)
    cluster.start_nodes("a", "b")
    key, options = NAME.replace("<", "%3C").replace(">", "%3E").replace(" ", "%20"), cluster.store.options
    cluster.put_objects([key], os.urandom(1 << 20))
    cluster.add_mount("/data", "s3://data", **options, metadata="strict", timeout="2s")
    cluster.add_mount("/unused", "s3://data/unused", **options)
    point = cluster.mount("/data", "--label=job=reader")
    keep_reading(cleanup, point / NAME)
    for number in range(20):
        assert not (point / f"missing-{number}").exists()

    def states() -> dict[str, str]:
        return {store["mount"]: store["state"] for store in cluster.api().get("stores")}

    tab = open_tab(cluster, "Overview")
    wait_until(lambda: states()["/data"] == "ok")
    expect(tab.main).to_contain_text("The cluster is healthy")

    cluster.store.child.kill()
    expect(tab.main).to_contain_text(re.compile(r"1 problem.*The store of /data has been failing for \d+ s, on "))
    expect(tab.row("Stores in trouble", "/data")).to_contain_text(f"{NAME}: cannot connect")
    expect(tab.main.locator("img")).to_have_count(0)
    expect(tab.main.get_by_role("figure", name="Errors of stores")).to_contain_text(re.compile(r"Failed (0\.|[1-9])"))
    tab.check_width("outage")
    tab.check_accessibility()
    assert states()["/unused"] in ("idle", "ok")
    # Callers without a token learn of the trouble, but of no file's name.
    public = cluster.api()
    public.headers["X-Forwarded-For"] = "127.0.0.1"
    [problem] = public.get("cluster")["problems"]
    assert "failing" in problem and NAME not in problem
    assert re.search(r"The store of /data has been failing.*\n  Last error: cannot", cluster.millpond("status"))
    assert "has been failing" in cluster.millpond("status", point)
    doctor = [str(program("millpond")), "doctor", f"--coordinator={cluster.address}", "--json"]
    findings = json.dumps(json.loads(subprocess.run(doctor, capture_output=True, check=False).stdout))
    assert "the store of /data has been failing" in findings
    assert 'store_trouble{mount="/data",state="failing"} 1' in cluster.api().fetch("GET", "/metrics").text

    again = S3Store(cleanup, tmp_path / "store-again", int(options["endpoint"].rpartition(":")[2]))
    cleanup.callback(again.child.kill)
    expect(tab.main).to_contain_text("The cluster is healthy")
    expect(tab.rows("Stores in trouble")).to_have_count(0)


@pytest.mark.long
def test_reads_that_fail_are_in_the_history(open_tab: Callable[..., Tab], cleanup: ExitStack, tmp_path: Path) -> None:
    cluster = WebCluster(cleanup, tmp_path)
    cluster.start_nodes("a")
    cluster.put_objects(["file"], os.urandom(16 << 20))
    cluster.add_mount("/data", "s3://data", **cluster.store.options, metadata="immutable", timeout="2s")
    file = os.open(cluster.mount("/data") / "file", os.O_RDONLY | os.O_DIRECT)
    cleanup.callback(os.close, file)
    cluster.store.child.kill()
    with pytest.raises(OSError, match="Errno"):
        os.pread(file, 4096, 15 << 20)

    def total(count: Callable[[Any], int]) -> int:
        return sum(map(count, cluster.api().get("history")["steps"]))

    wait_until(lambda: total(lambda step: step["failed_reads"]) > 0)
    wait_until(lambda: total(lambda step: step["usage"]["wait_us"]) > 0)
    expect(open_tab(cluster, "Overview").main.get_by_role("figure", name="Failed reads")).to_be_visible()
