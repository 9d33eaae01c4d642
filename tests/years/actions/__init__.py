"""All that can happen to the fabric.

An action is a function of the world and a target. Its decorator has its weight in the draw, and a function that returns the possible
targets from the books. So a new action needs only its own function, in a module that `story` imports.
"""

import dataclasses
from collections.abc import Callable

from years.books import Fault
from years.clock import DAY

ACTIONS = {}


@dataclasses.dataclass(frozen=True)
class Action:
    run: Callable
    weight: float
    targets: Callable


def action(weight, targets):
    def register(function):
        ACTIONS[function.__name__] = Action(function, weight, targets)
        return function

    return register


def some_flag(world, *flags):
    """Returns one of the flags with a space before it, or nothing."""
    return world.chance.choice(["", *(f" {flag}" for flag in flags)])


def begin(world, kind, host, days_max, steps_max=4, **details):
    """Books a fault, and the time of its repair."""
    steps = world.chance.randint(1, steps_max)
    world.books.faults.append(Fault(kind, host, steps, (world.clock.today() + days_max - 1) * DAY, **details))
