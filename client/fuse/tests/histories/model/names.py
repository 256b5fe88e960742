"""The calls on paths, as POSIX has them."""

from abc import ABC, abstractmethod

from model.allowances import Allowance
from model.choices import Refusal, Undecided
from model.files import Node, ancestors_of, is_within, moved, new_directory, parent_of
from model.rules import Rules
from model.world import File
from steps import Answer, describe_entry


class NameRules(Rules[File], ABC):
    @abstractmethod
    def entry(self, path: str) -> Node | None:
        """Returns what the calling host shows at `path`."""

    @abstractmethod
    def paths(self) -> set[str]:
        """Returns all paths that may have an entry."""

    @abstractmethod
    def describe(self, path: str, node: Node) -> Answer: ...

    @abstractmethod
    def truncate(self, path: str, node: Node) -> None: ...

    @abstractmethod
    def set_attribute(self, path: str, node: Node) -> None: ...

    def remove(self, path: str) -> None:
        self.world.names.pop(path, None)

    def move(self, old: str, new: str) -> None:
        self.world.names = {moved(path, old, new): node for path, node in self.world.names.items()}

    def add(self, path: str, node: Node) -> None:
        self.world.names[path] = node

    def find(self, path: str) -> Node | None:
        for ancestor in ancestors_of(path):
            self.require_directory(self.entry(ancestor))
        return self.entry(path)

    def require(self, path: str) -> Node:
        if node := self.find(path):
            return node
        raise Refusal("ENOENT")

    def require_directory(self, node: Node | None) -> None:
        # The target of a symbolic link never exists.
        if node is None or node.kind == "link":
            raise Refusal("ENOENT")
        if node.kind != "dir":
            raise Refusal("ENOTDIR")

    def require_free(self, path: str) -> None:
        if self.find(path):
            raise Refusal("EEXIST")

    def children(self, directory: str) -> list[str]:
        return [path for path in sorted(self.paths()) if parent_of(path) == directory and self.entry(path)]

    def find_to_open(self) -> Node | None:
        """Returns the file that `open` finds, or `None` if it creates one."""
        node = self.find(self.step.path)
        if node is None:
            if not self.step.has("creat"):
                raise Refusal("ENOENT")
        elif self.step.has("excl"):
            raise Refusal("EEXIST")
        elif node.kind == "link":
            raise Refusal("ELOOP")
        elif node.kind == "dir":
            raise Undecided(Allowance.OPEN_DIRECTORY) if self.step.flags == "rdonly" else Refusal("EISDIR")
        return node

    def call_path(self) -> Answer:
        path = self.step.path
        match self.step.verb:
            case "stat":
                node = self.require(path)
                if node.kind == "file":
                    return self.describe(path, node)
                return Answer(kind=node.kind, mode=node.mode if node.kind == "dir" else None)
            case "list":
                if path:
                    self.require_directory(self.find(path))
                return Answer(text=" ".join(child.rpartition("/")[2] for child in self.children(path)))
            case "readlink":
                node = self.require(path)
                return Answer(text=node.data) if node.kind == "link" else Answer("EINVAL")
            case "survey":
                return self.survey(with_modes=True)
            case "truncate" | "chmod" | "utime":
                if self.entry(path):
                    self.change_file(path, self.require(path))
                else:
                    self.change_missing_file(path)
            case "mkdir":
                self.require_free(path)
                self.add(path, new_directory())
            case "symlink":
                self.require_free(path)
                if not self.setup.keeps_attributes:
                    raise Refusal("EPERM")
                self.add(path, Node("link", self.step.target))
            case "link":
                node = self.require(path)
                self.require_free(self.step.target)
                if node.kind == "dir" or not self.setup.is_volume:
                    raise Refusal("EPERM")
                self.add(self.step.target, node)
            case "unlink" | "rmdir":
                self.check_removal(path, self.require(path), as_directory=self.step.verb == "rmdir")
                self.remove(path)
            case "rename":
                self.rename(path, self.step.target)
        return Answer()

    def change_missing_file(self, path: str) -> None:
        self.require(path)

    def change_file(self, path: str, node: Node) -> None:
        if node.kind == "link":
            raise Refusal("ENOENT")
        if self.step.verb != "truncate":
            self.set_attribute(path, node)
        elif node.kind == "dir":
            raise Refusal("EISDIR")
        else:
            self.truncate(path, node)

    def check_removal(self, path: str, node: Node, as_directory: bool) -> None:
        if (node.kind == "dir") != as_directory:
            raise Refusal("ENOTDIR" if as_directory else "EISDIR")
        if self.children(path):
            raise Refusal("ENOTEMPTY")

    def rename(self, old: str, new: str) -> None:
        # Linux looks up both directories before it looks for the old name.
        self.find(old)
        replaced = self.find(new)
        node = self.require(old)
        if node is replaced:
            return
        if is_within(new, old):
            raise Refusal("EINVAL")
        if is_within(old, new):
            raise Refusal("ENOTEMPTY")
        if replaced:
            self.check_removal(new, replaced, as_directory=node.kind == "dir")
        self.remove(new)
        self.move(old, new)

    def survey(self, with_modes: bool) -> Answer:
        """Describes all that is stored."""
        seen_modes = dict(word.partition(":")[::2] for word in (self.situation.seen.text or "").split())
        words = []
        for path, node in self.world.names.items():
            mode = node.mode or seen_modes.get(describe_entry(path, node.kind, node.data, None), "any")
            words.append(describe_entry(path, node.kind, node.data, mode if with_modes else None))
        return Answer(text=" ".join(sorted(words)))
