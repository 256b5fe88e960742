"""Tests of the oracle itself, which need no cluster."""

from pathlib import Path

import pytest

from model.allowances import Allowance
from model.oracle import Oracle
from setups import SETUPS
from steps import Answer, Call, Step

DOCS = Path(__file__).parents[4] / "docs"

SAVE = "A1 open f a wronly,creat; A1 write f 0 XX; A1 close f"
OPEN_BOTH = f"{SAVE}; A1 open f a rdwr; B1 open f a rdwr"
LOCK_RANGES = f"{OPEN_BOTH}; A1 fcntl f 0 1 ex; B1 fcntl f 1 1 ex"
APPEND_BOTH = "A1 open f a wronly,creat,append; B1 open f a wronly,creat,append; A1 append f X; B1 append f X"

# A set-up, steps that succeed, and a right and a wrong answer to the last of them.
CASES = {
    "different ranges are merged": (
        "default",
        f"{OPEN_BOTH}; A1 write f 0 Y; B1 write f 1 Z; A1 close f; B1 close f; store look",
        Answer(text="a=YZ"),
        Answer(text="a=XZ"),
    ),
    "different ranges are no conflict": (
        "default",
        f"{OPEN_BOTH}; A1 write f 0 Y; A1 close f; B1 write f 1 Z",
        Answer(size=1),
        Answer("ESTALE"),
    ),
    "a descriptor shows the merged bytes": (
        "default",
        f"{OPEN_BOTH}; A1 write f 0 Y; B1 write f 2 Z; A1 close f; B1 fsync f; B1 read f 0 99",
        Answer(text="YXZ"),
        Answer(text="XXZ"),
    ),
    "overlapping ranges fail": (
        "default",
        f"{OPEN_BOTH}; A1 write f 0 Y; B1 write f 0 Z; A1 close f; B1 close f",
        Answer("ESTALE"),
        Answer(),
    ),
    "equal bytes are no overlap": (
        "default",
        f"{OPEN_BOTH}; A1 write f 0 YY; B1 write f 0 Y; A1 close f; B1 close f",
        Answer(),
        Answer("ESTALE"),
    ),
    "a cut does not replace what it has not seen": (
        "default",
        f"{OPEN_BOTH}; A1 write f 0 Y; B1 ftruncate f 1; A1 close f; B1 close f",
        Answer("ESTALE"),
        Answer(),
    ),
    "the last whole save wins": (
        "default",
        f"B1 open f a wronly,creat,trunc; B1 write f 0 Y; {SAVE}; B1 close f",
        Answer(),
        Answer("ESTALE"),
    ),
    "only the first upload of a save replaces": (
        "default",
        f"B1 open f a wronly,creat,trunc; B1 write f 0 Y; B1 fsync f; B1 write f 0 Z; {SAVE}; B1 close f",
        Answer("ESTALE"),
        Answer(),
    ),
    "an exclusive file has one maker": (
        "default",
        "A1 open f a wronly,creat,excl; B1 open f a wronly,creat,excl",
        Answer("EEXIST"),
        Answer(),
    ),
    "a removed file is not uploaded": (
        "default",
        f"{OPEN_BOTH}; A1 write f 0 Y; B1 unlink a; A1 close f; store look",
        Answer(text=""),
        Answer(text="a=YX"),
    ),
    "a renamed file does not come back": (
        "default",
        f"{OPEN_BOTH}; A1 write f 0 Y; B1 rename a b; A1 close f",
        Answer("ESTALE"),
        Answer(),
    ),
    "equal lines are both kept": (
        "default",
        f"{APPEND_BOTH}; A1 close f; B1 close f; store look",
        Answer(text="a=XX"),
        Answer(text="a=X"),
    ),
    "stat shows a change at once": (
        "write-back",
        f"{SAVE}; B1 truncate a 1; A1 stat a",
        Answer(kind="file", size=1, mode="644"),
        Answer(kind="file", size=2, mode="644"),
    ),
    "a lock has one holder": ("default", f"{OPEN_BOTH}; A1 flock f ex; B1 flock f sh", Answer("EAGAIN"), Answer()),
    "locked ranges are merged": (
        "default",
        f"{LOCK_RANGES}; A1 write f 0 Y; B1 write f 1 Z; A1 close f; B1 close f; store look",
        Answer(text="a=YZ"),
        Answer(text="a=XZ"),
    ),
    "a lock shows earlier writes": (
        "volume",
        f"{OPEN_BOTH}; A1 flock f ex; A1 write f 0 Y; A1 flock f un; B1 flock f ex; B1 read f 0 99",
        Answer(text="YX"),
        Answer(text="XX"),
    ),
}


@pytest.mark.parametrize("allowance", Allowance, ids=lambda allowance: allowance.name)
def test_the_manual_has_the_sentence(allowance: Allowance) -> None:
    assert allowance.sentence in " ".join((DOCS / allowance.page).read_text().split())


@pytest.mark.parametrize("name", CASES)
def test_the_oracle_tells_right_from_wrong(name: str) -> None:
    setup, script, right, wrong = CASES[name]
    steps = [Step.parse(line) for line in script.split(";")]
    calls = [Call(step, 2 * index, 2 * index + 1, Answer(size=len(step.text))) for index, step in enumerate(steps)]
    for answer, expected in ((right, None), (wrong, calls[-1])):
        calls[-1].answer = answer
        verdict = Oracle(SETUPS[setup], False, calls).judge()
        assert (verdict.wrong, verdict.undecided) == (expected, None)
