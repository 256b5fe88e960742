"""How often each job is done. A history has one mix, so that its processes meet on the same files."""

from dataclasses import dataclass

from generator import jobs
from generator.jobs import Job


@dataclass(frozen=True)
class Mix:
    name: str
    jobs: dict[Job, int]
    # A history has one of these sets of file names.
    files: tuple[tuple[str, ...], ...] = (("a",), ("a",), ("a", "b"))
    directories: tuple[str, ...] = ()
    # The chance of each step to be a request to the bucket, and of each call to meet a trap.
    bucket_rate: float = 0.02
    trap_rate: float = 0.1


PLAIN_USE: dict[Job, int] = {jobs.save: 4, jobs.load: 3, jobs.keep_open: 3, jobs.use_descriptor: 8, jobs.look: 3}
NAME_CHANGES: dict[Job, int] = {jobs.rename: 2, jobs.unlink: 1, jobs.remake: 1, jobs.publish: 1}

MIXES = (
    Mix("updates", {jobs.use_under_lock: 10, jobs.look: 3, jobs.load: 1}, files=(("a",),), bucket_rate=0),
    Mix("locks", {jobs.use_under_lock: 6, jobs.try_lock: 5, jobs.use_descriptor: 3, jobs.keep_open: 1, jobs.look: 2}),
    Mix("resets", {jobs.use_under_lock: 9, jobs.keep_open: 2, jobs.remake: 2, jobs.publish: 1, jobs.rename: 1}),
    Mix("files", {**PLAIN_USE, jobs.change_attribute: 2, jobs.truncate: 1}),
    Mix("names", {**PLAIN_USE, **NAME_CHANGES, jobs.change_attribute: 1, jobs.link: 1}),
    Mix(
        "saves",
        {jobs.save: 6, jobs.change_while_open: 5, jobs.rename: 1, jobs.change_attribute: 1, jobs.load: 1},
        trap_rate=0.5,
    ),
    Mix(
        "trees",
        {**PLAIN_USE, **NAME_CHANGES, jobs.change_directory: 8},
        files=(("d/a", "e/a"), ("d/a", "d/b", "e/a", "a")),
        directories=("d", "e"),
    ),
    Mix(
        "kinds",
        {jobs.save: 2, jobs.load: 3, jobs.look: 4, jobs.change_directory: 6, jobs.link: 1, **NAME_CHANGES},
        files=(("d", "e", "a"), ("d", "e", "d/a")),
        directories=("d", "e"),
        bucket_rate=0.12,
    ),
    Mix("logs", {jobs.log: 6, jobs.log_under_lock: 3, jobs.truncate: 2, jobs.rename: 1, jobs.unlink: 1, jobs.load: 2}),
    Mix("downloads", {jobs.download: 8, jobs.look: 1}, files=(("a",),), bucket_rate=0, trap_rate=0.4),
    Mix("claims", {jobs.claim: 8, jobs.look: 1}, files=(("a",),), bucket_rate=0, trap_rate=0.5),
    Mix("ranks", {jobs.write_own_range: 10, jobs.load: 1, jobs.look: 1}, files=(("a",),), bucket_rate=0, trap_rate=0.3),
    Mix(
        "overlaps",
        {jobs.write_any_range: 10, jobs.use_descriptor: 3, jobs.save: 1, jobs.truncate: 1, jobs.log: 1, jobs.load: 1},
        files=(("a",),),
        trap_rate=0.2,
    ),
)
