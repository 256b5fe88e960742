"""Formatted volumes, by their own URLs and in the namespace of a cluster."""

import os
from collections.abc import Iterator
from pathlib import Path

import fsspec
import millpond
import pytest
from scripts import MIB, noise, run_python, write_script
from servers import LakeCluster
from testkit.processes import program, run


@pytest.fixture
def uri(tmp_path: Path) -> Iterator[str]:
    """A new volume, which must be intact after the test."""
    uri = f"volume+file://{tmp_path}/volume"
    run(program("millpond"), "format", uri)
    yield uri
    millpond.disconnect()
    run(program("millpond"), "fsck", "--read-data", uri)


@pytest.fixture(params=["alone", "cluster"])
def volume(request: pytest.FixtureRequest, uri: str, tmp_path: Path) -> str:
    if request.param == "alone":
        return f"millpond+{uri}"
    return str(request.getfixturevalue("cluster").add_store(tmp_path.name, uri))


@pytest.mark.parametrize("size", [100, 9 * MIB])
def test_files_are_written_patched_renamed_and_removed(volume: str, size: int) -> None:
    file, data = f"{volume}/new/dir/file", noise(size)
    millpond.write(file, data)
    with millpond.open(file, "r+b") as opened:
        opened.write(b"head")
    with millpond.open(file, "ab") as opened:
        opened.write(b"tail")
    millpond.rename(f"{volume}/new/dir", f"{volume}/moved")
    millpond.disconnect()
    assert millpond.listdir(volume) == ["moved", "new"]
    assert millpond.read(f"{volume}/moved/file") == b"head" + data[4:] + b"tail"
    millpond.remove(f"{volume}/moved/file")
    assert millpond.listdir(f"{volume}/moved") == []


def test_a_save_that_fails_leaves_the_old_state(volume: str) -> None:
    def save(name: str) -> None:
        with millpond.open(f"{volume}/{name}", "wb") as opened:
            opened.write(noise(9 * MIB))
            raise KeyError

    millpond.write(f"{volume}/old", b"old")
    for name in ("old", "new"):
        with pytest.raises(KeyError):
            save(name)
    millpond.disconnect()
    assert millpond.listdir(volume) == ["old"]
    assert millpond.read(f"{volume}/old") == b"old"


def test_a_volume_in_a_bucket_has_the_same_files_by_each_url(cluster: LakeCluster, tmp_path: Path) -> None:
    uri = "volume+s3://data/volumes/home"
    flags = [f"--option={key}={value}" for key, value in cluster.store.options.items()]
    run(program("millpond"), "format", uri, "--database", tmp_path / "db", *flags)
    direct = millpond.Options(store=cluster.store.options)
    millpond.write(f"millpond+{uri}/file", data := noise(MIB), options=direct)
    url = cluster.add_store("home", uri, **cluster.store.options)
    assert fsspec.filesystem("millpond").cat(f"{url}/file") == data
    through_nodes = millpond.Options(store=cluster.store.options, coordinator=cluster.address)
    millpond.load(url)
    before = millpond.stats()
    assert millpond.read(f"millpond+{uri}/file", options=through_nodes) == data
    assert millpond.stats().nodes == before.nodes + MIB


@pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="only a mount makes links")
def test_links_to_directories_are_followed(uri: str, tmp_path: Path) -> None:
    millpond.write(f"millpond+{uri}/step-1/model", b"weights")
    millpond.disconnect()
    (mount := tmp_path / "mount").mkdir()
    run(program("millpond"), "mount", "--background", "--state-dir", tmp_path / "state", uri, mount)
    try:
        (mount / "latest").symlink_to("step-1")
    finally:
        run(program("millpond"), "umount", mount)
    assert millpond.read(f"millpond+{uri}/latest/model") == b"weights"


def test_a_forked_child_keeps_its_writes_when_its_parent_leaves_the_database(uri: str, tmp_path: Path) -> None:
    source = """
        import multiprocessing, sys
        import millpond

        def work():
            millpond.write(f"{url}/before", millpond.read(f"{url}/parent"))
            turn.wait()
            turn.wait()
            millpond.write(f"{url}/after", b"2")

        url, context = sys.argv[1], multiprocessing.get_context("fork")
        turn = context.Barrier(2, timeout=60)
        millpond.write(f"{url}/parent", b"1")
        child = context.Process(target=work)
        child.start()
        turn.wait()
        millpond.remove(f"{url}/parent")
        millpond.disconnect()
        turn.wait()
        child.join()
        sys.exit(child.exitcode)
    """
    run_python(write_script(tmp_path, source), f"millpond+{uri}")
    assert millpond.listdir(f"millpond+{uri}") == ["after", "before"]
