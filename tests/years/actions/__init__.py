"""All that can happen to the fabric.

An action is a function of the world and a target. Its decorator has its weight in the draw, and a function that returns the possible
targets from the books. So a new action needs only its own function, in a module that `story` imports.
"""

import dataclasses
from collections.abc import Callable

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
