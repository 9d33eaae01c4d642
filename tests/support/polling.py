"""Waits for a condition: `wait_for` blocks, and `until` is its form for asyncio.

Both return the first true result of the condition, and raise `Late` after `seconds`. `what` completes the sentence "waited in
vain until". It may be a function, which can then tell the last state.
"""

import asyncio
import inspect
import time

from support.verdicts import Violation

PATIENCE_SECONDS = 90
# A pause is a tenth of the time so far, within these bounds. So a short wait ends soon, and a long one costs little.
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.002, 0.1


class Late(Violation):
    """A condition has not come true in time."""


def pause_after(began, what, seconds):
    waited = time.monotonic() - began
    if waited > seconds:
        raise Late(f"waited {seconds:g} s in vain until {what() if callable(what) else what}")
    return min(max(waited / 10, PAUSE_SECONDS_MIN), PAUSE_SECONDS_MAX)


def wait_for(what, condition, seconds=PATIENCE_SECONDS):
    began = time.monotonic()
    while not (result := condition()):
        time.sleep(pause_after(began, what, seconds))
    return result


async def until(what, condition, seconds=PATIENCE_SECONDS):
    """The condition may be asynchronous."""
    began = time.monotonic()
    while True:
        result = condition()
        if inspect.isawaitable(result):
            result = await result
        if result:
            return result
        await asyncio.sleep(pause_after(began, what, seconds))
