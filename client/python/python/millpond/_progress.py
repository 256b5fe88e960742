"""Progress bars."""

import contextlib
import importlib.util
import sys
from collections.abc import Callable, Iterator

# Characters of the bar that is shown without tqdm.
_WIDTH = 20


@contextlib.contextmanager
def progress_bar(is_shown: bool, description: str, total: int, unit: str) -> Iterator[Callable[[int], object]]:
    """Yields the function that advances a bar on the standard error or in a notebook. The unit `B` means bytes."""
    if not is_shown:
        yield lambda _: None
    elif importlib.util.find_spec("tqdm"):
        from tqdm.auto import tqdm

        with tqdm(desc=description, total=total, unit=unit, unit_scale=unit == "B", unit_divisor=1024) as bar:
            yield bar.update
    else:
        with contextlib.closing(_PlainBar(description, total)) as plain:
            yield plain.advance


class _PlainBar:
    def __init__(self, description: str, total: int) -> None:
        self._description, self._total, self._done, self._shown = description, total, 0, -1
        self.advance(0)

    def advance(self, amount: int) -> None:
        self._done += amount
        percent = 100 * self._done // self._total if self._total else 100
        if percent != self._shown:
            self._shown, bar = percent, "#" * (percent * _WIDTH // 100)
            print(f"\r{self._description}: {percent:3}%|{bar:{_WIDTH}}|", end="", file=sys.stderr, flush=True)

    def close(self) -> None:
        print(file=sys.stderr)
