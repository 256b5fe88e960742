"""Pins and pinned loads, while nodes come and go."""

import re
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import expect
from testkit.processes import wait_until

from api import Api
from cluster import MIB, WebCluster
from tab import Tab

OpenTab = Callable[..., Tab]
# Enough files that each of three nodes owns some.
FILES = {f"payroll/{number}": 10_000 for number in range(60)}


@pytest.fixture
def three(cleanup: ExitStack, tmp_path: Path) -> WebCluster:
    """Three nodes, which are declared dead soon."""
    cluster = WebCluster(cleanup, tmp_path, death_timeout="4s", patience=1)
    cluster.start_nodes("a", "a", "a")
    cluster.add_directory("/data", FILES | {"odd /file": 1000})
    return cluster


def load_states(cluster: WebCluster) -> list[str]:
    return [load["state"] for load in cluster.api().get("pinned-loads")]


def load_and_pin(cluster: WebCluster, replicas: int) -> None:
    assert cluster.run_job("load", "/data/payroll", pin=True, replicas=replicas)["state"] == "done"
    wait_until(lambda: load_states(cluster) == ["complete"])


def test_a_pin_with_a_stray_space_is_refused_and_a_real_space_is_kept(open_tab: OpenTab, three: WebCluster) -> None:
    tab = open_tab(three, "Mounts")

    def load(path: str) -> None:
        tab.button("Load /data").click()
        tab.dialog.get_by_label("Paths, one per line").fill(path)
        tab.dialog.get_by_label("Pin the files").check()
        tab.start_job()

    load("/data/payroll ")
    expect(tab.notice).to_contain_text(re.compile('Job 1 has failed.*write "/data/payroll"'))
    assert three.api().get("pins") == load_states(three) == []

    load("/data/odd ")
    expect(tab.row("Pins", "/data/odd")).to_contain_text("100 % of pinned bytes present, complete")
    assert three.api().get("pins") == ["/data/odd "]


@pytest.mark.long
def test_a_dead_node_shows_in_mounts_and_names_no_path_without_a_token(open_tab: OpenTab, three: WebCluster) -> None:
    load_and_pin(three, replicas=2)
    tab = open_tab(three, "Mounts")
    pin, mount = tab.row("Pins", "/data/payroll"), tab.row("Mounts", "/data")
    expect(pin).to_contain_text(re.compile("100 % cached.*complete.2 replicas"))
    expect(pin.locator("progress.good")).to_have_count(1)

    three.nodes[2].child.kill()
    state = r"\d\d(\.\d)? % of pinned bytes present, waiting for a node that is away"
    expect(pin).to_contain_text(re.compile(state + r"\.2 replicas\. The restore begins in 1[45] min.*node rm"))
    expect(mount).to_contain_text("Copies of 1 pinned load are missing")
    expect(tab.main.locator("progress.good")).to_have_count(0)
    tab.check_width("lacking-load")
    tab.check_accessibility()
    tab.go("Overview")
    expect(tab.main).to_contain_text(re.compile(f"/data/payroll: {state}"))

    stranger = open_tab(three, "Overview", role=None, is_remote=True)
    expect(stranger.main).to_contain_text(re.compile(f"A pinned load: {state}"))
    assert "payroll" not in stranger.page.content()
    for token in (None, three.token("client")):
        api = Api(three.admins[0], token, {"X-Forwarded-For": "127.0.0.1"})
        assert "payroll" not in api.call("GET", "cluster").text

    tab.go("Mounts")
    expect(mount).to_contain_text("Copies of 1 pinned load are missing")
    three.millpond("node", "rm", "node-3")
    expect(pin).to_contain_text(re.compile("100 % cached.*complete"), timeout=60_000)
    expect(pin.locator("progress.good")).to_have_count(1)
    expect(mount).not_to_contain_text("missing")


@pytest.mark.long
def test_a_cordon_or_drain_raises_no_alarm(open_tab: OpenTab, cleanup: ExitStack, tmp_path: Path) -> None:
    cluster = WebCluster(cleanup, tmp_path)
    # The drain takes longer than a restore waits for a new ring to settle.
    cluster.start_nodes("a", "a", "a", flags=("--drain-rate=1MiB",))
    cluster.add_directory("/data", dict.fromkeys(FILES, MIB // 2))
    load_and_pin(cluster, replicas=1)
    tab = open_tab(cluster, "Nodes")
    seen: set[str] = set()

    def is_in_state(wanted: str) -> bool:
        assert cluster.api().get("cluster")["problems"] == []
        assert tab.page.locator("#account a").inner_text() == "Healthy"
        [state] = load_states(cluster)
        seen.add(state)
        return state == wanted

    tab.button("Cordon node-3").click()
    tab.button("Cordon").click()
    wait_until(lambda: is_in_state("moving"))
    wait_until(lambda: is_in_state("complete"))
    tab.button("Drain node-2").click()
    tab.button("Drain").click()
    wait_until(lambda: is_in_state("moving"))
    wait_until(lambda: is_in_state("complete") and cluster.nodes[1].child.poll() is not None)
    assert seen <= {"complete", "counting", "moving"}
    assert cluster.api().get("cached?path=/data")["cached_percent"] == 100


def test_an_unpin_or_uncordon_without_effect_says_so(open_tab: OpenTab, three: WebCluster) -> None:
    tab = open_tab(three, "Jobs")

    def unpin() -> int:
        tab.button("New job").click()
        tab.dialog.get_by_label("Action").select_option("Unpin")
        tab.dialog.get_by_label("Paths, one per line").fill("/data/payroll")
        return tab.start_job()

    job = tab.job(unpin())
    expect(tab.notice.locator(".warn")).to_contain_text("Nothing was changed: there was no pin of /data/payroll.")
    expect(job).to_contain_text("No cached block was changed")
    assert "nothing was changed: there was no pin of /data/payroll" in three.notices("unpin", "/data/payroll")

    # A pin ends although none of its blocks is cached.
    three.run_job("pin", "/data/payroll")
    number = unpin()
    expect(tab.notice.locator(".good")).to_have_text(f"Job {number} was started.")
    three.run_job("pin", "/data/payroll")
    assert "nothing was changed" not in three.notices("unpin", "/data/payroll")

    assert three.api("operator").post("nodes/2/cordon")["changed"]
    for node in three.nodes[1:]:
        node.child.kill()
    tab.go("Nodes")
    expect(tab.rows("Nodes").get_by_text("dead")).to_have_count(2)
    tab.button("Uncordon node-3").click()
    expect(tab.notice.locator(".warn")).to_contain_text("Nothing was changed: node-3 was not cordoned.")
    tab.button("Uncordon node-2").click()
    expect(tab.notice.locator(".good")).to_have_text(re.compile("node-2 may own blocks again. It is not running"))
    assert "nothing was changed: node-2 was not cordoned" in three.notices("node", "uncordon", "node-2")
    assert three.notices("node", "cordon", "node-2") == ""
