"""Counts the samples that real ranks get under each training framework."""

import json
from pathlib import Path

import millpond
import pytest
from scripts import run_python
from servers import LakeCluster
from testkit.processes import free_ports

pytest.importorskip("torch")
pytestmark = pytest.mark.long

SAMPLES = list(range(48))
Seen = dict[str, dict[int, list[int]]]


@pytest.fixture(scope="module")
def data(cluster: LakeCluster) -> str:
    import pyarrow.parquet

    for number in SAMPLES:
        millpond.write(f"{cluster.url}/training/files/{number}", b"%d" % number)
    with millpond.open(f"{cluster.url}/training/table/0.parquet", "wb") as file:
        pyarrow.parquet.write_table(pyarrow.table({"x": SAMPLES}), file, row_group_size=7)
    return f"{cluster.url}/training"


def train(framework: str, ranks: int, data: str, output: Path, *resumed: Path) -> Seen:
    """Returns the samples of all ranks for each case and epoch, in the order of the steps."""
    output.mkdir(exist_ok=True)
    torchrun = f"-m torch.distributed.run --nproc-per-node {ranks} --master-addr 127.0.0.1 --master-port".split()
    script = Path(__file__).with_name("training.py")
    variables = {"GLOO_SOCKET_IFNAME": "lo", "OMP_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1"}
    launcher = [] if framework.endswith("forked") else [*torchrun, *free_ports(1)]
    run_python(*launcher, script, framework, data, output, *resumed, **variables)
    seen: Seen = {}
    # All ranks must take as many steps.
    for step in zip(*((output / f"{rank}.jsonl").read_text().splitlines() for rank in range(ranks)), strict=True):
        for case, epoch, samples in map(json.loads, step):
            seen.setdefault(case, {}).setdefault(epoch, []).extend(samples)
    return seen


def check_epochs(seen: Seen) -> None:
    for case, epochs in seen.items():
        assert [sorted(samples) for samples in epochs.values()] == [SAMPLES] * len(epochs), case
        assert case.startswith("validation") or len(set(map(tuple, epochs.values()))) == 3, case


def check_rest(case: str, whole: dict[int, list[int]], rest: dict[int, list[int]], done: int) -> None:
    """Checks a run that was resumed after `done` samples of the second epoch."""
    assert sorted(whole[1][:done] + rest.get(1, [])) == SAMPLES, case
    assert (0 in rest, sorted(rest[2])) == (False, SAMPLES), case


@pytest.mark.parametrize("framework", ["torchrun", "lightning", "lightning_forked", "accelerate"])
def test_two_ranks_get_every_sample_once_in_new_orders(framework: str, data: str, tmp_path: Path) -> None:
    check_epochs(train(framework, 2, data, tmp_path))


@pytest.mark.parametrize(("before", "after"), [(2, 1), (1, 2), (2, 2)])
def test_lightning_resumes_with_any_number_of_ranks(data: str, tmp_path: Path, before: int, after: int) -> None:
    whole = train("lightning_resumed", before, data, tmp_path / "first")
    check_epochs(whole)
    rest = train("lightning_resumed", after, data, tmp_path / "second", tmp_path / "first")
    steps = len(SAMPLES) // 2 // before
    for case in (case for case in whole if not case.startswith("validation")):
        for point, done in {f"step {steps + 4}": 8 * before, f"step {2 * steps}": 48, "end": 48}.items():
            check_rest(f"{case}, {point}", whole[case], rest[f"{case}, {point}"], done)
        assert list(rest[f"validation: {case}, step {steps + 4}"]) == [1, 2], case


def test_the_trainer_of_transformers_divides_and_resumes(data: str, tmp_path: Path) -> None:
    whole = train("transformers", 2, data, tmp_path / "first")
    check_epochs(whole)
    rest = train("transformers", 1, data, tmp_path / "second", tmp_path / "first")
    for case in whole:
        check_rest(case, whole[case], rest[case], 16)
