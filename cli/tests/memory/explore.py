"""Runs scenarios of new seeds, and fails if a process has exceeded its promise in any."""

import argparse
import itertools
import secrets
import sys
import time
import traceback

from testkit.processes import isolate_environment

from rig import measure
from scenarios import LARGE, generate, in_chart


def main() -> int:
    parser = argparse.ArgumentParser(prog=".ci/memory explore", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6), help="the first seed")
    parser.add_argument("--seconds", type=float, default=0, help="begin further seeds for so long")
    parser.add_argument("--chart", action="store_true", help="use control groups with the limits of the Helm chart")
    args = parser.parse_args()
    isolate_environment()
    end = time.monotonic() + args.seconds
    failed = []
    for seed in itertools.count(args.seed):
        scenario = in_chart(seed) if args.chart else generate(seed, LARGE)
        began = time.monotonic()
        try:
            peaks = measure(scenario, is_contained=args.chart)
        except (AssertionError, OSError, RuntimeError):
            traceback.print_exc()
            peaks = []
        print(f"seed {seed}, {time.monotonic() - began:.0f} s: {', '.join(map(str, peaks))}", flush=True)
        if not peaks or any(peak.is_broken for peak in peaks):
            failed.append(seed)
            print(f"FAILED: {scenario}", flush=True)
        if time.monotonic() >= end:
            break
    print(f"{seed - args.seed + 1} seeds, of which these have failed: {failed}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
