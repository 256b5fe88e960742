"""Patterns for the files of a data set: wildcards as in `glob`, and braces as in a shell."""

import fnmatch
import itertools
import re

_BRACES = re.compile(r"\{([^{}]*(?:,|\.\.)[^{}]*)\}")
_NUMBERS = re.compile(r"(\d+)\.\.(\d+)")
_WILDCARDS = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}
_TOKEN = re.compile(r"(\[!?[^/][^]/]*])|\*\*/|\*\*|.", re.DOTALL)

# Most paths that the braces of one pattern may stand for.
MAX_EXPANSIONS = 10_000_000


def has_wildcard(path: str) -> bool:
    return any(character in path for character in "*?[")


def expand_braces(pattern: str) -> list[str]:
    """Returns the texts that a pattern with `{a,b}` and `{000..127}` stands for."""
    # The odd parts were in braces.
    parts, choices, count = _BRACES.split(pattern), [], 1
    for number, part in enumerate(parts):
        numbers = _NUMBERS.fullmatch(part) if number % 2 else None
        if numbers:
            first, last = sorted(map(int, numbers.groups()))
            width = len(numbers[1]) if numbers[1].startswith("0") else 0
            # One too many is enough for the error below.
            last = min(last, first + MAX_EXPANSIONS // count)
            choices.append([f"{value:0{width}}" for value in range(first, last + 1)])
        else:
            choices.append(part.split(",") if number % 2 else [part])
        count *= len(choices[-1])
        if count > MAX_EXPANSIONS:
            raise ValueError(f"{pattern!r} stands for more than {MAX_EXPANSIONS:,} paths; use a wildcard instead")
    return ["".join(texts) for texts in itertools.product(*choices)]


def split_pattern(pattern: str) -> tuple[str, re.Pattern[str]]:
    """Returns the directory before the first wildcard or brace, and the expression for the names relative to it."""
    names = pattern.split("/")
    first = next(at for at, name in enumerate(names) if has_wildcard(name) or "{" in name)
    directory = "/".join(names[:first]) or ("/" if first else ".")
    alternatives = expand_braces("/".join(names[first:]))
    return directory, re.compile("|".join(_TOKEN.sub(_translate, text) + r"\Z" for text in alternatives), re.DOTALL)


def _translate(token: re.Match[str]) -> str:
    """Returns the regular expression for one token of a pattern. `glob.translate` exists only from Python 3.13 on."""
    if token[1]:
        return "(?!/)" + fnmatch.translate(token[1])[: -len(r"\Z")]
    return _WILDCARDS.get(token[0]) or re.escape(token[0])
