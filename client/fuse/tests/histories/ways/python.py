"""fsspec, and the modules `os` and `shutil` under `python -m millpond`. `python_worker` makes the calls."""

import json
import os
import subprocess
from contextlib import ExitStack
from pathlib import Path, PurePath

from steps import Step
from ways.copying import Copying, Paths, by_first_address

ROOT = Path(__file__).parents[5]
WITH_ONE_PATH = ("os.remove", "os.rmdir", "os.makedirs", "shutil.rmtree")
WITH_TWO_PATHS = ("os.rename", "os.renames", "shutil.move", "shutil.move", "shutil.copy", "shutil.copytree")


def depends_on_order(step: Step) -> bool:
    """Reports whether `shutil` copies a tree that it changes. The order of a listing then decides, also on a disk."""
    source, target = PurePath(by_first_address(step).path), PurePath(by_first_address(step).target)
    if step.verb == "shutil.move":
        return step.path[0] != step.target[0] and source in target.parents
    return step.verb == "shutil.copytree" and (source in target.parents or target in source.parents)


class PythonCalls(Copying):
    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        super().__init__(cleanup, directory)
        python = os.environ.get("PYTHON_WITH_MILLPOND")
        python = python or subprocess.check_output([ROOT / ".ci/histories", "python"], text=True).strip()
        command = [python, "-m", "millpond", str(Path(__file__).with_name("python_worker.py"))]
        environment = {**os.environ, "XDG_STATE_HOME": str(directory), "TMPDIR": str(directory)}
        worker = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.worker = cleanup.enter_context(worker)
        cleanup.callback(worker.kill)

    def choose_command(self, paths: Paths) -> Step:
        choose = paths.random.choice
        verb = choose(["mv", "mv", "mv", "cp", "cp", "put", "get", "rm", *[""] * 5])
        while not verb:
            function, source = choose([*WITH_ONE_PATH, *WITH_TWO_PATHS * 2]), paths.plain()
            step = Step(
                "tool", function, path=source, target=paths.target(source) if function in WITH_TWO_PATHS else ""
            )
            if not depends_on_order(step):
                return step
        remote = paths.places.replace("l", "")
        here, there = {"put": ("l", remote), "get": (remote, "l")}.get(verb, (remote, remote))
        source = paths.sources(here)
        # fsspec sorts a list, in which the second address would have another place than in the oracle's.
        source = source.replace("s", "r") if "," in source and "r" in source else source
        target = paths.target(source, there)
        if "," in source and choose([True, False]):
            # fsspec hands over two lists as they are, except between local paths.
            source, target = (text.replace("/,", ",").rstrip("/") for text in (source, paths.two(there)))
        flags = choose(["", "", "recursive", "recursive", "recursive", "recursive,shallow"])
        return Step("tool", f"fsspec.{verb}", path=source, target=target if verb != "rm" else "", flags=flags)

    def call(self, step: Step, name: str) -> str:
        url = f"millpond://{self.cluster.address}"
        other_url = url.replace("127.0.0.1", "localhost")
        roots = {"r": f"{url}/r", "s": f"{other_url}/r", "o": f"{url}/o", "l": f"{self.directory}/l"}
        return self.ask("millpond", step, {place: f"{root}/{name}" for place, root in roots.items()})

    def call_oracle(self, step: Step) -> str:
        return self.ask("oracle", step, {place: f"{self.oracle}/{place}" for place in "rol"})

    def ask(self, side: str, step: Step, roots: dict[str, str]) -> str:
        assert self.worker.stdin and self.worker.stdout
        lists = [[roots[path[0]] + path[1:] for path in text.split(",")] for text in (step.path, step.target) if text]
        arguments = [paths if len(paths) > 1 else paths[0] for paths in lists]
        print(json.dumps([side, step.verb, arguments, step.flags]), file=self.worker.stdin, flush=True)
        return str(json.loads(self.worker.stdout.readline()))
