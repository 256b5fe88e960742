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
