"""Commands that copy, move and remove: their random paths, their cluster, and their judge.

The first name of a path is its place:

| r | a bucket in the cluster |
| s | the same files as r, by another address |
| o | another cluster mount, whose store is a directory |
| l | a local directory |

A history begins with files that all differ. Before each command, the oracle gets the files that we have.
"""

import shutil
from abc import abstractmethod
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from random import Random
from string import ascii_uppercase

from steps import Answer, Call, History, Step, to_bytes
from ways.way import Mismatch, Tree, Way, describe, files_of, local_tree

# A history has one of these sets of places. Repeated ones are chosen more often.
PLACES = ("r", "r", "o", "rs", "rro", "rrl", "rol")
# Each name can become a file or a directory, but at first `d` and `e` are the directories.
DIRECTORIES = ("", "d", "d", "e", "d/d", "d/e", "d/d/d")
FILES = ("a", "a", "b")
PATTERNS = ("*", "*", "[ab]", "*/a", "**/a")
# We may refuse what the oracle does with an error that has one of these words: overlaps, renames between places,
# and moves that meet a name which GNU's `mv` would skip (`--no-clobber`) or replace (an empty directory).
REFUSALS = ("itself", "another source", "[Errno 18]", "exists already", "that name exists")


class Paths:
    """Chooses paths from so few that sources and targets coincide and nest."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.places = random.choice(PLACES)

    def path(self, names: tuple[str, ...], places: str = "") -> str:
        parts = map(self.random.choice, (places or self.places, DIRECTORIES, names))
        return "/".join(filter(None, parts))

    def plain(self, places: str = "") -> str:
        """Returns the path of a file or directory below a place, in one of its spellings."""
        while "/" not in (path := self.path((*FILES, "", "", ""), places)):
            pass
        return self.random.choices([path, f"{path}/", path.replace("/", "/./", 1)], [14, 5, 1])[0]

    def sources(self, places: str = "") -> str:
        """Returns a path, a pattern, or two paths with a comma."""
        pattern = self.path(PATTERNS, places) + self.random.choice(["", "", "", "/"])
        return self.random.choices([self.plain(places), pattern, self.two(places)], [3, 2, 1])[0]

    def two(self, places: str = "") -> str:
        return f"{self.plain(places)},{self.plain(places)}"

    def target(self, source: str, places: str = "") -> str:
        """Returns a path, which may be the first `source` or its directory, in any place."""
        near = self.random.choice(places or self.places) + source[1:].partition(",")[0].rstrip("/")
        if is_pattern(near) or self.random.random() < 0.6:
            near = near.partition("*")[0].rpartition("/")[0] + self.random.choice(["", "/"])
        return self.random.choices([self.plain(places), self.path(("",), places), near], [3, 1, 1])[0]

    def first_files(self) -> list[Step]:
        places = self.places.replace("s", "r")
        paths = dict.fromkeys(self.path(FILES, places) for _ in range(12 * len(set(places))))
        # Their sizes differ, so that `sync` has to copy them.
        texts = (letter * size for size, letter in enumerate(ascii_uppercase, 1))
        files = [Step("outside", "put", path=path, text=text) for path, text in zip(paths, texts, strict=False)]
        return [*files, Step("outside", "put", path=self.path(("e",), places) + "/")]


class Copying(Way):
    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        super().__init__(cleanup, directory)
        self.oracle = directory / "oracle"
        self.cluster.start_coordinators()
        self.cluster.start_node("--memory=128MiB", "--disk-capacity=256MiB").ready()
        for place in "ol":
            (directory / place).mkdir()
        self.store.request("PUT", "r/")
        self.cluster.add_mount("/r", "s3://data/r", **self.cluster.store.options)
        self.cluster.add_mount("/o", f"file://{directory}/o")

    @abstractmethod
    def choose_command(self, paths: Paths) -> Step: ...

    @abstractmethod
    def call(self, step: Step, name: str) -> str:
        """Runs a command in the directory `name` of each place, and returns its error."""

    @abstractmethod
    def call_oracle(self, step: Step) -> str: ...

    def choose_steps(self, random: Random) -> list[Step]:
        paths = Paths(random)
        return [*paths.first_files(), *(self.choose_command(paths) for _ in range(8))]

    def play(self, history: History, name: str, calls: list[Call]) -> None:
        for place in "rol":
            self.put(name, f"{place}/", "")
        for step in (step for step in history.steps if step.actor == "outside"):
            calls.append(Call(step, len(calls), answer=Answer()))
            self.put(name, step.path, step.text)
        self.cluster.millpond("fs", "refresh", "-r", "/")
        for step in (step for step in history.steps if step.actor == "tool"):
            calls.append(call := Call(step, len(calls)))
            before = self.survey(name)
            shutil.rmtree(self.oracle, ignore_errors=True)
            for path, text in before.items():
                put_local(self.oracle, path, text)
            oracle_error = self.call_oracle(by_first_address(step))
            error = self.call(step, name)
            call.answer = Answer("failed" if error else "")
            ours, oracle = self.survey(name), local_tree(self.oracle, 1)
            if kind := judge(before, ours, oracle, error, oracle_error):
                errors = f"\n  our error: {error or 'none'}\n  the oracle's: {oracle_error or 'none'}"
                trees = describe(before=before, ours=ours, oracle=oracle)
                raise Mismatch(f"{step.verb} {kind}", f"`{step}` {kind}{trees}{errors}")

    def put(self, name: str, path: str, text: str) -> None:
        """Makes a file or directory past all caches."""
        place, _, below = path.partition("/")
        if place == "r":
            assert self.store.request("PUT", f"r/{name}/{below}", to_bytes(text, 1)).status == 200
        else:
            put_local(self.directory / place, f"{name}/{below}", text)

    def survey(self, name: str) -> Tree:
        trees = {place: local_tree(self.directory / place / name, 1) for place in "ol"}
        trees["r"] = self.stored_tree(f"r/{name}", 1)
        return {f"{place}/{path}": text for place, tree in trees.items() for path, text in {"": "", **tree}.items()}


def is_pattern(path: str) -> bool:
    return "*" in path or "[" in path


def by_first_address(step: Step) -> Step:
    return replace(step, path=step.path.replace("s", "r"), target=step.target.replace("s", "r"))


def put_local(root: Path, path: str, text: str) -> None:
    (root / path.rpartition("/")[0]).mkdir(parents=True, exist_ok=True)
    if not path.endswith("/"):
        (root / path).write_text(text)


def judge(before: Tree, ours: Tree, oracle: Tree, error: str, oracle_error: str) -> str:
    """Returns the kind of fault, if there is one."""
    if set(files_of(oracle).values()) - set(ours.values()):
        return "loses a file"
    if set(ours.values()) - set(before.values()):
        return "damages a file"
    if oracle_error or any(words in error for words in REFUSALS):
        return ""
    if files_of(ours) != files_of(oracle):
        return "fails" if error else "leaves other files"
    return ""
