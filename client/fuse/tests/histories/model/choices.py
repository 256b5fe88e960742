"""Lets a rule with several results be written as plain code, which runs once for each of them."""

from collections.abc import Iterator, Sequence
from typing import TypeVar

from model.allowances import Allowance

T = TypeVar("T")


class Refusal(Exception):
    """The call fails with the error of this name."""


class Undecided(Exception):
    """The manual does not say what follows, for the reason that an `Allowance` names."""


class Choices:
    """The choices of one run of a rule: first the `given` ones, and then each first option."""

    def __init__(self, given: list[int]) -> None:
        self.made = list(given)
        self.option_counts: list[int] = []
        self.used: list[Allowance] = []

    def pick(self, allowance: Allowance, options: Sequence[T]) -> T:
        position = len(self.option_counts)
        self.option_counts.append(len(options))
        if position == len(self.made):
            self.made.append(0)
        if self.made[position] > 0:
            self.used.append(allowance)
        return options[self.made[position]]

    def may(self, allowance: Allowance) -> bool:
        return self.pick(allowance, (False, True))

    def may_fail(self, allowance: Allowance, *errors: str) -> None:
        if error := self.pick(allowance, ("", *errors)):
            raise Refusal(error)


def all_choices() -> Iterator[Choices]:
    """Yields choices until all have been tried. The caller must run its rule with each."""
    given: list[int] = []
    while True:
        choices = Choices(given)
        yield choices
        given = choices.made
        while given and given[-1] + 1 == choices.option_counts[len(given) - 1]:
            given.pop()
        if not given:
            return
        given[-1] += 1
