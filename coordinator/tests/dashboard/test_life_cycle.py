"""The life of one dataset, in the browser. `cli/tests/cli/jobs.rs` has the same by commands."""

import json
import os
import re
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import Locator, expect
from testkit.processes import run, wait_until

from cluster import MIB, WebCluster
from tab import Tab

SLOW_DISK = Path(__file__).parents[3] / "cli/tests/cli/support/slow_disk.c"
FILES = [f"set/{number:05}" for number in range(48)]


def follow_to_the_end(job: Locator) -> list[float]:
    """Returns the values of a job's progress bar until the job has ended."""
    shares: list[float] = []

    def has_ended() -> bool:
        state, share = job.evaluate(
            "job => [job.querySelector('.badge').textContent, job.querySelector('progress').position]"
        )
        # The bar has no value while a node lists the files.
        if share >= 0:
            shares.append(share)
        return state not in ("queued", "running")

    wait_until(has_ended)
    return shares


@pytest.mark.long
def test_a_data_set_is_loaded_while_a_node_dies_read_without_the_store_diagnosed_and_freed(
    open_tab: Callable[..., Tab], cleanup: ExitStack, tmp_path: Path
) -> None:
    switch, library, content = tmp_path / "slow", tmp_path / "slow.so", os.urandom(MIB // 2)
    run("cc", "-shared", "-fPIC", SLOW_DISK, "-o", library)
    cluster = WebCluster(cleanup, tmp_path, death_timeout="4s", patience=1)
    cluster.start_nodes("a", "b", "c", environment=(f"LD_PRELOAD={library}", f"SLOW_DISK_SWITCH={switch}"))
    cluster.put_objects(FILES, content)
    cluster.add_mount("/data", "s3://data", **cluster.store.options, cache_profile="dataset")
    tab = open_tab(cluster, "Mounts", role=None)
    tab.sign_in(cluster.token("operator"))
    mount = tab.row("Mounts", "/data")
    expect(mount).to_contain_text("0 B of 24.0 MiB, 0 of 48 files")

    tab.button("Load /data").click()
    tab.dialog.get_by_label("Rate limit").fill("3")
    job = tab.job(tab.start_job())
    tab.go("Jobs")
    expect(job).to_contain_text(re.compile(r"running.*MiB of 24.0 MiBFiles\d+ of 48Rate[\d.]+ MiB/sTime left\d"))
    tab.check_width("running")
    [runner] = re.findall(r"on node-(\d)", job.inner_text())
    cluster.nodes[int(runner) - 1].child.kill()
    shares = follow_to_the_end(job)
    assert shares == sorted(shares) and 0 < shares[0] < shares[-1] == 1
    expect(job).to_contain_text(re.compile("done.*24.0 MiB of 24.0 MiBFiles48 of 48.*attempt 2"))
    tab.go("Overview")
    expect(tab.main).to_contain_text(f"node-{runner} is dead")
    tab.go("Mounts")
    expect(mount).to_contain_text("100 % cached24.0 MiB of 24.0 MiB, 48 of 48 files")

    point = cluster.mount("/data", "--label=job=epoch")
    cluster.store.take_requests()
    assert all((point / name).read_bytes() == content for name in FILES)
    assert cluster.store.take_requests()["requests"] == 0
    tab.go("Usage")
    tab.button("By client").click()
    for column, value in (("Read", "24.0 MiB"), ("Missed", "0 %"), ("From store", "0 B")):
        expect(tab.row("Usage", "job=epoch").locator(f"[data-label='{column}']")).to_have_text(value)

    switch.touch()
    assert json.loads(cluster.millpond("explain", point / "set", "--json"))["slowest"] == "node_disk"
    switch.unlink()

    tab.go("Mounts")
    tab.button("Free /data").click()
    job = tab.job(tab.start_job())
    expect(mount).to_contain_text("0 B of 24.0 MiB, 0 of 48 files")
    tab.go("Jobs")
    expect(job).to_contain_text("Freed24.0 MiB")
