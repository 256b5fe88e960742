"""`millpond-bench python`, which needs this environment."""

import json
import subprocess
import sys

import pytest
from testkit.processes import program, run

pytest.importorskip("torch")

BENCH = (program("millpond-bench"), "python", "--quick", "--runs=1", "--json")


@pytest.mark.timeout(900)
@pytest.mark.long
def test_every_goal_gets_a_figure() -> None:
    goals = json.loads(run(*BENCH, "--python", sys.executable))["rows"]
    assert len([goal for goal in goals if goal["ratio"] > 0]) == 8


def test_a_missing_interpreter_is_named() -> None:
    done = subprocess.run([*BENCH, "--python=none"], capture_output=True, text=True, check=False)
    [row] = json.loads(done.stdout)["figures"]
    assert row["status"] == "impossible"
    assert "cannot start none" in row["note"]
