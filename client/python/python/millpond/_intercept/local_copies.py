"""Temporary copies of files, for compiled code that takes nothing but local paths."""

import os
import shutil
import tempfile
from collections.abc import Callable
from typing import Any

from millpond import _file
from millpond._intercept.redirect import has_url, redirected, url_of

_STEP = 8 << 20


def local_name(url: str, directory: str) -> str:
    """Returns the path of the copy of `url` in `directory`. It has all names of the URL, and never leads outside."""
    return directory + os.path.normpath("/" + url.replace("://", "/", 1))


def download(source: Any, directory: str) -> Any:
    """Copies the file of a URL, or those of a list, into `directory`, and returns the argument with local paths."""
    if isinstance(source, list | tuple):
        return [download(each, directory) for each in source]
    if (url := url_of(source)) is None:
        return source
    os.makedirs(os.path.dirname(path := local_name(url, directory)), exist_ok=True)
    with _file.open(url, "rb") as file, open(path, "wb") as copy:
        shutil.copyfileobj(file, copy, _STEP)
    return path


def upload(path: str, url: str) -> None:
    """Stores a local file or tree at `url`."""
    if os.path.isdir(path):
        for name in sorted(os.listdir(path)):
            upload(f"{path}/{name}", f"{url.rstrip('/')}/{name}")
    elif os.path.exists(path):
        with open(path, "rb") as copy, _file.all_or_nothing(url) as file:
            shutil.copyfileobj(copy, file, _STEP)


def reading_copies(original: Callable[..., Any], parameters: dict[int, str]) -> Callable[..., Any]:
    """Returns a function that gives `original` copies of the files in `parameters`, for the time of the call."""

    def read(*given: Any, **named: Any) -> Any:
        with tempfile.TemporaryDirectory(prefix="millpond-copy-") as directory:

            def local(value: Any) -> Any:
                return download(value, directory) if has_url(value) else value

            return original(*map(local, given), **{name: local(value) for name, value in named.items()})

    return redirected(original, read, parameters)


def writing_copy(
    original: Callable[..., Any], position: int, parameter: str, is_directory: bool = False
) -> Callable[..., Any]:
    """Returns a function that lets `original` write to a local path, and stores the result if it succeeds."""

    def write(*given: Any, **named: Any) -> Any:
        arguments = list(given)
        holder: Any = arguments if position < len(given) else named
        key = position if holder is arguments else parameter
        url = str(url_of(holder[key]))
        with tempfile.TemporaryDirectory(prefix="millpond-copy-") as directory:
            path = holder[key] = local_name(url, directory)
            os.makedirs(path if is_directory else os.path.dirname(path))
            result = original(*arguments, **named)
            upload(path, url)
        # Some functions return the files that they have written.
        return [name.replace(path, url.rstrip("/")) for name in result] if isinstance(result, list) else result

    return redirected(original, write, {position: parameter})
