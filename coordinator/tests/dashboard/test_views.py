"""Every view with 0, 3 and 200 nodes, on a phone and on a desktop."""

import re
from collections.abc import Callable

import pytest
from playwright.sync_api import expect

from cluster import HOSTILE, HOSTILE_AS_SHOWN, WebCluster
from fleet import CLIENTS
from tab import VIEWS, Tab

OpenTab = Callable[..., Tab]


def check_views(tab: Tab, name: str, expected: dict[str, list[str]]) -> None:
    """Visits each view. It must show the expected texts, and fit the screen."""
    for view in VIEWS:
        tab.go(view)
        for text in expected[view]:
            expect(tab.main).to_contain_text(text)
        expect(tab.main).not_to_contain_text(re.compile(r"NaN|undefined|null|Infinity|\[object"))
        expect(tab.main.locator("img")).to_have_count(0)
        expect(tab.banner).to_be_empty()
        tab.check_width(f"{name}-{view}")


def test_without_nodes_each_view_says_what_is_missing(open_tab: OpenTab, empty: WebCluster) -> None:
    expected = {
        "Overview": ["1 problem", "No cache node is in service", "0 of 0", "leader"],
        "Nodes": ["cache-node --join"],
        "Mounts": ["millpond mounts add", "No path is pinned"],
        "Files": ["millpond mounts add"],
        "Jobs": ["There are no jobs"],
        "Clients": ["No client is running"],
        "Usage": ["No mount has any usage yet"],
        "Ring": ["cache-node --join"],
    }
    check_views(open_tab(empty, "Overview"), "empty", expected)


def test_three_nodes_are_shown_and_hostile_text_stays_text(open_tab: OpenTab, small: WebCluster) -> None:
    expected = {
        "Overview": ["The cluster is healthy", "3 of 3", "of 768.0 MiB", "Throughput by source"],
        "Nodes": ["3 of 3 nodes", "east", HOSTILE_AS_SHOWN],
        "Mounts": ["s3://data", "50 % cached", "4.0 MiB of 8.0 MiB, 4 of 8 files", "100 % cached", HOSTILE_AS_SHOWN],
        "Files": ["data/", "50 %, partly pinned", f"{HOSTILE_AS_SHOWN}/"],
        "Clients": [],
        "Jobs": ["5 of 5", f"Load /{HOSTILE_AS_SHOWN}/missing", "1 path failed"],
        "Usage": ["/data", HOSTILE_AS_SHOWN],
        "Ring": ["3 nodes", "33.33 %", HOSTILE_AS_SHOWN],
    }
    tab = open_tab(small, "Overview")
    check_views(tab, "small", expected)

    tab.go("Jobs")
    tab.job(2).get_by_text("1 path failed").click()
    expect(tab.job(2).get_by_role("listitem").locator("p")).to_contain_text("<img src=x")
    tab.check_width("small-failure")
    tab.go("Mounts")
    [cost] = (row["cost"] for row in small.api().get("usage")["mounts"] if row["name"] == "/data")
    assert cost > 4
    expect(tab.row("Mounts", "/data").locator("[data-label=Cost]")).to_have_text(f"{cost:.4f}")
    expect(tab.row("Mounts", "/data")).to_contain_text("secret_access_key=***")
    expect(tab.row("Pins", "/data/train")).to_contain_text("4.0 MiB100 % cached")
    tab.button("Free /data").click()
    tab.check_width("small-dialog")


def test_hostile_labels_and_prefixes_stay_text(open_tab: OpenTab, small: WebCluster) -> None:
    (small.mount(f"/{HOSTILE}", f"--label=job={HOSTILE}") / HOSTILE / "file").read_bytes()
    tab = open_tab(small, "Usage")
    for table, name in (("client", f"job={HOSTILE_AS_SHOWN}"), ("prefix", f"/{HOSTILE_AS_SHOWN}/{HOSTILE_AS_SHOWN}")):
        tab.button(f"By {table}").click()
        expect(tab.row("Usage", name)).to_contain_text("1000 B")
        tab.check_width(f"small-{table}")
    tab.go("Clients")
    expect(tab.row("Clients", f"job={HOSTILE_AS_SHOWN}")).to_contain_text(small.api().get("cluster")["release"])
    tab.check_width("small-clients")


@pytest.mark.long
def test_200_nodes_are_shown(open_tab: OpenTab, large: WebCluster) -> None:
    expected = {
        "Overview": ["8 problems", "A disk of node-25 fails", "3 more", "200 of 200"],
        "Nodes": ["200 of 200 nodes", "node-200", "disk fails"],
        "Mounts": ["25 % cached", "Stopped after 200,000 files", "No answer from node-7", HOSTILE_AS_SHOWN],
        "Files": ["at least 1,000", "25 % of the first"],
        "Clients": [],
        "Jobs": ["60 active of 60 jobs", "Waits for one of the", "Show all 60 jobs"],
        "Usage": ["/data", "44.1 TiB"],
        "Ring": ["200 nodes", "0.50 %"],
    }
    tab = open_tab(large, "Overview")
    check_views(tab, "large", expected)
    expect(tab.main.locator("circle")).to_have_count(200)
    expect(tab.rows("Shares of the ring")).to_have_count(200)

    tab.go("Mounts")
    tab.measure("/data/set").get_by_text("On 200 nodes").click()
    expect(tab.rows("Cached bytes by node")).to_have_count(200)
    tab.check_width("large-measurement")

    tab.go("Usage")
    tab.button("By node").click()
    expect(tab.rows("Usage")).to_have_count(200)
    tab.button("By client").click()
    expect(tab.rows("Usage").first).to_contain_text(f"job=train-{CLIENTS}")
    tab.button(f"Show all {CLIENTS} rows").click()
    expect(tab.rows("Usage")).to_have_count(CLIENTS)
    tab.button("Name").click()
    expect(tab.rows("Usage").nth(1).locator("th")).to_have_text("job=train-2")


@pytest.mark.long
def test_filter_order_focus_and_scroll_position_survive_polls(open_tab: OpenTab, large: WebCluster) -> None:
    tab = open_tab(large, "Nodes")
    tab.button("Served").click()
    expect(tab.rows("Nodes").first).to_contain_text("node-200")
    field = tab.page.get_by_label("Filter nodes")
    field.fill("nothing")
    expect(tab.main).to_contain_text("No node matches")
    field.fill("NODE-1 active")
    expect(tab.rows("Nodes")).to_have_count(111)
    tab.page.keyboard.press("ArrowLeft")
    tab.page.evaluate("scrollTo(0, 2000)")
    tab.wait_for_poll()
    expect(field).to_be_focused()
    assert field.evaluate("field => [field.value, field.selectionStart, scrollY]") == ["NODE-1 active", 12, 2000]
    expect(tab.rows("Nodes").first).to_contain_text("node-199")


def test_polls_measure_nothing_and_keep_the_input(open_tab: OpenTab, small: WebCluster) -> None:
    tab = open_tab(small, "Mounts")
    expect(tab.row("Pins", "/data/train")).to_contain_text("% cached")
    tab.row("Mounts", "/data").locator("summary").click()
    tab.page.get_by_label("Path to measure").fill("/half/typ")
    tab.wait_for_poll()
    expect(tab.page.get_by_label("Path to measure")).to_have_value("/half/typ")
    expect(tab.main.get_by_text("price_per_gb=1000")).to_be_visible()
    measured = [url for url in tab.requests if "/cached?" in url]
    # One of the pins is a mount.
    assert len(measured) == len(set(measured)) == tab.rows("Mounts").count() + tab.rows("Pins").count() - 1
    assert all(url.endswith("max_files=200000") for url in measured)


def test_names_roles_and_contrast_are_accessible_in_both_themes(open_tab: OpenTab, small: WebCluster) -> None:
    tab = open_tab(small, "Overview")
    for view in VIEWS:
        tab.go(view)
        tab.check_accessibility()
    tab.go("Jobs")
    tab.page.emulate_media(color_scheme="dark")
    tab.check_accessibility()
    tab.button("New job").click()
    tab.check_accessibility()
    tab.check_width("dark-dialog")
