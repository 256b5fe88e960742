"""Tells the URLs of Millpond from local paths."""

import errno
import io
import os
import re

AnyPath = str | os.PathLike[str]

# pathlib turns `millpond://host:7000/x` into `millpond:/host:7000/x`, and `abspath` puts a directory before that.
_URL_AS_PATH = re.compile(r"(?:^|/)(millpond(?:\+[a-z0-9]+){0,2}):/(/?)(.*)", re.DOTALL)
_ADDRESS = re.compile(r"[^/]*:\d+(?:/|$)")


def as_url(path: AnyPath) -> str | None:
    """Returns the URL that `path` stands for, or None if it is a local path."""
    text = os.fsdecode(path)
    if text.startswith("millpond://"):
        return text
    found = _URL_AS_PATH.search(text) if "millpond" in text else None
    if not found:
        return None
    scheme, second_slash, rest = found.groups()
    has_authority = second_slash or scheme != "millpond" or starts_with_address(rest)
    return f"{scheme}://{rest}" if has_authority else f"{scheme}:///{rest}"


def starts_with_address(path: str) -> bool:
    """Reports whether the first name in `path` is HOST:PORT."""
    return _ADDRESS.match(path) is not None


def needs_mount(what: str, url: str | None) -> OSError:
    """Returns the error for something that works only with files that the kernel knows."""
    why = f"{what} does not work with a URL; use a path in a mount (`millpond mount`)"
    return io.UnsupportedOperation(errno.EOPNOTSUPP, why, url)


def local_identity(path: AnyPath) -> str:
    """Returns what `Client.identify` gives for this local file, if a store holds it."""
    return f"file://{os.fsdecode(os.path.realpath(path))}"


def local_path(path: AnyPath) -> str:
    """Returns a path that is no URL of Millpond as a text. Refuses other URLs, which would name an odd local file."""
    text = os.fsdecode(path)
    scheme = re.match(r"([a-z][a-z0-9+]*)://", text)
    if scheme and scheme[1] == "file":
        return text[scheme.end() :]
    if scheme:
        raise ValueError(f"{text!r} is neither a local path nor a URL of Millpond; write millpond+{text}")
    return text
