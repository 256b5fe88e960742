"""Datasets, their order, and resuming them."""

import dataclasses
import errno
import io
import itertools
import pickle
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from unittest import mock

import millpond
import pytest
from scripts import noise
from servers import LakeCluster
from testkit.processes import wait_until

torch = pytest.importorskip("torch")

from millpond.torch import (  # noqa: E402
    DataLoader,
    Dataset,
    FileDataset,
    IterableDataset,
    ParquetDataset,
    PrefetchSampler,
    TarDataset,
)

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning", "ignore:This DataLoader will create")

SAMPLES = 53
SHARDS = (range(0, 20), range(20, 20), range(20, 23), range(23, 40), range(40, SAMPLES))


def number_of(sample: dict[str, Any]) -> int:
    return int(sample.get("data") or sample.get("cls") or sample["number"])


def tar_of(members: dict[str, bytes], compression: str = "", tar_format: int = tarfile.PAX_FORMAT) -> bytes:
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode=f"w:{compression}", format=tar_format) as archive:
        for name, data in members.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return content.getvalue()


def make(kind: str, directory: str) -> Dataset:
    """Writes the numbers below SAMPLES as a dataset."""
    if kind == "files":
        for number in range(SAMPLES):
            millpond.write(f"{directory}/{number // 10}/{number}.txt", b"%d" % number)
        return FileDataset(directory, number_of)
    for shard, numbers in enumerate(SHARDS):
        if kind == "parquet":
            import pyarrow.parquet

            with millpond.open(f"{directory}/{shard}.parquet", "wb") as file:
                table = pyarrow.table({"number": pyarrow.array(numbers, "int64")})
                pyarrow.parquet.write_table(table, file, row_group_size=7)
        else:
            members = {f"{number}.{field}": b"%d" % number for number in numbers for field in ("cls", "txt")}
            millpond.write(f"{directory}/{shard}.tar{'.gz' * (shard % 2)}", tar_of(members, "gz" * (shard % 2)))
    millpond.write(f"{directory}/_SUCCESS", b"")
    return (ParquetDataset if kind == "parquet" else TarDataset)(directory, number_of, shuffle_groups=2)


@pytest.fixture(scope="module", params=["files", "tar", "parquet"])
def both(
    request: pytest.FixtureRequest, cluster: LakeCluster, tmp_path_factory: pytest.TempPathFactory
) -> list[Dataset]:
    """The same dataset in the cache and on the local disk."""
    return [
        make(request.param, root) for root in (f"{cluster.url}/{request.param}", str(tmp_path_factory.mktemp("set")))
    ]


@pytest.fixture(scope="module")
def files(cluster: LakeCluster) -> Dataset:
    return make("files", f"{cluster.url}/numbers")


def lists(batches: Iterable[Any]) -> list[list[int]]:
    return [batch.tolist() for batch in batches]


def test_samples_are_in_the_order_of_the_names(both: list[Dataset]) -> None:
    for dataset in (*both, pickle.loads(pickle.dumps(both[0]))):
        assert list(dataset) == list(range(SAMPLES))
        assert (dataset[-1], dataset.__getitems__([7, 30, 7])) == (SAMPLES - 1, [7, 30, 7])
        assert f"of {SAMPLES} samples" in repr(dataset)
        with pytest.raises(IndexError, match="no sample 53"):
            dataset[SAMPLES]


def test_the_same_seed_gives_the_same_batches_with_any_number_of_workers(both: list[Dataset]) -> None:
    cached, local = both
    expected = lists(DataLoader(local, 4, shuffle=True, seed=3))
    assert sorted(itertools.chain(*expected)) == list(range(SAMPLES))
    assert expected != lists(DataLoader(cached, 4, shuffle=True, seed=4))
    stream = IterableDataset(cached, batch_size=4, shuffle=True, seed=3)
    for workers in (0, 1, 3):
        assert lists(DataLoader(cached, 4, shuffle=True, seed=3, num_workers=workers)) == expected
        assert lists(torch.utils.data.DataLoader(stream, 4, num_workers=workers)) == expected


def test_parts_of_a_split_can_be_shuffled_and_streamed(both: list[Dataset]) -> None:
    larger, _ = torch.utils.data.random_split(both[0], [40, 13], torch.Generator().manual_seed(1))
    for part in (larger, torch.utils.data.Subset(larger, range(5, 25))):
        batches = lists(DataLoader(part, 4, shuffle=True))
        assert sorted(itertools.chain(*batches)) == sorted(part[index] for index in range(len(part)))
        assert lists(DataLoader(IterableDataset(part, batch_size=4, shuffle=True), 4)) == batches


def test_spawned_workers_read_a_stream(files: Dataset) -> None:
    stream = IterableDataset(FileDataset([files._files.path(index) for index in range(9)]), batch_size=2)
    loader = DataLoader(stream, 2, num_workers=1, multiprocessing_context="spawn")
    assert [int(data) for batch in loader for data in batch["data"]] == list(range(9))


@pytest.mark.parametrize("drop_last", [False, True])
def test_ranks_get_equal_shares_of_all_samples(both: list[Dataset], drop_last: bool) -> None:
    shares = [list(PrefetchSampler(both[0], 4, rank, seed=5, drop_last=drop_last)) for rank in range(4)]
    assert [len(share) for share in shares] == [13 if drop_last else 14] * 4
    assert len(set(itertools.chain(*shares))) == (52 if drop_last else SAMPLES)


@pytest.mark.parametrize(("ranks", "shuffle", "drop_last"), [(1, True, False), (4, True, True), (200, False, False)])
def test_the_sampler_has_the_order_of_pytorch(files: Dataset, ranks: int, shuffle: bool, drop_last: bool) -> None:
    arguments = (files, ranks, ranks - 1, shuffle, 11, drop_last)
    samplers = PrefetchSampler(*arguments), torch.utils.data.DistributedSampler(*arguments)
    for sampler in samplers:
        sampler.set_epoch(2)
    assert list(samplers[0]) == list(samplers[1])


def loader_of(files: Dataset, is_iterable: bool, workers: int) -> DataLoader:
    arguments = {"num_workers": workers, "persistent_workers": workers > 0}
    if is_iterable:
        return DataLoader(IterableDataset(files, batch_size=5, shuffle=True, seed=1), 5, **arguments)
    return DataLoader(files, 5, shuffle=True, seed=1, **arguments)


@pytest.mark.parametrize("is_iterable", [False, True])
@pytest.mark.parametrize(("taken", "workers_before", "workers_after"), [(4, 2, 3), (4, 0, 0), (11, 3, 0), (13, 0, 2)])
def test_a_resumed_loader_goes_on_with_the_next_batch(
    files: Dataset, is_iterable: bool, taken: int, workers_before: int, workers_after: int
) -> None:
    def forever(loader: DataLoader) -> Iterable[Any]:
        return itertools.chain.from_iterable(itertools.repeat(loader))

    expected = lists(itertools.islice(forever(loader_of(files, False, 0)), 30))
    assert expected[:11] != expected[11:22]
    first, second = loader_of(files, is_iterable, workers_before), loader_of(files, is_iterable, workers_after)
    before = lists(itertools.islice(forever(first), taken))
    second.load_state_dict(first.state_dict())
    second.set_epoch(second.epoch)
    assert before + lists(itertools.islice(forever(second), 30 - taken)) == expected


@pytest.mark.parametrize("is_iterable", [False, True])
@pytest.mark.parametrize("workers", [0, 2])
def test_the_loader_of_torchdata_resumes(files: Dataset, is_iterable: bool, workers: int) -> None:
    from torchdata.stateful_dataloader import StatefulDataLoader

    def new_loader() -> Any:
        if is_iterable:
            return StatefulDataLoader(IterableDataset(files, batch_size=5, shuffle=True), 5, num_workers=workers)
        return StatefulDataLoader(files, 5, sampler=PrefetchSampler(files), num_workers=workers)

    first, second = new_loader(), new_loader()
    before = lists(itertools.islice(first, 3))
    second.load_state_dict(first.state_dict())
    assert before + lists(second) == lists(DataLoader(files, 5, shuffle=True))


def test_a_state_of_another_order_is_refused(files: Dataset) -> None:
    with pytest.raises(ValueError, match="saved with seed=1, but it is 2 now"):
        DataLoader(files, shuffle=True, seed=2).load_state_dict(DataLoader(files, shuffle=True, seed=1).state_dict())
    with pytest.raises(ValueError, match="batch_size is 8, but that of the IterableDataset is 4"):
        DataLoader(IterableDataset(files, batch_size=4), 8)


def test_the_sampler_has_the_nodes_fetch_the_next_files_and_no_others(cluster: LakeCluster, url: str) -> None:
    for number in range(40):
        cluster.write_to_store(f"{url}/{number:02}", noise(1000, number))
    dataset = FileDataset(url)
    order = list(PrefetchSampler(dataset, ahead=0))
    running = iter(PrefetchSampler(dataset, ahead=10_000))
    next(running)
    wait_until(lambda: cluster.cached_bytes(url) == 10_000)
    cluster.store.take_requests()
    assert [sample["data"] for sample in dataset.__getitems__(order[:10])] == [noise(1000, at) for at in order[:10]]
    assert cluster.store.take_requests()["requests"] == 0
    assert cluster.cached_bytes(url) == 10_000


def test_a_replaced_file_is_read_anew_but_a_replaced_shard_is_an_error(cluster: LakeCluster, url: str) -> None:
    # Without a cluster, no node keeps the old version.
    direct, options = cluster.in_store(url)
    cluster.write_to_store(f"{url}/0.tar", tar_of({"a.cls": b"1"}))
    whole, shards = FileDataset(direct, options=options), TarDataset(direct, options=options)
    cluster.write_to_store(f"{url}/0.tar", new := tar_of({"b.cls": b"2"}))
    millpond.disconnect()
    assert whole[0]["data"] == new
    with pytest.raises(OSError, match="replaced since the dataset was made") as failure:
        shards[0]
    assert failure.value.errno == errno.ESTALE


def test_a_subclass_keeps_its_own_samples(files: Dataset, cluster: LakeCluster) -> None:
    class Labelled(FileDataset):
        def __getitem__(self, index: int) -> int:
            return int(super().__getitem__(index)["name"][0])

    assert lists(DataLoader(Labelled(f"{cluster.url}/numbers/*/?[09].txt"), 20)) == [[1, 1, 2, 2, 3, 3, 4, 4, 5]]


def test_sources_are_directories_patterns_and_lists(directory: str) -> None:
    for name in ("b/1.jpg", "a-b/2.png", "a/[3].jpg", "a/.DS_Store", ".git/config", "é.jpg"):
        millpond.write(f"{directory}/{name}", b"")
    expected = {
        "": ["a-b/2.png", "a/[3].jpg", "b/1.jpg", "é.jpg"],
        "/**/*.jpg": ["a/[3].jpg", "b/1.jpg", "é.jpg"],
        "/{a,b}/*.{jpg,png}": ["a/[3].jpg", "b/1.jpg"],
        "/a/[3].jpg": ["[3].jpg"],
    }
    assert {source: FileDataset(directory + source).names for source in expected} == expected
    assert FileDataset(Path(directory) / "b").names == ["1.jpg"]
    for source in ("/none", "/*.gif", "/b/{1..2}.jpg"):
        with pytest.raises(FileNotFoundError):
            FileDataset(directory + source)
    with pytest.raises(FileNotFoundError, match=r"found no file that ends with \.tar"):
        TarDataset(directory)
    with pytest.raises(ValueError, match="more than 10,000,000 paths"):
        FileDataset(directory + "/{0..99999}/{0..99999}")


@pytest.mark.parametrize("tar_format", [tarfile.PAX_FORMAT, tarfile.GNU_FORMAT])
def test_shards_have_the_samples_of_webdataset(url: str, tmp_path: Path, tar_format: int) -> None:
    import webdataset

    long = "ü" * 80
    members = {"./a.b/1.JPG": noise(700), "./a.b/1.seg.png": b"", "LICENSE": b"-", f"{long}.cls": b"2", "2.cls": b"3"}
    for root in (url, tmp_path):
        millpond.write(f"{root}/0.tar", tar_of(members, "", tar_format))
    theirs = webdataset.WebDataset(str(tmp_path / "0.tar"), shardshuffle=False)
    fields = [
        {name: value for name, value in sample.items() if name not in ("__url__", "__local_path__")}
        for sample in theirs
    ]
    assert list(TarDataset(url)) == fields


def test_a_saved_index_is_used_until_a_shard_changes(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    def scan_and_read() -> tuple[bool, list[int]]:
        dataset = TarDataset(f"{url}/*.tar", number_of, index=f"{url}/index", progress=True)
        return "Indexing" in capsys.readouterr().err, list(dataset)

    millpond.write(f"{url}/0.tar", tar_of({"a.cls": b"1"}))
    assert (scan_and_read(), scan_and_read()) == ((True, [1]), (False, [1]))
    millpond.write(f"{url}/0.tar", tar_of({"a.cls": b"2", "b.cls": b"3"}))
    assert scan_and_read() == (True, [2, 3])
    millpond.write(f"{url}/index", millpond.read(f"{url}/index")[:-3])
    assert scan_and_read() == (True, [2, 3])
    with pytest.raises(FileExistsError, match="no index"):
        TarDataset(url, index=f"{url}/0.tar")


@pytest.mark.parametrize(("name", "length"), [("a.tar", 0), ("a.tar", 1024), ("a.tar", 1700), ("a.tar.gz", 400)])
def test_a_shard_that_is_cut_off_is_named(url: str, name: str, length: int) -> None:
    members = {"a.cls": b"1", "b.jpg": noise(600)}
    millpond.write(f"{url}/{name}", tar_of(members, "gz" * name.endswith("gz"))[:length])
    with pytest.raises(OSError, match="no complete tar file") as failure:
        TarDataset(url)
    assert failure.value.filename == f"{url}/{name}"


def test_small_row_groups_are_read_once_and_through_one_open_file(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    import pyarrow.parquet

    with millpond.open(f"{url}/0.parquet", "wb") as file:
        pyarrow.parquet.write_table(pyarrow.table({"number": range(50_000)}), file, row_group_size=500)
    dataset = ParquetDataset(url, number_of)
    opens = mock.Mock(wraps=dataset._files.open)
    monkeypatch.setattr(dataset._files, "open", opens)
    before = sum(dataclasses.astuple(millpond.stats()))
    assert next(iter(DataLoader(dataset, batch_size=50_000))).tolist() == list(range(50_000))
    read = sum(dataclasses.astuple(millpond.stats())) - before
    assert read <= 2 * len(millpond.read(f"{url}/0.parquet"))
    assert opens.call_count == 1


def test_parquet_errors_name_the_file(url: str) -> None:
    make("parquet", url)
    with pytest.raises(ValueError, match=r"0\.parquet has no column 'label'; it has number"):
        ParquetDataset(url, columns=["label"])
    millpond.write(f"{url}/9.parquet", b"number\n1\n")
    with pytest.raises(OSError, match=r"no complete Parquet file.*9\.parquet"):
        ParquetDataset(url)
