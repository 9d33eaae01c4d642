"""A device at a site publishes with paho-mqtt while the site loses its link and its broker."""

import asyncio
import time

import paho.mqtt.client as paho
from support.api import origin
from support.directory import files_of
from support.polling import until
from support.verdicts import require

# Readings that wait for their answer at any time, so that each fault strikes some.
UNANSWERED = 10


class Sensor:
    """Publishes numbers with QoS 1, and notes those that were acknowledged."""

    def __init__(self, broker, topic, protocol):
        self.topic = topic
        self.sent = 0
        self.acknowledged = set()
        self.numbers = {}
        self.is_running = True
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, topic, protocol=protocol)
        self.client.on_publish = self.on_publish
        self.client.reconnect_delay_set(1, 1)
        self.client.tls_set(*files_of("acme/press"))
        self.client.connect("localhost", broker.port)
        for _ in range(UNANSWERED):
            self.publish()
        # From now on, only paho's thread publishes.
        self.client.loop_start()

    def publish(self):
        self.sent += 1
        self.numbers[self.client.publish(self.topic, b"%d" % self.sent, 1).mid] = self.sent

    def on_publish(self, _client, _data, packet_id, code, _properties):
        number = self.numbers.pop(packet_id)
        if not code.is_failure:
            self.acknowledged.add(number)
        if self.is_running:
            time.sleep(0.005)
            self.publish()

    async def progress(self):
        wanted = len(self.acknowledged) + 3 * UNANSWERED
        await until(f"{self.topic} gets answers", lambda: len(self.acknowledged) >= wanted)

    async def end(self):
        self.is_running = False
        await until(f"{self.topic} has all answers", lambda: not self.numbers)
        self.client.disconnect()
        await asyncio.to_thread(self.client.loop_stop)


async def strike(fabric, sensors, chance):
    async def progress():
        await asyncio.gather(*(sensor.progress() for sensor in sensors))

    site = fabric.plant
    await progress()
    site.link.is_cut = True
    await until("the site has lost its bridge", site.is_cut_off)
    await progress()
    await asyncio.sleep(chance.uniform(0, 0.1))
    await site.kill()
    await site.start()
    await progress()
    site.link.is_cut = False
    await fabric.settle()


async def check_copied(home, sensor):
    subject = sensor.topic.replace("/", ".")
    stored = set()
    read = 0

    async def has_all():
        nonlocal read
        messages = await home.read("readings", read + 1)
        read += len(messages)
        stored.update(int(one.data) for one in messages if one.headers["Nats-Subject"] == subject)
        # The copy keeps the order, so nothing earlier can follow the last reading.
        return max(sensor.acknowledged) in stored

    await until(f"the home has the last reading of {sensor.topic}", has_all)
    lost = sorted(sensor.acknowledged - stored)
    require(not lost, f"the home lacks the acknowledged readings {lost} of {sensor.topic}")


async def cut_and_kill(fabric, chance):
    """every acknowledged reading reaches the hub's stream, through a cut and a kill of the site's broker"""
    async with fabric.hub.api() as home:
        async with fabric.plant.api() as site:
            await site.create("readings", subjects=["readings.>"])
        await home.create("readings", sources=[origin("readings", "plant")])
        sensors = [Sensor(fabric.plant, f"readings/v{level:d}", level) for level in (paho.MQTTv311, paho.MQTTv5)]
        await strike(fabric, sensors, chance)
        for sensor in sensors:
            await sensor.end()
            await check_copied(home, sensor)
    return f"{sum(len(sensor.acknowledged) for sensor in sensors)} readings"
