"""The interface of a way in, and trees of files as the ways compare them."""

import itertools
from abc import ABC, abstractmethod
from contextlib import ExitStack
from pathlib import Path
from random import Random

from testkit.cluster import Cluster

from rig.bucket import Bucket
from steps import Call, History, Step, to_letters

# The letters of each file by its path. The path of a directory ends with a slash.
Tree = dict[str, str]


class Mismatch(Exception):
    """Its arguments are the kind of difference from the oracle, and the details."""


class Way(ABC):
    """Runs until `cleanup` is closed."""

    # The bytes of one letter.
    unit = 1

    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        self.directory = directory
        self.history_names = (f"h{number}" for number in itertools.count())
        self.cluster = Cluster(cleanup, directory)
        self.store = Bucket.of(self.cluster.store.options)

    @abstractmethod
    def choose_steps(self, random: Random) -> list[Step]: ...

    @abstractmethod
    def play(self, history: History, name: str, calls: list[Call]) -> None:
        """Makes the steps in new directories `name`, and adds each to `calls`. Raises `Mismatch` at the first difference."""

    def stored_tree(self, prefix: str, unit: int) -> Tree:
        words = self.store.survey(f"{prefix}/", unit, with_modes=False).split()
        return {path: text for path, _, text in (word.partition("=") for word in words)}


def local_tree(root: Path, unit: int) -> Tree:
    names = {str(path.relative_to(root)): path for path in root.rglob("*")}
    directories = {f"{name}/": "" for name, path in names.items() if path.is_dir()}
    return directories | {name: to_letters(path.read_bytes(), unit) for name, path in names.items() if path.is_file()}


def files_of(tree: Tree) -> Tree:
    return {path: text for path, text in tree.items() if not path.endswith("/")}


def describe(**trees: Tree) -> str:
    def words(tree: Tree) -> str:
        return " ".join(f"{path}={text}" for path, text in sorted(files_of(tree).items()))

    return "".join(f"\n  {name + ':':8}{words(tree)}" for name, tree in trees.items())
