"""Libraries that others wrote read and write by URL."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import fsspec
import millpond
import pytest
from scripts import run_python, write_script
from servers import LakeCluster
from testkit.processes import require, run

pandas = pytest.importorskip("pandas")
numpy = pytest.importorskip("numpy")

FRAME = pandas.DataFrame({"number": range(1000), "kind": ["a", "b"] * 500})
TOTAL = sum(range(1000))


@pytest.fixture(params=["address", "host name", "millpond+s3"])
def table(request: pytest.FixtureRequest, cluster: LakeCluster, url: str) -> Iterator[str]:
    """A directory with two Parquet files, by each form of URL."""
    for half in (0, 1):
        FRAME[half * 500 :][:500].to_parquet(f"{url}/table/{half}.parquet", index=False)
    if request.param == "millpond+s3":
        millpond.configure(coordinator=cluster.address)
    forms = {
        "address": url,
        "host name": url.replace("127.0.0.1", "localhost"),
        "millpond+s3": cluster.in_store(url)[0],
    }
    yield f"{forms[request.param]}/table"
    millpond.configure()


def test_pandas(table: str) -> None:
    assert pandas.read_parquet(table).equals(FRAME)
    FRAME.to_csv(f"{table}.csv.gz", index=False)
    assert pandas.read_csv(f"{table}.csv.gz").equals(FRAME)
    FRAME.to_parquet(f"{table}-by-kind", partition_cols=["kind"])
    assert len(pandas.read_parquet(f"{table}-by-kind", filters=[("kind", "==", "a")])) == 500


def test_pyarrow(table: str) -> None:
    import pyarrow.dataset
    import pyarrow.parquet

    assert pyarrow.parquet.read_table(f"fsspec+{table}/1.parquet").num_rows == 500
    fs, path = fsspec.url_to_fs(table)
    dataset = pyarrow.dataset.dataset(path, filesystem=fs)
    pyarrow.dataset.write_dataset(dataset, f"{path}-copy", filesystem=fs, format="parquet")
    assert pyarrow.parquet.read_table(f"{path}-copy", filesystem=fs).num_rows == 1000


def test_duckdb(table: str) -> None:
    import duckdb

    with duckdb.connect() as database:
        database.register_filesystem(fsspec.filesystem(table.partition(":")[0]))
        database.execute(f"COPY (FROM '{table}/*.parquet') TO '{table}.csv'")
        assert database.execute(f"SELECT sum(number) FROM '{table}.csv'").fetchone() == (TOTAL,)


def test_dask(table: str) -> None:
    import dask.dataframe

    frame = dask.dataframe.read_parquet(table)
    frame.to_parquet(f"{table}-copy")
    assert dask.dataframe.read_parquet(f"{table}-copy/*.parquet").number.sum().compute() == TOTAL


def test_datasets(table: str, tmp_path: Path) -> None:
    import datasets

    arguments = {"data_files": f"{table}/*.parquet", "split": "train", "cache_dir": str(tmp_path)}
    assert sum(row["number"] for row in datasets.load_dataset("parquet", streaming=True, **arguments)) == TOTAL
    datasets.load_dataset("parquet", **arguments).save_to_disk(f"{table}-saved")
    assert sum(datasets.load_from_disk(f"{table}-saved")["number"]) == TOTAL


def test_zarr(table: str) -> None:
    import zarr

    values = numpy.arange(10_000).reshape(100, 100)
    group = zarr.open_group(f"{table}.zarr", mode="w")
    group.create_array("values", data=values, chunks=(25, 25), shards=(50, 50))
    opened = zarr.open_group(f"{table}.zarr", mode="r")
    assert list(opened) == ["values"]
    assert (opened["values"][10:60, 3] == values[10:60, 3]).all()


def test_h5py_with_a_file_of_fsspec(url: str) -> None:
    import h5py

    with fsspec.open(f"{url}/a.h5", "w+b") as file, h5py.File(file, "w") as written:
        written["values"] = numpy.arange(1000)
    with fsspec.open(f"{url}/a.h5") as file, h5py.File(file) as read:
        assert read["values"][:].sum() == TOTAL


BY_URL = """
    import sys
    import h5py, millpond, numpy
    millpond.intercept()
    import polars, webdataset

    url = sys.argv[1]
    with h5py.File(f"{url}/a.h5", "w") as file:
        file["first"] = numpy.arange(4)
    with h5py.File(f"{url}/a.h5", "a") as file:
        file["second"] = numpy.arange(5)
    with h5py.File(f"{url}/a.h5") as file:
        print(file["first"][:].sum(), file["second"][:].sum())

    for number in (0, 1):
        polars.DataFrame({"number": [number, 10]}).write_parquet(f"{url}/table/{number}.parquet")
    polars.read_parquet(f"{url}/table").write_csv(f"{url}/a.csv")
    print(polars.scan_parquet(f"{url}/table/*.parquet").sum().collect().item(), polars.read_csv(f"{url}/a.csv").height)

    for number in (0, 1):
        with webdataset.TarWriter(f"{url}/shard-{number}.tar") as shard:
            shard.write({"__key__": str(number), "cls": number})
    print([sample["cls"] for sample in webdataset.WebDataset(url + "/shard-{0..1}.tar", shardshuffle=False).decode()])

    numpy.savez(f"{url}/a.npz", values=numpy.arange(4))
    numpy.save(f"{url}/a.npy", numpy.load(f"{url}/a.npz")["values"])
    print(numpy.load(f"{url}/a.npy"))
"""


def test_h5py_polars_webdataset_and_numpy_by_url(url: str, tmp_path: Path) -> None:
    assert run_python(write_script(tmp_path, BY_URL), url).splitlines() == ["6 10", "21 4", "[0, 1]", "[0 1 2 3]"]


RAY = """
    import contextlib, pathlib, subprocess, sys
    import fsspec, ray
    from servers import LakeCluster

    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with contextlib.ExitStack() as cleanup:
        cluster = LakeCluster(cleanup, pathlib.Path(sys.argv[1]))
        fs = fsspec.filesystem("millpond", coordinator=cluster.address.replace("127.0.0.1", "localhost"))
        ray.init(num_cpus=2, include_dashboard=False, _node_ip_address="127.0.0.1")
        ray.data.range(1000).write_parquet("millpond:///data/table", filesystem=fs)
        for table, filesystem in (("millpond:///data/table", fs), (f"fsspec+{cluster.url}/table", None)):
            print("total", sum(row["id"] for row in ray.data.read_parquet(table, filesystem=filesystem).take_all()))
        ray.shutdown()
"""


@pytest.mark.long
def test_ray(tmp_path: Path) -> None:
    require("ip")
    # Ray looks for the cloud that it runs in. So it gets a network of its own, which has only the loopback device.
    isolated = (
        "unshare",
        "--net",
        "--map-root-user",
        "env",
        f"HOME={tmp_path}",
        f"PYTHONPATH={os.pathsep.join(sys.path)}",
    )
    assert run(*isolated, sys.executable, write_script(tmp_path, RAY), tmp_path).count(f"total {TOTAL}") == 2
