"""A device that publishes pictures with QoS 1 at a fixed rate."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator

from paho_client import Client


class Camera:
    def __init__(self, client: Client, topic: str, picture_bytes: int, per_second: float, retain: bool = False) -> None:
        self.client = client
        self.topic = topic
        self.picture_bytes = picture_bytes
        self.per_second = per_second
        self.retain = retain
        # Time of each picture, by its packet id.
        self.sent: dict[int, float] = {}

    @contextlib.asynccontextmanager
    async def filming(self) -> AsyncIterator[None]:
        task = asyncio.create_task(self.film())
        try:
            yield
        finally:
            task.cancel()

    async def film(self) -> None:
        began = time.monotonic()
        while True:
            picture = (b"%d " % len(self.sent)).ljust(self.picture_bytes)
            now = time.monotonic()
            self.sent[self.client.send(self.topic, picture, 1, self.retain)] = now
            await asyncio.sleep(began + len(self.sent) / self.per_second - time.monotonic())

    def longest_wait_seconds(self) -> float:
        """Returns the longest time for which a picture has waited for its answer, or still waits."""
        unanswered = (0, time.monotonic())
        return max(self.client.answers.get(packet_id, unanswered)[1] - sent for packet_id, sent in self.sent.items())
