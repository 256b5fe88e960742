"""One state in which the cluster may be. The oracle keeps all that fit the answers so far."""

from dataclasses import dataclass, field
from typing import Generic, TypeVar

from model.files import Node
from model.locks import LockTable
from steps import Step

# What a host has of an open file. All of its descriptors for that file refer to the same one.
File = TypeVar("File")


@dataclass(eq=False)
class Descriptor(Generic[File]):
    opening: Step
    file: File
    # The inode number that the mount has given it.
    inode: int | None
    # Whether the path of the file must still show that number.
    keeps_inode: bool = True
    has_lost_lock: bool = False

    @property
    def is_writable(self) -> bool:
        return not self.opening.has("rdonly")


@dataclass
class World(Generic[File]):
    names: dict[str, Node] = field(default_factory=dict)
    descriptors: dict[str, Descriptor[File]] = field(default_factory=dict)
    locks: LockTable = field(default_factory=LockTable)
    # Whether hosts may not have heard of a change: it was made outside, or a node was lost.
    may_be_untold: bool = False
    awaits_refresh: bool = False
    # The contents that running truncations by name have found.
    truncated_contents: dict[Step, str] = field(default_factory=dict)

    def files(self) -> list[File]:
        return list(dict.fromkeys(descriptor.file for descriptor in self.descriptors.values()))

    def descriptors_of(self, file: File) -> list[Descriptor[File]]:
        return [descriptor for descriptor in self.descriptors.values() if descriptor.file is file]
