"""Everything that a user can do in the dashboard, and the ways in which it fails."""

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import expect

from cluster import HOSTILE, MIB, WebCluster
from tab import VIEWS, Tab

OpenTab = Callable[..., Tab]


@pytest.fixture
def own(cleanup: ExitStack, tmp_path: Path) -> WebCluster:
    """A coordinator for one test."""
    return WebCluster(cleanup, tmp_path)


def test_the_token_decides_what_is_shown(open_tab: OpenTab, small: WebCluster) -> None:
    tab = open_tab(small, "Mounts", role=None, is_remote=True)
    expect(tab.main).to_contain_text("s3://data")
    for view in ("Mounts", "Usage", "Jobs"):
        tab.go(view)
        expect(tab.main).to_contain_text("Sign in with a viewer or operator token")

    tab.expects_refusals = True
    for wrong, reason in (("töken", "not a token"), (small.token("client"), "neither for operators nor for viewers")):
        tab.sign_in(wrong)
        expect(tab.dialog.get_by_role("alert")).to_contain_text(reason)
        tab.button("Close").click()

    tab.sign_in(f" {small.token('viewer')} ")
    expect(tab.job(2)).to_be_visible()
    for view in ("Nodes", "Mounts", "Jobs"):
        tab.go(view)
        actions = tab.main.locator("button:not(thead *)").all_text_contents()
        assert set(actions) <= {"Measure"}

    tab.button("Sign out").click()
    expect(tab.job(2)).to_have_count(0)
    token = small.new_token("operator")
    tab.sign_in(token)
    expect(tab.button("New job")).to_be_visible()
    tab.page.reload()
    expect(tab.button("New job")).to_be_visible()
    assert not any(token in url for url in tab.requests)

    small.millpond("token", "revoke", token.split(".")[1])
    expect(tab.notice).to_contain_text("You were signed out")
    expect(tab.main).to_contain_text("Sign in with")


def test_nodes_are_cordoned_and_drained_by_keyboard_alone(open_tab: OpenTab, own: WebCluster) -> None:
    own.start_nodes("a", "b")
    tab = open_tab(own, "Overview", role=None)
    keyboard, node = tab.page.keyboard, tab.row("Nodes", "node-2")

    def press(name: str) -> None:
        tab.tab_to(tab.button(name))
        keyboard.press("Enter")

    press("Skip to the content")
    expect(tab.main).to_be_focused()
    press("Sign in")
    keyboard.insert_text(own.token("operator"))
    keyboard.press("Enter")
    expect(tab.button("Sign out")).to_be_focused()
    for view in [*VIEWS, "Nodes"]:
        tab.tab_to(tab.page.get_by_role("link", name=view, exact=True))
        keyboard.press("Enter")
        tab.wait_for(view)

    # A second Enter must not confirm by accident.
    press("Drain node-2")
    keyboard.press("Enter")
    expect(tab.button("Drain node-2")).to_be_focused()
    press("Cordon node-2")
    keyboard.press("Escape")
    expect(tab.button("Cordon node-2")).to_be_focused()
    assert own.api().get("cluster")["serving_nodes"] == 2

    press("Cordon node-2")
    press("Cordon")
    expect(node).to_contain_text("cordoned")
    assert [owner["id"] for owner in own.api().get("ring")["nodes"]] == [1]
    expect(tab.button("Uncordon node-2")).to_be_focused()
    keyboard.press("Space")
    expect(node).to_contain_text("active")
    press("Drain node-2")
    press("Drain")
    expect(node).to_contain_text("left")
    assert own.nodes[1].child.wait(30) == 0


def test_a_job_waits_is_cancelled_fails_and_is_retried(open_tab: OpenTab, own: WebCluster) -> None:
    store = own.add_directory("/data", {"here": 1000})
    tab = open_tab(own, "Mounts")
    expect(tab.main).to_contain_text("no cache node is in service")
    tab.go("Jobs")
    tab.tab_to(tab.button("New job"))
    tab.page.keyboard.press("Enter")
    tab.page.keyboard.type("/data/here\n\n  /data/late\n")
    tab.tab_to(tab.button("Start job"))
    tab.page.keyboard.press("Enter")
    job = tab.job(1)
    expect(job).to_contain_text("Waits for a cache node")
    tab.button("Cancel job 1").click()
    expect(job).to_contain_text("cancelled")

    own.start_nodes("a")
    tab.button("Retry job 1").click()
    job.get_by_text("1 path failed").click()
    expect(job.get_by_role("listitem")).to_contain_text("/data/late")
    (store / "late").write_text("late")
    tab.button("Retry job 1").click()
    expect(job.locator(".badge")).to_have_text("done")
    expect(job).to_contain_text("4 B of 4 B")
    expect(job.get_by_role("button")).to_have_count(0)


def test_paths_are_loaded_pinned_unpinned_and_freed(open_tab: OpenTab, own: WebCluster) -> None:
    own.start_nodes("a", "b")
    odd = f"/data/{HOSTILE}#?+%41"
    own.add_directory("/data", {"plain": MIB, f"{odd.removeprefix('/data/')}/file": MIB})
    tab = open_tab(own, "Mounts")
    tab.expects_refusals = True
    mount, option = tab.row("Mounts", "/data"), tab.dialog.get_by_label
    expect(mount).to_contain_text("0 B of 2.0 MiB")

    def started_order() -> dict[str, object]:
        return dict(own.api().get(f"jobs/{tab.start_job()}")["spec"])

    tab.button("Load /data").click()
    option("Replicas").fill("3")
    tab.button("Start job").click()
    expect(tab.dialog.get_by_role("alert")).to_contain_text("3 replicas need as many cache nodes")
    option("Load only listings").check()
    assert started_order().items() >= {"metadata_only": True, "replicas": 1}.items()

    expect(tab.measure("/elsewhere")).to_contain_text("is in no mount")
    measured = tab.measure(odd)
    measured.get_by_role("button", name="Load").click()
    option("Replicas").fill("2")
    option("Rate limit").fill("100.5")
    option("Pin the files").check()
    assert started_order().items() >= {"paths": [odd], "replicas": 2, "max_rate": 100.5 * MIB, "pin": True}.items()
    expect(measured).to_contain_text("On 2 nodes")
    expect(measured).to_contain_text("Pinned1.0 MiB")
    expect(mount).to_contain_text("50 % cached")

    tab.rows("Pins").get_by_role("button", name="Unpin").click()
    assert started_order().items() >= {"kind": "unpin", "paths": [odd]}.items()
    expect(tab.main).to_contain_text("No path is pinned")
    tab.button("Load /data").click()
    option("Pin the files").check()
    option("Action").select_option("Pin")
    assert started_order().items() >= {"kind": "pin", "pin": False}.items()
    expect(tab.row("Pins", "/data")).to_be_visible()

    tab.button("Free /data").click()
    tab.button("Start job").click()
    expect(tab.dialog.get_by_role("alert")).to_contain_text("/data is pinned")
    option("Unpin and free").check()
    tab.start_job()
    expect(mount).to_contain_text("0 B of 2.0 MiB")
    expect(tab.main).to_contain_text("No path is pinned")

    own.millpond("mounts", "update", "/data", "--option=cache_profile=pin")
    expect(tab.rows("Pins")).to_contain_text("by cache_profile=pin")
    expect(tab.rows("Pins").get_by_role("button", name="Unpin")).to_have_count(0)


def test_a_banner_shows_while_the_coordinator_is_away(open_tab: OpenTab, own: WebCluster) -> None:
    own.start_nodes("a")
    own.api("operator").post("nodes/1/cordon")
    tab = open_tab(own, "Nodes")
    tab.expects_refusals = True
    own.coordinators[0].child.kill()
    expect(tab.banner).to_contain_text("The coordinator does not answer. The data below is from")
    tab.button("Uncordon node-1").click()
    expect(tab.notice).to_contain_text("does not answer")
    tab.check_width("unreachable")
    own.start_coordinator(0).ready()
    expect(tab.banner).to_be_empty()
    expect(tab.button("Sign out")).to_be_visible()
