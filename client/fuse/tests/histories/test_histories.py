"""The histories that CI runs: fixed seeds, and those of faults that were found."""

from pathlib import Path

import pytest

from explore import report
from generator.mixes import MIXES
from shrink import shrink
from steps import History
from trials import Bench, Trial

REGRESSIONS = {path.stem: History.parse(path.read_text()) for path in Path(__file__).parent.glob("regressions/*")}
# For each kind of cluster, how many histories of each mix are run.
ROUNDS = {"shared": 2, "default": 2, "write-back": 1, "volume": 1}
HASTY_SEEDS = {"shared": (0,)}
SHRINK_SECONDS = 60


def check(bench: Bench, trials: dict[str, Trial]) -> None:
    titles = {trial.directory: title for title, trial in trials.items()}
    failed = [trial for trial in trials.values() if trial.difference] or bench.check_shipped(list(trials.values()))
    if failed:
        others = "".join(f"\n# {titles[trial.directory]} has failed too." for trial in failed[1:])
        shortest = shrink(failed[0], bench.replay, SHRINK_SECONDS)
        pytest.fail(report(shortest, titles[failed[0].directory]) + others, pytrace=False)


def run(bench: Bench, setup: str, is_hasty: bool, seeds: range | tuple[int, ...]) -> None:
    trials = {}
    for name, history in sorted(REGRESSIONS.items()):
        if (history.setup, history.is_hasty) == (setup, is_hasty):
            trials[f"The history {name}"] = bench.replay(history)
    for seed in seeds:
        trials[f"Seed {seed}"] = bench.generate(setup, is_hasty, seed)
    check(bench, trials)


@pytest.mark.parametrize("setup", ROUNDS)
def test_patient_cluster(bench: Bench, setup: str) -> None:
    run(bench, setup, is_hasty=False, seeds=range(ROUNDS[setup] * len(MIXES)))


@pytest.mark.parametrize("setup", HASTY_SEEDS)
def test_pauses_and_kills(bench: Bench, setup: str) -> None:
    run(bench, setup, is_hasty=True, seeds=HASTY_SEEDS[setup])


def test_each_regression_is_run() -> None:
    for history in REGRESSIONS.values():
        assert history.setup in (HASTY_SEEDS if history.is_hasty else ROUNDS)
