"""Checks of a scenario's result. A wait that only prepares a scenario uses `until`, and its failure is never a known difference."""

import contextlib
from collections.abc import Awaitable, Callable

from support.polling import Late, until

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
    found = None

    async def is_wanted() -> bool:
        nonlocal found
        found = look()
        if isinstance(found, Awaitable):
            found = await found
        return found == wanted

    with contextlib.suppress(Late):
        await until(what, is_wanted, seconds)
    expect(found == wanted, f"{what}: {found!r:.200}, but expected {wanted!r:.200}")
