"""Draws, validates and shortens sequences. A step is `check`, or an event like `outage:db:10`."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

from tests.chaos.events import EVENTS

CHECK = "check"
CHECK_PROBABILITY = 0.5


def draw(seed: int, count: int, names: Sequence[str]) -> list[str]:
    """Return `count` events of the kinds `names`, with checks between some of them."""
    dice = random.Random(seed)
    steps: list[str] = []
    for _ in range(count):
        if steps and dice.random() < CHECK_PROBABILITY:
            steps.append(CHECK)
        name = dice.choice(names)
        steps.append(":".join([name, *map(dice.choice, EVENTS[name].choices)]))
    return steps


def usage(name: str) -> str:
    """Return an event with its possible values, as in `move:first|last`."""
    return ":".join([name, *map("|".join, EVENTS[name].choices)])


def validate(step: str) -> None:
    """Raise ValueError unless `step` could have been drawn."""
    if step == CHECK:
        return
    name, *values = step.split(":")
    if name not in EVENTS:
        raise ValueError(f"there is no event {name}; --help lists them")
    choices = EVENTS[name].choices
    if len(values) != len(choices) or not all(map(tuple.__contains__, choices, values)):
        raise ValueError(f"write {step} as {usage(name)}")


def shorten(steps: list[str], fails: Callable[[list[str]], bool]) -> list[str]:
    """Leave out halves, quarters and finally single steps, as long as the rest still `fails`."""
    size = len(steps)
    while size > 1:
        size, start = (size + 1) // 2, 0
        while start < len(steps):
            rest = steps[:start] + steps[start + size :]
            if rest and fails(rest):
                steps = rest
            else:
                start += size
    return steps
