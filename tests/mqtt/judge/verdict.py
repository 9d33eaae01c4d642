"""Checks of a scenario's result. A wait that only prepares a scenario uses `mesh.until`, and its failure is never a known difference."""

import asyncio
import time
from collections.abc import Awaitable, Callable

# Time for a result that needs no more than some round trips.
RESULT_SECONDS = 20


class Differs(Exception):
    """The brokers have done something else than the scenario demands."""


def expect(holds: object, text: str) -> None:
    if not holds:
        raise Differs(text)


async def eventually(
    what: str, look: Callable[[], object | Awaitable[object]], wanted: object, seconds: float = RESULT_SECONDS
) -> None:
    """Waits until a function, which may be asynchronous, returns the wanted value."""
    deadline = time.monotonic() + seconds
    while True:
        found = look()
        if isinstance(found, Awaitable):
            found = await found
        if found == wanted:
            return
        expect(time.monotonic() < deadline, f"{what}: {found!r:.200}, but expected {wanted!r:.200}")
        await asyncio.sleep(0.05)
