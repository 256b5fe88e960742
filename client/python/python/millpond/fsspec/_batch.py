"""Operations of one call that run at the same time."""

import asyncio
import collections
import contextlib
import functools
from collections.abc import Callable, Coroutine
from typing import Any

Operation = Coroutine[Any, Any, Any]


class Batch:
    """Keeps the first error, and raises it at the end of its `with` block. No operation begins after it.

    fsspec would cancel the running ones, whose changes would then reach the store after the call has failed.
    """

    def __init__(self) -> None:
        self._error: Exception | None = None
        self._turns: dict[object, asyncio.Lock] = collections.defaultdict(asyncio.Lock)

    def __enter__(self) -> "Batch":
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._error and not kind:
            raise self._error

    async def run(self, operation: Operation, target: object = None) -> Any:
        """Operations with the same `target` take turns, so that the last file stays, and is whole."""
        with contextlib.closing(operation):
            async with contextlib.nullcontext() if target is None else self._turns[target]:
                try:
                    return None if self._error else await operation
                except Exception as error:
                    self._error = self._error or error
                    return None


def in_batch(copy: Callable[..., Operation]) -> Callable[..., Operation]:
    """Lets a method that copies one file take the argument `batch`. fsspec hands that down from the whole call."""

    @functools.wraps(copy)
    async def run(*arguments: Any, batch: Batch | None = None, **named: Any) -> Any:
        operation = copy(*arguments, **named)
        return await (batch.run(operation, target=arguments[2]) if batch else operation)

    return run
