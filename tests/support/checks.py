"""Runs one check, and prints the line that `checks` of run/lib.sh counts."""

import asyncio
import time
import traceback

from support.polling import PATIENCE_SECONDS


async def check(function, *arguments, seconds=3 * PATIENCE_SECONDS):
    began = time.monotonic()
    try:
        async with asyncio.timeout(seconds):
            note = await function(*arguments)
    except Exception as error:  # noqa: BLE001 (the other checks go on)
        detail = "".join(traceback.format_exception(error)).rstrip().replace("\n", "\n      ")
        print(f"FAIL  {function.__name__}: {function.__doc__}\n      {detail}", flush=True)
        return False
    print(f"ok    {function.__doc__} ({f'{note}; ' if note else ''}{time.monotonic() - began:.1f} s)", flush=True)
    return True
