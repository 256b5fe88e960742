"""Every sample once: shares, epochs, states, and the files of tables and shards."""

import io
import itertools
import json
import tarfile
from pathlib import Path
from typing import Any

import millpond
import pytest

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
from test_datasets import SAMPLES, lists, make, number_of, tar_of  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning", "ignore:This DataLoader will create")


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Dataset:
    return make("files", str(tmp_path_factory.mktemp("files")))


def flat(batches: Any) -> list[int]:
    return list(itertools.chain(*lists(batches)))


def loader_of(dataset: Dataset, is_stream: bool, ranks: int = 1, rank: int = 0, **arguments: Any) -> DataLoader:
    if is_stream:
        stream = IterableDataset(dataset, batch_size=2, shuffle=True, num_replicas=ranks, rank=rank)
        return DataLoader(stream, 2, **arguments)
    return DataLoader(dataset, 2, sampler=PrefetchSampler(dataset, ranks, rank), **arguments)


def test_the_share_is_that_of_the_launcher_or_an_error(files: Dataset, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(RuntimeError, match="one of 2 ranks, but its share is unknown"):
        list(PrefetchSampler(files, num_replicas=2))
    loader, stream = DataLoader(files, 2), IterableDataset(files, batch_size=1)
    monkeypatch.setenv("WORLD_SIZE", "4")
    for source in (loader, stream):
        with pytest.raises(RuntimeError, match="init_process_group"):
            iter(source)
    assert len(list(PrefetchSampler(files, num_replicas=1))) == SAMPLES
    monkeypatch.setenv("RANK", "1")
    assert flat(loader) == list(stream) == [*range(1, SAMPLES, 4), 0]


@pytest.mark.parametrize("is_stream", [False, True])
@pytest.mark.parametrize("drop_last", [False, True])
def test_a_loop_that_counts_its_batches_gets_new_orders(files: Dataset, is_stream: bool, drop_last: bool) -> None:
    whole = loader_of(files, is_stream, drop_last=drop_last)
    expected = [lists(whole) for _ in range(3)]
    for batches in (len(whole), 5):
        loader = loader_of(files, is_stream, drop_last=drop_last)
        next(iter(loader))
        assert [lists(itertools.islice(loader, batches)) for _ in range(3)] == [each[:batches] for each in expected]
        loader.set_epoch(2)
        assert lists(loader) == expected[2]


@pytest.mark.parametrize("is_stream", [False, True])
def test_a_state_from_the_last_batch_repeats_nothing(files: Dataset, is_stream: bool) -> None:
    first, second, third = (loader_of(files, is_stream) for _ in range(3))
    state = [first.state_dict() for _ in first][-1]
    second.load_state_dict(state)
    assert (second.epoch, lists(second)) == (1, following := lists(first))
    third.load_state_dict(state)
    third.set_epoch(0)
    assert (lists(third), lists(third)) == ([], following)


@pytest.mark.parametrize("is_stream", [False, True])
@pytest.mark.parametrize("kind", ["files", "tar", "parquet"])
def test_an_epoch_goes_on_with_other_numbers_of_ranks(tmp_path: Path, kind: str, is_stream: bool) -> None:
    dataset, state, seen = make(kind, str(tmp_path)), None, []
    for ranks, batches in [(2, 3), (3, 1), (3, 1), (5, 0), (1, 2), (4, None)]:
        loaders = [loader_of(dataset, is_stream, ranks, rank, num_workers=2 * (ranks == 1)) for rank in range(ranks)]
        for loader in loaders:
            loader.load_state_dict(state) if state else loader.set_epoch(3)
            seen += flat(itertools.islice(loader, batches))
        assert all(loader.state_dict() == loaders[0].state_dict() for loader in loaders)
        state = json.loads(json.dumps(loaders[0].state_dict()))
    # Four ranks have shared the last 25 samples, so three are padding.
    assert (set(seen), len(seen)) == (set(range(SAMPLES)), SAMPLES + 3)
    (fresh := loader_of(dataset, False, 4, 1)).set_epoch(4)
    assert lists(loaders[1]) == lists(fresh)


def test_a_state_of_a_release_is_loaded(files: Dataset, tmp_path: Path) -> None:
    import torch.distributed.checkpoint as dcp

    state = {"epoch": 0, "position": 4, "length": 53, "shuffle": True, "seed": 0, "num_replicas": 1, "drop_last": False}
    with pytest.warns(UserWarning, match="single process"):  # noqa: PT031
        dcp.save({"loader": state}, checkpoint_id=tmp_path)
        dcp.load({"loader": (loader := loader_of(files, False))}, checkpoint_id=tmp_path)
    assert lists(loader) == lists(loader_of(files, False))[2:]


def test_a_state_fits_a_copy_but_no_other_files(url: str, tmp_path: Path) -> None:
    def loader(directory: object, contents: dict[str, bytes]) -> DataLoader:
        for name, content in contents.items():
            millpond.write(f"{directory}/{name}", content)
        return DataLoader(FileDataset(str(directory)))

    state = loader(f"{url}/first", same := {"a": b"1", "b": b"2"}).state_dict()
    loader(tmp_path, same).load_state_dict(state)
    DataLoader(FileDataset([tmp_path / "a", tmp_path / "b"])).load_state_dict(state)
    for number, other in enumerate([{"a": b"1", "c": b"2"}, {"a": b"1", "b": b"22"}, {"a": b"1", "b": b"3"}]):
        with pytest.raises(ValueError, match="saved for other files"):
            loader(f"{url}/{number}", other).load_state_dict(state)
    halves = [DataLoader(torch.utils.data.Subset(FileDataset(tmp_path), [index])) for index in range(2)]
    with pytest.raises(ValueError, match="another split"):
        halves[0].load_state_dict(halves[1].state_dict())


def test_a_loader_under_accelerate_resumes_but_has_no_state(files: Dataset) -> None:
    from accelerate.data_loader import prepare_data_loader

    def prepared(loader: DataLoader, rank: int) -> Any:
        return prepare_data_loader(loader, num_processes=2, process_index=rank, even_batches=False)

    first, seen = loader_of(files, False), []
    first.set_epoch(5)
    before = flat(itertools.islice(first, 3))
    for rank in range(2):
        loader = DataLoader(files, 2, shuffle=True)
        loader.load_state_dict(first.state_dict())
        seen += flat(copy := prepared(loader, rank))
    assert sorted(before + seen) == list(range(SAMPLES))
    assert (len(flat(copy)), loader.epoch) == (26, 6)
    with pytest.raises(RuntimeError, match="Accelerate runs a copy"):
        loader.state_dict()
    with pytest.raises(ValueError, match="divide the share of this rank again"):
        list(prepared(loader_of(files, False, 2, 0), 0))


def write_table(path: str, **columns: Any) -> None:
    import pyarrow.parquet

    pyarrow.parquet.write_table(pyarrow.table(columns), content := io.BytesIO(), row_group_size=2)
    millpond.write(path, content.getvalue())


def test_a_table_has_the_rows_of_pyarrow(url: str, tmp_path: Path) -> None:
    import pyarrow.parquet

    names = ["year=2023/city=a%20b/0.parquet", "year=-07/city=7/000000_0", "year=__HIVE_DEFAULT_PARTITION__/1.parquet"]
    names += ["_temporary/0/0.parquet", "year=1/.0.parquet", "_delta_log/0.checkpoint.parquet", "year=1/_metadata"]
    for root, (number, name) in itertools.product((url, tmp_path), enumerate(names)):
        write_table(f"{root}/_table/{name}", x=[number] * 3, y=["y"] * 3)
    for root, columns in itertools.product((url, tmp_path), (None, ["city", "x"], ["year"])):
        expected = pyarrow.parquet.read_table(tmp_path / "_table", columns=columns).to_pylist()
        assert str(list(ParquetDataset(f"{root}/_table", columns=columns))) == str(expected)
    millpond.write(f"{url}/_table/README", b"No table.")
    counts = {"": 9, "/**/*.parquet": 6, "/_temporary": 3, "/*/_meta*": 3}
    assert {source: len(ParquetDataset(f"{url}/_table{source}")) for source in counts} == counts


@pytest.mark.parametrize(("budget", "parses"), [(1 << 20, 1), (0, 2)])
def test_a_footer_is_not_parsed_for_each_row_group(
    url: str, monkeypatch: pytest.MonkeyPatch, budget: int, parses: int
) -> None:
    import pyarrow.parquet

    write_table(f"{url}/0.parquet", number=range(20))
    given, real = [], pyarrow.parquet.ParquetFile.__init__
    monkeypatch.setattr("millpond.torch._parquet._MAX_FOOTER_BYTES", budget)
    monkeypatch.setattr(
        pyarrow.parquet.ParquetFile, "__init__", lambda *a, **k: given.append(k.get("metadata")) or real(*a, **k)
    )
    assert list(ParquetDataset(url, number_of)) == list(range(20))
    assert sum(footer is None for footer in given) == parses


def test_shards_of_all_compressions_are_read(directory: str, caplog: pytest.LogCaptureFixture) -> None:
    import zstandard

    def shard(number: int, compression: str = "") -> bytes:
        return tar_of({f"{key}.cls": b"%d" % key for key in (number, number + 1)}, compression)

    frames = zstandard.compress(shard(4)[:700]) + zstandard.compress(shard(4)[700:])
    shards = {"0.tbz2": shard(0, "bz2"), "2.txz": shard(2, "xz"), "4.tar.zst": frames, "_temporary/0.tar": shard(0)}
    for name, content in {**shards, "0.json": b"", "6": shard(6)}.items():
        millpond.write(f"{directory}/{name}", content)
    assert list(TarDataset(directory, number_of)) == list(range(6))
    assert f"1 files such as {directory}/6 are left out" in caplog.text
    for damaged in (frames[:-20], frames[:4] + bytes(range(200))):
        millpond.write(f"{directory}/4.tar.zst", damaged)
        with pytest.raises(OSError, match=r"no complete tar file.*4\.tar\.zst"):
            TarDataset(directory)
    millpond.write(f"{directory}/8.tar.lz4", b"")
    with pytest.raises(ValueError, match=r"8\.tar\.lz4 has an unknown compression"):
        TarDataset(directory)


def test_no_member_is_left_out_silently(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "0.tar"
    path.write_bytes(tar_of({"1.jpg": b"", "1.cls": b"", "1.JPG": b""}))
    with pytest.raises(ValueError, match=r"0\.tar has '1\.JPG' twice"):
        TarDataset(path)
    path.write_bytes(tar_of({"1.cls": b"1"}) + tar_of({"2.cls": b"2"}))
    with pytest.raises(OSError, match="another tar file follows"):
        TarDataset(path)
    with tarfile.open(path, "w") as archive:
        for name, kind in [("1.cls", tarfile.REGTYPE), ("2.cls", tarfile.REGTYPE)] * 2 + [("3.cls", tarfile.LNKTYPE)]:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, "1.cls"
            archive.addfile(member, io.BytesIO())
    assert [sample["__key__"] for sample in TarDataset(path)] == ["1", "2", "1", "2"]
    assert "1 members such as '3.cls' are in no sample" in caplog.text
