"""The histories that CI runs: fixed seeds, and those of faults that were found."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from explore import report
from generator.mixes import MIXES
from shrink import shrink
from steps import History
from trials import Bench, Trial

REGRESSIONS = {path.stem: History.parse(path.read_text()) for path in Path(__file__).parent.glob("regressions/*")}
# The seeds for each kind of cluster. Consecutive ones go through all mixes.
SEEDS: dict[str, Sequence[int]] = {
    "default": range(2 * len(MIXES)),
    "shared": range(len(MIXES)),
    "multipart": [seed for seed, mix in enumerate(MIXES) if mix.name == "ranks"],
    "write-back": range(len(MIXES)),
    "volume": range(len(MIXES)),
    "run": range(8),
    "python": range(25),
    "fs": range(8),
}
HASTY_SEEDS = {"default": (0,)}
SHRINK_SECONDS = 60


def check(bench: Bench, trials: dict[str, Trial]) -> None:
    titles = {trial.directory: title for title, trial in trials.items()}
    failed = [trial for trial in trials.values() if trial.difference] or bench.check_shipped(list(trials.values()))
    if failed:
        others = "".join(f"\n# {titles[trial.directory]} has failed too." for trial in failed[1:])
        shortest = shrink(failed[0], bench.replay, SHRINK_SECONDS)
        pytest.fail(report(shortest, titles[failed[0].directory]) + others, pytrace=False)


def run(bench: Bench, setup: str, is_hasty: bool, seeds: Sequence[int]) -> None:
    trials = {}
    for name, history in sorted(REGRESSIONS.items()):
        if (history.setup, history.is_hasty) == (setup, is_hasty):
            trials[f"The history {name}"] = bench.replay(history)
    for seed in seeds:
        trials[f"Seed {seed}"] = bench.generate(setup, is_hasty, seed)
    check(bench, trials)


@pytest.mark.parametrize("setup", SEEDS)
def test_patient_cluster(bench: Bench, setup: str) -> None:
    run(bench, setup, is_hasty=False, seeds=SEEDS[setup])


@pytest.mark.parametrize("setup", HASTY_SEEDS)
def test_pauses_and_kills(bench: Bench, setup: str) -> None:
    run(bench, setup, is_hasty=True, seeds=HASTY_SEEDS[setup])


def test_each_regression_is_run() -> None:
    for history in REGRESSIONS.values():
        assert history.setup in (HASTY_SEEDS if history.is_hasty else SEEDS)
