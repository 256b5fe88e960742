"""Browsing the namespace."""

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from playwright.sync_api import expect

from cluster import HOSTILE_AS_SHOWN, MIB, WebCluster
from tab import Tab


def test_links_lead_through_the_namespace_and_names_stay_text(open_tab: Callable[..., Tab], small: WebCluster) -> None:
    tab = open_tab(small, "Files")
    tab.main.get_by_role("link", name="data/").click()
    expect(tab.row("Entries", "train/")).to_contain_text("4.0 MiB4100 %, pinned")
    expect(tab.row("Entries", "test/")).to_contain_text("4.0 MiB40 %")
    tab.check_width("files")
    tab.wait_for_poll()
    assert len([url for url in tab.requests if "/browse?" in url]) == 2

    tab.page.go_back()
    for depth in (1, 2):
        tab.row("Entries", HOSTILE_AS_SHOWN).get_by_role("link").click()
        expect(tab.main.locator(".breadcrumbs a")).to_have_count(1 + depth)
    expect(tab.row("Entries", "file")).to_contain_text("1000 B")
    expect(tab.main.locator("img")).to_have_count(0)
    tab.check_width("files-hostile")


def test_a_page_has_a_bounded_cost(open_tab: Callable[..., Tab], cleanup: ExitStack, tmp_path: Path) -> None:
    cluster = WebCluster(cleanup, tmp_path)
    cluster.start_nodes("a")
    keys = [f"{outer:03}/{inner}/file" for outer in range(120) for inner in range(8)]
    cluster.put_objects(keys, b"bytes")
    cluster.add_mount("/data", "s3://data", **cluster.store.options)
    sparse = cluster.add_directory("/sparse", {"huge": 0}) / "huge"
    with sparse.open("wb") as file:
        file.truncate(8 << 40)

    cluster.store.take_requests()
    page = cluster.api().get("browse?path=/data")
    assert cluster.store.take_requests()["requests"] <= 410
    assert len(page["entries"]) == 100 and page["has_more"]
    assert {(it["cached"]["files"], it["cached"]["complete"]) for it in page["entries"]} == {(3, False)}
    [huge] = cluster.api().get("browse?path=/sparse")["entries"]
    assert huge["size"] == 8 << 40 > huge["cached"]["bytes"] > 0 and not huge["cached"]["complete"]

    tab = open_tab(cluster, "Files")
    tab.main.get_by_label("Directory to open").fill("/data")
    tab.button("Open").click()
    # The costliest page there is. The coordinator gives it a minute.
    expect(tab.row("Entries", "000/")).to_contain_text("at least 3", timeout=60_000)
    tab.main.get_by_role("link", name="Next page").click()
    expect(tab.rows("Entries")).to_have_count(20)
    expect(tab.row("Entries", "119/")).to_contain_text("40 B80 %")


def test_an_entry_follows_its_jobs(open_tab: Callable[..., Tab], cleanup: ExitStack, tmp_path: Path) -> None:
    cluster = WebCluster(cleanup, tmp_path)
    cluster.start_nodes("a")
    cluster.add_directory("/data", {"gone/file": 1, "set/a/file": MIB, "set/b/file": MIB})
    tab = open_tab(cluster, "Files")
    tab.main.get_by_role("link", name="data/").click()
    entry, gone = tab.row("Entries", "set/"), tab.row("Entries", "gone/")
    share = entry.locator("strong")
    expect(share).to_have_text("0 %")

    tab.button("Load /data/set").click()
    tab.dialog.get_by_label("Rate limit").fill("0.001")
    slow = tab.start_job()
    expect(entry).to_contain_text(f"Job {slow}: load running")
    expect(entry.get_by_label(f"Progress of job {slow}")).to_be_visible()
    expect(gone).not_to_contain_text("Job")
    cluster.api("operator").post(f"jobs/{slow}/cancel")
    for kind, percent in (("Load", "100 %"), ("Free", "0 %")):
        tab.button(f"{kind} /data/set").click()
        expect(entry).to_contain_text(f"Job {tab.start_job()}: {kind.lower()} done")
        expect(share).to_have_text(percent)

    tab.button("Load /data/gone").click()
    tab.dialog.get_by_label("Paths, one per line").fill("/data/gone/typo")
    failed = tab.start_job()
    expect(gone).to_contain_text(f"Job {failed}: load failed/data/gone/typo does not exist")
    tab.check_width("files-failure")
    tab.check_accessibility()
    gone.get_by_role("link", name=f"Job {failed}").click()
    expect(tab.job(failed)).to_contain_text("1 path failed")
    expect(tab.main.get_by_role("article")).to_have_count(1)
    tab.main.get_by_role("link", name="All jobs").click()
    expect(tab.job(slow)).to_contain_text("cancelled")


def test_the_parent_of_a_pin_is_partly_pinned(open_tab: Callable[..., Tab], small: WebCluster) -> None:
    tab = open_tab(small, "Files")
    expect(tab.row("Entries", "data/")).to_contain_text("50 %, partly pinned")
    tab.main.get_by_role("link", name="data/").click()
    expect(tab.row("Entries", "train/")).to_contain_text("100 %, pinned")
    expect(tab.row("Entries", "test/")).not_to_contain_text("pinned")


def test_pages_are_shown_in_the_order_in_which_they_are_cut(
    open_tab: Callable[..., Tab], cleanup: ExitStack, tmp_path: Path
) -> None:
    cluster = WebCluster(cleanup, tmp_path)
    cluster.start_nodes("a")
    names = [f"{number}.txt" for number in range(190)] + ["Z", "a", "é"]
    cluster.add_directory("/data", dict.fromkeys(names, 1))
    tab = open_tab(cluster, "Files")
    tab.main.get_by_role("link", name="data/").click()
    shown = tab.rows("Entries").locator("th")
    expect(shown).to_have_text(sorted(names)[:100])
    tab.main.get_by_role("link", name="Next page").click()
    expect(shown).to_have_text(sorted(names)[100:])
