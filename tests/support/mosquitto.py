"""Mosquitto, for comparisons."""

import contextlib
import getpass

from support.commands import helper, running
from support.device import Device
from support.directory import DIRECTORY
from support.polling import until


class Mosquitto:
    """Debian's broker with its defaults, on loopback and without TLS."""

    def __init__(self, port):
        self.port = port
        self.log = DIRECTORY / f"mosquitto-{port}.log"

    async def open(self, level, agent=None):
        return await Device.open(self.port, None, level)

    async def device(self, level, client_id="", **options):
        return await (await self.open(level)).connect(client_id, **options)

    async def listens(self):
        with contextlib.suppress(ConnectionError):
            await (await self.device(4)).leave()
            return True


@contextlib.asynccontextmanager
async def mosquitto(more_settings=""):
    port = int(await helper("free_ports", 1))
    config = DIRECTORY / f"mosquitto-{port}.conf"
    # Without `user`, a broker of root changes to a user who cannot read the keys.
    head = f"user {getpass.getuser()}\nlistener {port} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\n"
    config.write_text(head + more_settings)
    broker = Mosquitto(port)
    with broker.log.open("w") as log:
        async with running("mosquitto", "-c", config, stdout=log, stderr=log):
            await until("Mosquitto listens", broker.listens)
            yield broker
