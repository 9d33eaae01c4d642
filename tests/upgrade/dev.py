"""The directory of `glocal dev --dir`, with two tenants. tests/it/samples/dev.rs starts it again."""

import subprocess
import tempfile
from pathlib import Path

from mesh import Mesh
from sample_keys import kinds_of_keys, save, write_keys
from support.polling import wait_for

DATA = "data"
NATS_PORT, MQTT_PORT = 31740, 31744


class Dev(Mesh):
    """The directory holds the contexts, too."""

    def __init__(self, directory: Path | str) -> None:
        super().__init__(directory)
        self.environment["GLOCAL_CONFIG_DIR"] = str(self.directory / DATA)

    def state_dir(self, broker: str) -> str:
        return broker

    def start_dev(self, binary: str) -> None:
        flags = ["--tenant", "acme", "--tenant", "beta", "--port", NATS_PORT, "--mqtt-port", MQTT_PORT]
        self.brokers[DATA] = self.spawn(binary, "dev", "--dir", DATA, *flags, log="dev.log")
        wait_for("dev is ready", lambda: "Ready." in (self.directory / "dev.log").read_text())

    def mosquitto(self, program: str, port: int, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.run(program, "-h", "127.0.0.1", "-p", port, "-q", 1, *arguments)


def keys_of_dev(binary: str) -> dict[str, str]:
    with tempfile.TemporaryDirectory() as trial, Dev(trial) as dev:
        dev.start_dev(binary)
        return kinds_of_keys(Path(trial)) | {f"{DATA}/stream-key": "streams"}


def make_dev_sample(binary: str, directory: Path, sample: Path) -> None:
    kinds = keys_of_dev(binary)
    with Dev(directory) as dev:
        write_keys(directory, kinds)
        dev.start_dev(binary)
        # The key is older than the store, which looks like a loss.
        dev.succeeds(binary, "stream", "confirm", "--dir", DATA)
        dev.succeeds(binary, "stream", "create", "orders", "--context", "acme")
        dev.run(binary, "stream", "put", "orders.new", "one coffee", "--context", "acme")
        dev.mosquitto("mosquitto_sub", MQTT_PORT + 1, "-c", "-i", "sleeper", "-t", "wake", "-E")
        dev.mosquitto("mosquitto_pub", MQTT_PORT + 1, "-t", "wake", "-m", "up")
        dev.mosquitto("mosquitto_pub", MQTT_PORT + 1, "-r", "-t", "kitchen/order", "-m", "one tea")
        dev.stop(DATA)
        dev.pack_store(DATA, sample / "dev.tar.gz")
        save(directory, kinds, sample / "dev", sample / "dev-keys.txt", ["streams.*"])
