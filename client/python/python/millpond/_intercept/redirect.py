"""A function that goes to Millpond for URLs, and to the original for everything else."""

import functools
import os
import sys
from collections.abc import Callable, Mapping
from pathlib import PurePath
from types import ModuleType
from typing import Any

from millpond._urls import as_url, needs_mount


def url_of(value: object) -> str | None:
    """Returns the URL that an argument stands for; None for local paths, descriptors and files."""
    return as_url(value) if isinstance(value, str | os.PathLike) else None


class Redirect:
    """Calls `for_urls` if one of the `parameters` has a URL, and else `original`. Both get the arguments as they came.

    It is no function, because a function would become a method where a class keeps it as an attribute.
    """

    def __init__(
        self,
        original: Callable[..., Any],
        for_urls: Callable[..., Any],
        parameters: dict[int, str],
        is_ours: Callable[[object], object] = url_of,
    ) -> None:
        functools.update_wrapper(self, original)
        self._original = original
        self._for_urls = for_urls
        self._is_ours = is_ours
        self._parameters = tuple(parameters.items())

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        for position, name in self._parameters:
            if self._is_ours(arguments[position] if position < len(arguments) else named.get(name)):
                return self._for_urls(*arguments, **named)
        return self._original(*arguments, **named)

    def __repr__(self) -> str:
        return f"<{self._original!r} with URLs of Millpond>"

    def __reduce__(self) -> str:
        return str(self._original.__qualname__)


def has_url(value: object) -> bool:
    """Reports whether an argument is a URL, or a list with one."""
    return any(map(url_of, value if isinstance(value, list | tuple) else [value]))


def redirected(
    original: Callable[..., Any],
    for_urls: Callable[..., Any],
    parameters: dict[int, str],
    is_ours: Callable[[object], object] = has_url,
) -> Callable[..., Any]:
    """Returns a `Redirect` as a function, which pickle, `inspect` and TorchScript take for the original."""
    redirect = Redirect(original, for_urls, parameters, is_ours)
    function: Any = functools.wraps(original)(lambda *given, **named: redirect(*given, **named))
    function.__prepare_scriptable__ = lambda: original
    return function  # type: ignore[no-any-return]


def replace_everywhere(replacements: Mapping[Any, Any]) -> None:
    """Replaces functions in all modules, also in those that have imported them by name."""
    by_id = {id(original): replacement for original, replacement in replacements.items()}
    for module in list(sys.modules.values()):
        # Lazy modules would load themselves at any other access.
        variables = object.__getattribute__(module, "__dict__") if issubclass(type(module), ModuleType) else {}
        variables.update({name: by_id[id(value)] for name, value in list(variables.items()) if id(value) in by_id})


def refusal(original: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a function that says that `original` needs a mount."""

    def refuse(*given: Any, **named: Any) -> None:
        paths = (each for each in (*given, *named.values()) if isinstance(each, str | PurePath))
        url = next(filter(None, map(url_of, paths)), None)
        raise needs_mount(f"{original.__qualname__.removesuffix('.__init__').rpartition('.')[2]}()", url)

    return refuse


def refusing(original: Callable[..., Any], parameters: dict[int, str]) -> Callable[..., Any]:
    """Returns `original` for local paths, with a clear error for URLs."""
    return redirected(original, refusal(original), parameters)
