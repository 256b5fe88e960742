"""Awaits native calls. They run on the client's threads, and a socket wakes the event loop when they end."""

from __future__ import annotations

import asyncio
import itertools
import os
import weakref
from typing import TypeVar

from millpond import _native

T = TypeVar("T")


class _Waiters:
    """The tasks of one event loop that wait for calls."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.completions = _native.Completions()
        self.futures: dict[int, asyncio.Future[None]] = {}
        self.tokens = itertools.count()
        loop.add_reader(self.completions.fileno(), self._wake)

    def _wake(self) -> None:
        for token in self.completions.take():
            future = self.futures.get(token)
            if future and not future.done():
                future.set_result(None)


_waiters: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Waiters] = weakref.WeakKeyDictionary()
# A child must not read from the sockets of its parent.
os.register_at_fork(after_in_child=_waiters.clear)


async def finished(call: _native.Call[T]) -> T:
    """Returns the result of `call`. Cancelling the task gives the call up."""
    loop = asyncio.get_running_loop()
    if loop not in _waiters:
        _waiters[loop] = _Waiters(loop)
    waiters = _waiters[loop]
    token = next(waiters.tokens)
    waiters.futures[token] = loop.create_future()
    try:
        call.start(waiters.completions, token)
        await waiters.futures[token]
        return call.wait()
    finally:
        del waiters.futures[token]
        call.cancel()
