"""Keeps the last few groups of samples that can only be decoded whole: row groups, and compressed shards."""

import collections
import os
from collections.abc import Callable
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class GroupCache(Generic[T]):
    """The decoded groups that one process has used last. Another process starts with none."""

    def __init__(self, shuffle_groups: int) -> None:
        if shuffle_groups < 1:
            raise ValueError(f"shuffle_groups must be at least 1, not {shuffle_groups}")
        self.shuffle_groups = shuffle_groups
        self._decoded: collections.OrderedDict[int, T] = collections.OrderedDict()
        self._process = os.getpid()

    def __reduce__(self) -> tuple[Any, ...]:
        return GroupCache, (self.shuffle_groups,)

    def get(self, group: int, decode: Callable[[int], T]) -> T:
        if self._process != os.getpid():
            self._decoded, self._process = collections.OrderedDict(), os.getpid()
        # No lock, which a fork could leave held. At worst two threads decode the same group.
        decoded = self._decoded.pop(group, None)
        if decoded is None:
            decoded = decode(group)
        self._decoded[group] = decoded
        while len(self._decoded) > self.shuffle_groups:
            self._decoded.popitem(last=False)
        return decoded
