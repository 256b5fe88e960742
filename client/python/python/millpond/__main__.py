"""Runs a Python program whose functions for files take URLs of Millpond, also in the processes that it starts.

usage: python -m millpond SCRIPT [ARGUMENT…]
       python -m millpond -m MODULE [ARGUMENT…]

examples:
  python -m millpond train.py --data millpond://cache:7000/data/train
  python -m millpond -m torch.distributed.run --nproc-per-node 8 train.py --data millpond://cache:7000/data/train
"""

import os
import sys


def main() -> None:
    if sys.argv[1:] in ([], ["-h"], ["--help"]):
        print(__doc__, end="", file=sys.stdout if sys.argv[1:] else sys.stderr)
        sys.exit(0 if sys.argv[1:] else 2)
    startup = os.path.join(os.path.dirname(__file__), "_intercept", "startup")
    path = os.pathsep.join(filter(None, [startup, os.environ.get("PYTHONPATH")]))
    os.execve(sys.executable, [sys.executable, *sys.argv[1:]], {**os.environ, "PYTHONPATH": path})


if __name__ == "__main__":
    main()
