"""What fsspec's own suites leave out."""

import asyncio
import datetime
import multiprocessing
import pickle
import zipfile
from pathlib import Path
from typing import Any

import fsspec
import millpond
import pytest
from fsspec.callbacks import Callback
from scripts import MIB, noise
from servers import LakeCluster
from testkit.processes import frozen


@pytest.fixture
def fs() -> Any:
    return fsspec.filesystem("millpond")


def test_paths_become_urls_again(cluster: LakeCluster, url: str) -> None:
    fs, path = fsspec.url_to_fs(url)
    fs.pipe(f"{path}/a b/1%2F.txt", b"text")
    [found] = fs.glob(f"{path}/**/*.txt")
    assert fs.unstrip_protocol(found) == f"{url}/a b/1%2F.txt"
    without_address = path.removeprefix(cluster.address)
    assert fs.ls(without_address, detail=False) == [f"{without_address}/a b"]
    assert "/data" in fs.ls("/", detail=False)
    assert fs._strip_protocol("millpond://cache/data/") == "cache:7000/data"
    assert repr(fs) == f"MillpondFileSystem(coordinator='{cluster.address}')"


def test_info_has_size_time_and_a_version(fs: Any, url: str) -> None:
    fs.pipe(file := f"{url}/file", b"one")
    first = fs.ukey(file)
    assert abs(fs.modified(file) - datetime.datetime.now(datetime.timezone.utc)) < datetime.timedelta(minutes=5)
    fs.pipe(file, b"two")
    assert fs.ukey(file) != first
    assert fs.ls(file) == [fs.info(file)]
    assert (fs.du(url), fs.cat_file(file, -2), fs.cat_file(file, 1, -1), fs.tail(file, 1)) == (3, b"wo", b"w", b"o")


def test_a_refresh_shows_changes_that_were_made_in_the_store(cluster: LakeCluster, url: str) -> None:
    fs = fsspec.filesystem("millpond", metadata="immutable")
    assert fs.ls(url) == []
    cluster.write_to_store(f"{url}/file", b"", is_announced=False)
    assert fs.ls(url) == []
    assert len(fs.ls(url, refresh=True)) == 1


def test_coroutines_run_at_once_and_can_be_cancelled(cluster: LakeCluster, url: str) -> None:
    async def main() -> None:
        fs = fsspec.filesystem("millpond", asynchronous=True)
        files = {f"{url}/{number}": noise(1000, number) for number in range(30)}
        await fs._pipe(files)
        with frozen(cluster.store), pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(fs._cat_file(f"{url}/0"), 0.1)
        assert await asyncio.gather(*map(fs._cat_file, files)) == list(files.values())
        async with await fs.open_async(f"{url}/0", "ab") as file:
            await file.write(b"end")
        async with await fs.open_async(f"{url}/0") as file:
            file.seek(998)
            assert await file.read() == noise(1000)[998:] + b"end"
        await fs._rm(url, recursive=True)
        assert not await fs._exists(url)

    asyncio.run(main())


def test_a_transaction_stores_all_files_at_its_end_or_none(fs: Any, url: str) -> None:
    def write(name: str, fails: bool) -> None:
        with fs.transaction:
            with fs.open(f"{url}/{name}", "w") as file:
                file.write("text")
            assert not millpond.exists(f"{url}/{name}", options=millpond.Options(metadata="strict"))
            if fails:
                raise RuntimeError

    write("kept", fails=False)
    with pytest.raises(RuntimeError):
        write("dropped", fails=True)
    assert fs.cat(f"{url}/*") == {fs._strip_protocol(f"{url}/kept"): b"text"}


def test_long_files_are_put_copied_between_stores_and_got(
    fs: Any, url: str, local_mount: tuple[str, Path], tmp_path: Path
) -> None:
    (tmp_path / "up").write_bytes(data := noise(9 * MIB))
    sent, received, other = Callback(), Callback(), f"{local_mount[0]}/new/moved"
    fs.put_file(tmp_path / "up", f"{url}/file", callback=sent)
    fs.mv(f"{url}/file", other)
    fs.get_file(other, tmp_path / "down", callback=received)
    assert (tmp_path / "down").read_bytes() == data
    assert (sent.value, received.value, fs.ls(url)) == (len(data), len(data), [])


def test_a_snapshot_is_copied_back_over_its_live_files(cluster: LakeCluster, fs: Any, url: str) -> None:
    fs.pipe(f"{url}/file", b"text")
    uri, store = url.replace(cluster.url, "s3://data/lake"), cluster.store.options
    cluster.millpond("snapshot", "create", uri, "v1", *(f"--option={key}={value}" for key, value in store.items()))
    snapshot = cluster.add_store("v1", uri, snapshot="v1", **store)
    fs.cp(f"{snapshot}/file", f"{url}/file")
    cluster.millpond("fs", "sync", "--checksum", "/v1", url.removeprefix(f"millpond://{cluster.address}"))
    assert fs.cat(f"{url}/file") == b"text"


def test_a_file_is_neither_moved_nor_copied_onto_itself(cluster: LakeCluster, url: str) -> None:
    fs, directory = fsspec.url_to_fs(cluster.in_store(url)[0], **cluster.store.options)
    fs.pipe(f"{directory}/a.csv", b"rows")
    for source, target in [("a.csv", directory), ("*.csv", f"{directory}/")]:
        fs.mv(f"{directory}/{source}", target)
        with pytest.raises(OSError, match="onto itself"):
            fs.cp(f"{directory}/{source}", target)
        assert fs.cat(f"{directory}/a.csv") == b"rows"


def test_a_file_of_a_local_store_is_not_got_or_moved_onto_itself(
    cluster: LakeCluster, fs: Any, local_mount: tuple[str, Path]
) -> None:
    url, directory = local_mount
    fs.pipe(f"{url}/same", b"text")
    with pytest.raises(OSError, match="the same file"):
        fs.get(f"{url}/same", str(directory))
    with pytest.raises(AssertionError, match="would replace itself"):
        cluster.millpond("fs", "mv", f"file://{directory}/same", "/local/same")
    assert (directory / "same").read_bytes() == b"text"


def test_a_call_fails_only_when_its_running_uploads_have_ended(fs: Any, url: str, tmp_path: Path) -> None:
    (tmp_path / "long").write_bytes(noise(4 * MIB))
    with pytest.raises(FileNotFoundError):
        fs.put([str(tmp_path / "long"), str(tmp_path / "missing")], [f"{url}/long", f"{url}/missing"])
    assert fs.size(f"{url}/long") == 4 * MIB


def read_with(fs: Any, path: str) -> bytes:
    return bytes(fs.cat(path))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_an_instance_works_after_a_fork_and_after_pickling(fs: Any, url: str) -> None:
    fs.pipe(f"{url}/file", b"text")
    child = multiprocessing.get_context("fork").Process(target=read_with, args=(fs, f"{url}/file"))
    child.start()
    child.join()
    assert child.exitcode == 0
    assert read_with(pickle.loads(pickle.dumps(fs)), f"{url}/file") == b"text"


def test_store_urls_go_through_the_cluster_that_mounts_them(cluster: LakeCluster, url: str) -> None:
    cluster.write_to_store(f"{url}/file", data := noise(1000))
    with fsspec.open(f"{cluster.in_store(url)[0]}/file", coordinator=cluster.address) as file:
        assert file.read() == data
    assert cluster.cached_bytes(url) == 1000


def test_store_urls_take_the_options_of_s3fs(cluster: LakeCluster, url: str) -> None:
    millpond.write(f"{url}/file", b"text")
    store = cluster.store.options
    keys = {"key": store["access_key_id"], "secret": store["secret_access_key"]}
    fs = fsspec.filesystem("millpond+s3", **keys, client_kwargs={"endpoint_url": store["endpoint"]})
    assert fs.cat(f"{cluster.in_store(url)[0]}/file") == b"text"


def test_an_unknown_option_is_named() -> None:
    with pytest.raises(TypeError, match="no option 'tokenfile'; it has coordinator, token_file"):
        fsspec.filesystem("millpond", tokenfile="token")


def test_chained_urls_and_compression_work(fs: Any, url: str) -> None:
    with fsspec.open(f"{url}/a.txt.gz", "wt", compression="infer") as file:
        file.write("text")
    with fs.open(f"{url}/a.zip", "wb") as file, zipfile.ZipFile(file, "w") as archive:
        archive.writestr("inner", b"zipped")
    with fsspec.open(f"simplecache::{url}/a.txt.gz", "rt", compression="infer") as file:
        assert file.read() == "text"
    with fsspec.open(f"zip://inner::{url}/a.zip") as file:
        assert file.read() == b"zipped"
