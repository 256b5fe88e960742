"""The tester's command line: runs new random histories, or replays files of them."""

import argparse
import itertools
import secrets
import signal
import sys
import time
from collections import Counter
from contextlib import closing
from pathlib import Path

from testkit.processes import isolate_environment

from generator.mixes import MIXES
from setups import SETUPS
from shrink import shrink
from steps import History
from trials import Bench, Trial
from ways import WAYS

# The number of histories after which the store of write-back is compared.
SHIPPED_TOGETHER = 40
MIX_NAMES = [mix.name for mix in MIXES]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=".ci/histories", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    explore = commands.add_parser("explore", help="run random histories")
    explore.add_argument("setup", choices=[*SETUPS, *WAYS])
    explore.add_argument("--hasty", action="store_true", help="use short timeouts, and pause and kill processes")
    explore.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="the first seed; default: random")
    explore.add_argument("--count", type=int, help="stop after this many histories")
    explore.add_argument("--seconds", type=float, default=60, help="begin no history after this time; default: 60")
    explore.add_argument("--mix", action="append", choices=MIX_NAMES, help="run only these seeds")
    explore.add_argument("--keep-going", action="store_true", help="go on after a difference, and sum up the kinds")
    explore.add_argument("--shrink", type=float, default=60, metavar="SECONDS", help="for the first of each kind")
    explore.add_argument("--save", type=Path, metavar="DIR", help="write each failed history to a file here")
    replay = commands.add_parser("replay", help="run the histories in these files")
    replay.add_argument("files", type=Path, nargs="+")
    replay.add_argument("--shrink", type=float, default=0, metavar="SECONDS", help="for each that fails")
    for command in (explore, replay):
        command.add_argument("--logs", type=Path, metavar="DIR", help="keep the directories of all processes here")
    return parser.parse_args()


def report(trial: Trial, title: str) -> str:
    return f"# {title}. To repeat it, save these lines and run `.ci/histories replay FILE`.\n{trial}"


class Exploration:
    def __init__(self, bench: Bench, arguments: argparse.Namespace) -> None:
        self.bench = bench
        self.arguments = arguments
        self.failed_seeds: dict[str, list[int]] = {}
        self.counts: Counter[str] = Counter()
        self.unshipped: dict[int, Trial] = {}

    def run(self) -> bool:
        arguments = self.arguments
        deadline = time.monotonic() + arguments.seconds
        seeds = (
            s for s in itertools.count(arguments.seed) if MIXES[s % len(MIXES)].name in (arguments.mix or MIX_NAMES)
        )
        print(f"{arguments.setup}, from seed {arguments.seed}", flush=True)
        for seed in itertools.islice(seeds, arguments.count):
            if time.monotonic() > deadline or (self.failed_seeds and not arguments.keep_going):
                break
            self.run_seed(seed)
        self.check_shipped()
        self.sum_up()
        return not self.failed_seeds

    def run_seed(self, seed: int) -> None:
        trial = self.bench.generate(self.arguments.setup, self.arguments.hasty, seed)
        self.counts["histories"] += 1
        self.counts.update(f"needed {allowance.name}" for allowance in trial.verdict.used)
        if trial.verdict.undecided:
            self.counts[f"compared only until {trial.verdict.undecided.name}"] += 1
        if trial.verdict.is_given_up:
            self.counts["compared only at rest, because they fit too many states"] += 1
        self.unshipped[seed] = trial
        if trial.difference:
            self.fail(seed, trial)
        if self.bench.testbed is None:
            self.unshipped.clear()
        if len(self.unshipped) == SHIPPED_TOGETHER:
            self.check_shipped()

    def check_shipped(self) -> None:
        seeds = {trial.directory: seed for seed, trial in self.unshipped.items()}
        failed = self.bench.check_shipped(list(self.unshipped.values()))
        self.unshipped.clear()
        for trial in failed:
            self.fail(seeds[trial.directory], trial)

    def fail(self, seed: int, trial: Trial) -> None:
        assert trial.difference
        mix = trial.history.setup if trial.history.setup in WAYS else MIXES[seed % len(MIXES)].name
        seeds = self.failed_seeds.setdefault(f"{trial.difference.kind} ({mix})", [])
        seeds.append(seed)
        if len(seeds) == 1:
            trial = shrink(trial, self.bench.replay, self.arguments.shrink)
        text = report(trial, f"Seed {seed}, mix {mix}")
        if len(seeds) == 1:
            print(f"\n{text}", flush=True)
        if self.arguments.save:
            self.arguments.save.mkdir(parents=True, exist_ok=True)
            (self.arguments.save / f"{trial.history.setup}-{seed}.history").write_text(text)

    def sum_up(self) -> None:
        for name, count in sorted(self.counts.items()):
            print(f"{count:6}  {name}")
        for kind, seeds in sorted(self.failed_seeds.items()):
            print(f"{len(seeds):6}  FAILED: {kind}, seeds {' '.join(map(str, seeds[:8]))}")


def replay(bench: Bench, file: Path, shrink_seconds: float) -> bool:
    trial = bench.replay(History.parse(file.read_text()))
    [trial] = bench.check_shipped([trial]) or [trial]
    if trial.difference:
        trial = shrink(trial, bench.replay, shrink_seconds)
    undecided = f", but compared only until {trial.verdict.undecided.name}" if trial.verdict.undecided else ""
    undecided += ", but compared only at rest" * trial.verdict.is_given_up
    print(f"# {file}: {'FAILED' if trial.difference else 'passed'}{undecided}\n{trial}", flush=True)
    return not trial.difference


def main() -> None:
    arguments = parse_arguments()
    isolate_environment()
    # The cluster must also be ended after `timeout`.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with closing(Bench(arguments.logs)) as bench:
        if arguments.command == "explore":
            results = [Exploration(bench, arguments).run()]
        else:
            results = [replay(bench, file, arguments.shrink) for file in arguments.files]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
