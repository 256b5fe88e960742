"""Programs that were written for local files, with a URL in place of their path."""

from pathlib import Path

import millpond
import pytest
from scripts import noise, run_python, write_script

FILES = """
    import glob, gzip, json, multiprocessing, os, pathlib, pickle, shutil, sys, tarfile, tempfile, zipfile

    def size(path):
        return os.path.getsize(path)

    def failure(call, *arguments):
        try:
            call(*arguments)
        except OSError as error:
            return type(error).__name__

    if __name__ == "__main__":
        root = sys.argv[1]
        path = pathlib.Path(root)
        os.makedirs(os.path.join(root, "a", "b"))
        (path / "c" / "d").mkdir(parents=True)
        (path / "a" / "one.txt").write_text("one")
        (path / "a" / "empty").touch()
        with gzip.open(f"{root}/a/b/two.json.gz", "wt") as file:
            json.dump([2], file)
        with tarfile.open(path / "a.tar", "w") as archive:
            archive.add(path / "a", "a")
        with zipfile.ZipFile(f"{root}/a.zip", "w") as archive:
            archive.writestr("inner", "zipped")
        shutil.copytree(path / "a", path / "c" / "copy")
        with tempfile.TemporaryDirectory() as local:
            shutil.move(shutil.copy(path / "a" / "one.txt", local), f"{root}/back.txt")
        os.replace(f"{root}/back.txt", f"{root}/c/back.txt")

        print(json.load(gzip.open(f"{root}/c/copy/b/two.json.gz")), zipfile.ZipFile(path / "a.zip").read("inner"))
        print(tarfile.open(f"{root}/a.tar").getnames())
        print(sorted((os.path.relpath(top, root), sorted(dirs), sorted(files)) for top, dirs, files in os.walk(root)))
        print(sorted(name.removeprefix(root) for name in glob.glob(f"{root}/**/*.txt", recursive=True)))
        print(sorted(str(found.relative_to(path)) for found in path.rglob("*.txt")))
        print(sorted(p.name for p in path.iterdir()))
        print(path.is_dir(), (path / "a.tar").is_file(), (path / "none").exists(), os.access(root, os.R_OK))
        print((path / "a" / "one.txt").resolve().read_bytes(), open(os.path.abspath(f"{root}/a/one.txt")).read())
        print(failure(open, f"{root}/none"), failure(os.mkdir, f"{root}/a"), failure(os.rmdir, f"{root}/a"))
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            print(pool.apply(size, [f"{root}/c/back.txt"]))
        print(pickle.loads(pickle.dumps([open, os.stat])) == [open, os.stat])
        shutil.rmtree(path / "c")
        os.remove(f"{root}/a.tar")
        print(sorted(os.listdir(root)))
"""


def test_the_standard_library_does_the_same_with_a_url(url: str, tmp_path: Path) -> None:
    script = write_script(tmp_path, FILES)
    (local := tmp_path / "local").mkdir()
    assert run_python("-m", "millpond", script, url) == run_python(script, local)


def test_touch_sets_the_time(url: str, tmp_path: Path) -> None:
    millpond.write(f"{url}/file", b"text")
    source = """
        import os, pathlib, sys, time
        path = pathlib.Path(sys.argv[1])
        for touch in (pathlib.Path.touch, os.utime):
            before = path.stat().st_mtime
            time.sleep(1.1)
            touch(path)
            print(path.stat().st_mtime > before, path.read_text())
    """
    assert run_python("-m", "millpond", write_script(tmp_path, source), f"{url}/file") == "True text\n" * 2


def test_modes_and_times_are_stored_and_copied(local_mount: tuple[str, Path], tmp_path: Path) -> None:
    url, directory = local_mount
    millpond.write(f"{url}/secret", b"text")
    source = """
        import os, shutil, sys
        secret, copy = sys.argv[1] + "/secret", sys.argv[1] + "/copy"
        os.chmod(secret, 0o600)
        os.utime(secret, (1, 1000.5))
        shutil.copy2(secret, copy)
        os.chmod(secret, 0o755)
    """
    run_python("-m", "millpond", write_script(tmp_path, source), url)
    stored = [(directory / name).stat() for name in ("secret", "copy")]
    assert [(file.st_mode & 0o777, file.st_mtime) for file in stored] == [(0o755, 1000.5), (0o600, 1000.5)]


def test_modules_that_were_imported_before_take_urls_too(url: str, tmp_path: Path) -> None:
    millpond.write(f"{url}/a/file", b"text")
    source = """
        import bz2, glob, pathlib, sys, tarfile
        import millpond
        millpond.intercept()
        millpond.intercept()
        path = pathlib.Path(sys.argv[1])
        tarfile.open(path / "a.tar.bz2", "w:bz2").close()
        print([file.read_text() for file in path.glob("*/f*")], len(glob.glob(f"{path}/*")))
    """
    assert run_python(write_script(tmp_path, source), url) == "['text'] 2\n"


TRAINING = """
    import argparse, glob, hashlib, os
    import numpy, torch
    from safetensors.torch import load_file, save_file

    class Samples(torch.utils.data.Dataset):
        def __init__(self, root):
            self.paths = sorted(glob.glob(os.path.join(root, "*", "*.bin")))
            self.classes = sorted(os.listdir(root))

        def __len__(self):
            return len(self.paths)

        def __getitem__(self, index):
            with open(self.paths[index], "rb") as file:
                values = numpy.frombuffer(file.read(), numpy.uint8).astype("float32") / 255
            return values, self.classes.index(os.path.basename(os.path.dirname(self.paths[index])))

    if __name__ == "__main__":
        parser = argparse.ArgumentParser()
        parser.add_argument("root")
        parser.add_argument("--start")
        arguments = parser.parse_args()
        torch.manual_seed(1)
        model = torch.nn.Linear(256, 2)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
        data = Samples(f"{arguments.root}/train")
        workers = {"num_workers": 2, "multiprocessing_context": arguments.start, "persistent_workers": True}
        loader = torch.utils.data.DataLoader(data, batch_size=8, shuffle=True, **workers)
        for epoch in range(2):
            for values, labels in loader:
                loss = torch.nn.functional.cross_entropy(model(values), labels)
                optimizer.zero_grad()
                loss.backward()
                optimizer.step()
                print(hashlib.sha256(values.numpy()).hexdigest(), labels.tolist(), loss.item())
        os.makedirs(f"{arguments.root}/out", exist_ok=True)
        torch.save(model.state_dict(), f"{arguments.root}/out/model.pt")
        save_file(torch.load(f"{arguments.root}/out/model.pt"), f"{arguments.root}/out/model.safetensors")
        print(load_file(f"{arguments.root}/out/model.safetensors")["bias"].tolist())
"""


@pytest.mark.parametrize("start", ["fork", pytest.param("spawn", marks=pytest.mark.long)])
def test_a_training_script_gets_the_same_batches_from_a_url(url: str, tmp_path: Path, start: str) -> None:
    pytest.importorskip("torch")
    for root in (url, tmp_path):
        for number in range(40):
            millpond.write(f"{root}/train/{'ab'[number % 2]}/{number}.bin", noise(256, number))
    script = write_script(tmp_path, TRAINING)
    from_cache = run_python("-m", "millpond", script, url, "--start", start)
    assert len(from_cache.splitlines()) == 11
    assert from_cache == run_python(script, tmp_path, "--start", start)


TABLES = """
    import os, pathlib, sqlite3, sys
    import numpy, pandas, polars, pyarrow.csv, pyarrow.dataset, pyarrow.parquet

    def arrays(at):
        values = numpy.arange(6.0).reshape(2, 3)
        for name in ("a.txt", "a.txt.gz"):
            numpy.savetxt(at(name), values)
            yield numpy.loadtxt(at(name)).tolist(), numpy.genfromtxt(at(name)).tolist()
        values.T.tofile(at("a.bin"))
        yield numpy.fromfile(at("a.bin")).tolist(), numpy.fromfile(at("a.bin"), "f8", 9, offset=16).tolist()
        with open(at("b.bin"), "wb") as file:
            values.tofile(file), values.tofile(file)
        with open(at("b.bin"), "rb") as file:
            yield [numpy.fromfile(file, count=count).tolist() for count in (1, 2, -1, 1)]
        values.tofile(at("c.txt"), sep=",")
        numpy.savez_compressed(at("a.npz"), values=values)
        yield numpy.fromfile(at("c.txt"), sep=",").tolist(), numpy.load(at("a.npz"))["values"].tolist()

    def frames(at):
        frame = pandas.DataFrame({"number": [1, 2, 3], "kind": ["a", "b", "a"]})
        for name in ("csv", "json", "parquet", "feather", "pickle"):
            getattr(frame, f"to_{name}")(at(f"pandas.{name}"))
            yield getattr(pandas, f"read_{name}")(at(f"pandas.{name}")).to_dict()
        frame.to_parquet(at("pandas"), partition_cols=["kind"])
        yield pandas.read_parquet(at("pandas")).to_dict()
        pyarrow.parquet.write_table(pyarrow.parquet.read_table(at("pandas")), at("arrow.parquet"))
        yield pyarrow.dataset.dataset(at("arrow.parquet")).to_table().to_pydict()
        yield pyarrow.parquet.ParquetFile(at("arrow.parquet")).metadata.num_rows
        yield pandas.read_parquet([at("arrow.parquet")] * 2).to_dict()
        pyarrow.csv.write_csv(pyarrow.csv.read_csv(at("pandas.csv")), at("arrow.csv"))
        yield pandas.read_csv(at("arrow.csv")).to_dict()

        frame = polars.from_pandas(frame)
        for name in ("csv", "parquet", "ipc", "ndjson", "json", "avro", "ipc_stream"):
            getattr(frame, f"write_{name}")(at(f"polars.{name}"))
            yield getattr(polars, f"read_{name}")(at(f"polars.{name}")).rows()
        for name in ("csv", "parquet", "ipc", "ndjson"):
            getattr(frame.lazy(), f"sink_{name}")(path=at(f"sunk.{name}"))
            yield getattr(polars, f"scan_{name}")([at(f"sunk.{name}"), at(f"polars.{name}")]).collect().rows()
        frame.write_parquet(str(at("polars")), partition_by="kind")
        yield polars.read_parquet(at("pandas")).rows(), polars.scan_parquet(at("polars")).collect().rows()
        yield polars.read_parquet(at("pandas/**/*.parquet")).columns, polars.read_parquet_schema(at("sunk.parquet"))
        paths = polars.scan_csv(at("sunk.csv"), include_file_paths="path").collect()["path"]
        yield [os.path.samefile(path, at("sunk.csv")) for path in paths]

    def facts(root):
        for kind in (str, pathlib.Path):
            os.mkdir(f"{root}/{kind.__name__}")
            for lines in (arrays, frames):
                yield from lines(lambda name: kind(f"{root}/{kind.__name__}/{name}"))

    url, local = sys.argv[1:]
    os.chdir(local)
    for ours, theirs in zip(facts(url), facts(local), strict=True):
        assert ours == theirs, (ours, theirs)
    assert sorted(os.listdir()) == ["Path", "script.py", "str"]

    numpy.save(f"{url}/a.npy", numpy.arange(3))
    for line in (
        lambda: numpy.load(f"{url}/a.npy", mmap_mode="r"),
        lambda: numpy.memmap(f"{url}/a.npy", mode="r"),
        lambda: numpy.memmap(f"{url}/a.npy", mode="w+", shape=3),
        lambda: pandas.HDFStore(f"{url}/a.h5"),
        lambda: polars.LazyFrame().sink_csv(f"{url}/a.npy", lazy=True),
        lambda: polars.PartitionBy(url, key="kind"),
        lambda: sqlite3.connect(f"{url}/a.db"),
        lambda: os.symlink("a.npy", f"{url}/latest"),
        lambda: os.open(f"{url}/a.npy", os.O_RDONLY),
    ):
        try:
            sys.exit(f"no error: {line()}")
        except OSError as error:
            assert "millpond mount" in str(error) and url in str(error), error
    assert numpy.load(f"{url}/a.npy").tolist() == [0, 1, 2]
"""


def test_arrays_and_tables_are_the_same_by_url_or_the_error_names_the_mount(url: str, tmp_path: Path) -> None:
    pytest.importorskip("polars")
    run_python("-m", "millpond", write_script(tmp_path, TABLES), url, tmp_path)


IMAGES = """
    import os, pathlib, sys
    import torch, torchvision
    from torchvision.io import decode_image, read_file, read_image, write_jpeg, write_png

    def facts(root):
        image = torch.arange(48, dtype=torch.uint8).view(3, 4, 4)
        os.makedirs(f"{root}/images/a")
        write_png(image, f"{root}/images/a/1.png")
        write_jpeg(image, pathlib.Path(root, "images/a/2.jpg"))
        torchvision.utils.save_image(image / 255, f"{root}/images/a/3.png")
        for path in sorted(pathlib.Path(root, "images/a").iterdir()):
            yield read_image(str(path)).tolist(), decode_image(path).tolist(), read_file(path).tolist()
        yield [(picture.tobytes(), label) for picture, label in torchvision.datasets.ImageFolder(f"{root}/images")]
        torch.jit.script(torch.nn.ReLU()).save(f"{root}/a.pt")
        torch.jit.save(torch.jit.load(f"{root}/a.pt"), f"{root}/b.pt")
        yield torch.jit.load(f"{root}/b.pt")(torch.tensor([-1, 1])).tolist()

    url, local = sys.argv[1:]
    assert list(facts(url)) == list(facts(local))
    assert torch.jit.script(read_image)(f"{local}/images/a/1.png").shape == (3, 4, 4)
"""


@pytest.mark.long
def test_torchvision_and_torchscript_do_the_same_by_url(url: str, tmp_path: Path) -> None:
    pytest.importorskip("torchvision")
    run_python("-m", "millpond", write_script(tmp_path, IMAGES), url, tmp_path)
