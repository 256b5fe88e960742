"""A function that goes to Millpond for URLs, and to the original for everything else."""

import functools
import os
from collections.abc import Callable
from typing import Any

from millpond._urls import as_url


def url_of(value: object) -> str | None:
    """Returns the URL that an argument stands for; None for local paths, descriptors and files."""
    return as_url(value) if isinstance(value, str | os.PathLike) else None


class Redirect:
    """Calls `for_urls` if one of the `parameters` has a URL, and else `original`. Both get the arguments as they came.

    It is no function, because a function would become a method where a class keeps it as an attribute.
    """

    def __init__(self, original: Callable[..., Any], for_urls: Callable[..., Any], parameters: dict[int, str]) -> None:
        functools.update_wrapper(self, original)
        self._original = original
        self._for_urls = for_urls
        self._parameters = tuple(parameters.items())

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        for position, name in self._parameters:
            if url_of(arguments[position] if position < len(arguments) else named.get(name)):
                return self._for_urls(*arguments, **named)
        return self._original(*arguments, **named)

    def __repr__(self) -> str:
        return f"<{self._original!r} with URLs of Millpond>"

    def __reduce__(self) -> str:
        return str(self._original.__qualname__)
