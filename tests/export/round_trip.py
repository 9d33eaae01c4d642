"""A tenant lives at one fabric, and is exported and imported into another. Then its clients must see the same at both.

    round_trip.py SEED DIRECTORY OLD NEW

OLD and NEW are NATS_PORT:MQTT_PORT:CONFIG_DIR of an administrator. MESH_BIN names the command. It prints 'ok' or 'FAIL' for each check.
"""

import asyncio
import hashlib
import json
import logging
import os
import pathlib
import random
import ssl
import subprocess
import sys

import nats
import paho.mqtt.client as paho
from paho.mqtt import publish, subscribe

TIMEOUT = 120
HOUR = 3600 * 10**9
TOKENS = "abc"
STREAMS = {
    "log": {"allow_rollup_hdrs": True, "allow_msg_ttl": True, "max_age": HOUR},
    "Log": {"max_msgs": 12, "first_seq": 100},
    "recorded": {"metadata": {"glocal.sender": "true"}},
    "few": {"max_msgs_per_subject": 2},
    "full": {"max_bytes": 900, "discard": "new", "max_msg_size": 200},
    "jobs": {"retention": "workqueue"},
    "wanted": {"retention": "interest"},
    "sealed": {},
    "emptied": {},
    "KV_": {},
    "OBJ_plain": {},
}
OTHERS = {
    "letters": {},
    "sums": {"allow_msg_counter": True},
    "later": {"allow_msg_schedules": True},
    "renamed": {"subject_transform": {"src": "renamed.*", "dest": "other.{{wildcard(1)}}"}},
    "sourced": {"subjects": [], "sources": [{"name": "recorded"}]},
    "mirrored": {"subjects": [], "mirror": {"name": "few"}},
}


def same(what, found, wanted):
    if found == wanted and wanted:
        print(f"ok    {what}", flush=True)
        return
    keys = [key for key in {**wanted, **found} if found.get(key) != wanted.get(key)]
    print(f"FAIL  {what}", *(f"      {key}: {found.get(key)!r:.900} instead of {wanted.get(key)!r:.900}" for key in keys[:4]), sep="\n")


class Fabric:
    def __init__(self, text):
        self.nats_port, self.mqtt_port, self.directory = text.split(":", 2)
        keys = next(pathlib.Path(self.directory).glob("keys/*/agent.key")).parent
        self.tls = ssl.create_default_context(cafile=keys / "root.pem")
        self.tls.load_cert_chain(keys / "agent.pem", keys / "agent.key")
        self.mqtt = {"hostname": "127.0.0.1", "port": int(self.mqtt_port), "tls": self.tls, "protocol": paho.MQTTv311}

    async def connect(self):
        self.client = await nats.connect(f"tls://127.0.0.1:{self.nats_port}", tls=self.tls, pending_size=2**25)
        self.streams = self.client.jetstream(timeout=TIMEOUT)

    async def run(self, *arguments):
        environment = {"GLOCAL_CONFIG_DIR": self.directory, "HOME": self.directory}
        command = [os.environ["MESH_BIN"], *arguments, "--json", "--timeout", "120"]
        done = await asyncio.to_thread(subprocess.run, command, env=environment, capture_output=True, text=True)
        assert done.returncode == 0, (arguments, done.stdout[-2000:], done.stderr)
        return [json.loads(line) for line in done.stdout.splitlines()]

    async def send(self, subject, payload=b"", headers=None):
        return (await self.client.request(subject, payload, timeout=TIMEOUT, headers=headers)).data

    async def api(self, request, body=None, may_fail=False):
        answer = json.loads(await self.send(f"$JS.API.{request}", json.dumps(body or {}).encode(), {"Glocal-Keys": "all"}))
        assert may_fail or "error" not in answer, (request, body, answer)
        return answer

    async def pull(self, stream, consumer):
        """Returns the next message, or None."""
        inbox = await self.client.subscribe(self.client.new_inbox(), max_msgs=1)
        await self.client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", b'{"batch":1,"no_wait":true}', reply=inbox.subject)
        message = await inbox.next_msg(TIMEOUT)
        return message if message.reply else None

    async def consumers(self, stream):
        return (await self.api(f"CONSUMER.LIST.{stream}"))["consumers"]


class Life:
    """Random work of a tenant's clients."""

    def __init__(self, fabric, seed):
        self.fabric, self.random = fabric, random.Random(seed)
        self.pulled = []
        self.leased = []

    async def live(self):
        for name, config in {**STREAMS, **OTHERS}.items():
            await self.fabric.api(f"STREAM.CREATE.{name}", {"name": name, "subjects": [f"{name}.>"], **config})
        for stream, name in [("jobs", "a"), ("jobs", "b"), ("wanted", "a"), ("wanted", "b")]:
            await self.add_consumer(stream, name, filter_subject=f"{stream}.{name}")
        await self.add_consumer("sourced", "of-origin", filter_subject="recorded.a")
        await self.add_consumer("log", "letters", max_deliver=1, metadata={"glocal.dead_letter": "letters.log"})
        for number in range(400):
            await self.random.choices([self.publish, self.work, self.delete, self.add_reader], [12, 10, 1, 1])[0](number)
        await self.store_extremes()
        await self.fill_buckets()
        await self.fabric.api("STREAM.PURGE.emptied")
        config = (await self.fabric.api("STREAM.INFO.sealed"))["config"]
        await self.fabric.api("STREAM.UPDATE.sealed", {**config, "sealed": True})
        await self.add_consumer("log", "paused", pause_until="2099-01-01T00:00:00Z")
        await self.add_consumer("log", "pushed", deliver_subject="pushed.here", deliver_policy="last")
        while any(await asyncio.gather(*map(self.is_behind, ["sourced", "mirrored"]))):
            await asyncio.sleep(0.05)

    async def is_behind(self, stream):
        info = await self.fabric.api(f"STREAM.INFO.{stream}")
        return not (info.get("mirror") or info["sources"][0])["complete"]

    async def add_consumer(self, stream, name, **config):
        defaults = {"durable_name": name, "ack_policy": "explicit", "ack_wait": HOUR, "max_deliver": self.random.choice([-1, 2, 3])}
        await self.fabric.api(f"CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": {**defaults, **config}})
        if "deliver_subject" not in config:
            self.pulled.append((stream, name, config.get("ack_policy") != "none"))

    async def add_reader(self, number):
        stream = self.random.choice(["log", "Log", "recorded", "few", "sealed"])
        starts = [{"deliver_policy": policy} for policy in ["all", "new", "last"]]
        starts += [{"deliver_policy": "by_start_sequence", "opt_start_seq": self.random.randint(1, 20)}]
        # Such a consumer chooses again after an import, as after a restart. That differs if its choice was deleted.
        starts += [{"deliver_policy": "last_per_subject", "filter_subject": f"{stream}.>"}] if stream in ("Log", "few") else []
        starts += [{"deliver_policy": "by_start_time", "opt_start_time": "2020-01-01T00:00:00Z"}]
        ways = [{}, {"ack_policy": "all"}, {"ack_policy": "none", "max_deliver": -1}, {"max_ack_pending_per_subject": 1}, {"max_ack_pending": 3}]
        ways += [{"filter_subject": f"{stream}.a"}, {"headers_only": True}]
        await self.add_consumer(stream, f"c{number}", **{**self.random.choice(starts), **self.random.choice(ways)})

    async def publish(self, number):
        stream = self.random.choice([*STREAMS, "log", "log", "jobs", "renamed"])
        choices = [None, {"Nats-Msg-Id": f"id-{number}"}, {"Trace": "grüße"}]
        choices += [{"Nats-TTL": "1h"}, {"Nats-Rollup": "sub"}] if stream == "log" and number % 3 == 0 else []
        payload = self.random.choice([b"", f"reading {number}".encode(), self.random.randbytes(40)])
        await self.fabric.send(f"{stream}.{self.random.choice(TOKENS)}", payload, self.random.choice(choices))

    async def work(self, _number):
        stream, consumer, acknowledges = self.random.choice(self.pulled)
        message = await self.fabric.pull(stream, consumer)
        word = self.random.choice([b"+ACK", b"+ACK", b"+ACK", b"-NAK", b"+TERM", b'-NAK {"delay":%d}' % HOUR, None])
        if message and acknowledges and word:
            await self.fabric.send(message.reply, word)
        elif message and acknowledges:
            self.leased.append(message.reply)

    async def delete(self, _number):
        stream = self.random.choice(["log", "recorded", "jobs", "sealed"])
        await self.fabric.api(f"STREAM.MSG.DELETE.{stream}", {"seq": self.random.randint(1, 15)}, may_fail=True)

    async def store_extremes(self):
        largest = self.fabric.client.max_payload
        headers = {f"H{number}": "x" * 20 for number in range(1000)}
        for subject, payload, more in [
            ("few.a", b"x" * largest, None),
            # The sender takes the rest. The copy of this message is larger than any that a client can send.
            ("recorded.a", b"x" * (largest - 50), None),
            ("log.b", self.random.randbytes(largest - 31_000), headers),
            ("sums.a", b"", {"Nats-Incr": "+7"}),
            ("later.plan", b"job", {"Nats-Schedule": "@at 2099-01-01T00:00:00Z", "Nats-Schedule-Target": "later.job"}),
        ]:
            assert b"error" not in await self.fabric.send(subject, payload, more), subject

    async def fill_buckets(self):
        keys = await self.fabric.streams.create_key_value(bucket="config", history=3)
        for number in range(20):
            key = self.random.choice(["Pump", "pump", "a/b", "a.json"])
            await (keys.put(key, b"%d" % number) if number % 5 else self.random.choice([keys.delete, keys.purge])(key))
        objects = await self.fabric.streams.create_object_store("files")
        for name in ["one", "../two", "one", "gone", "empty"]:
            await objects.put(name, self.random.randbytes(0 if name == "empty" else self.random.randint(1, 300_000)))
        await objects.delete("gone")
        await self.add_consumer("KV_config", "watcher")
        await self.add_consumer("OBJ_files", "watcher", filter_subject="$O.files.M.>")
        retained = [(f"state/{token}", self.random.randbytes(9), 1, True) for token in TOKENS]
        await asyncio.to_thread(publish.multiple, retained, **self.fabric.mqtt)


async def facts(fabric, streams):
    """Returns the settings, counts and messages of the streams, and the settings and counts of their consumers."""
    found = {}
    for stream in streams:
        info = await fabric.api(f"STREAM.INFO.{stream}")
        is_copy = stream in ("sourced", "mirrored")
        found[stream, "config"] = None if is_copy else info["config"]
        found[stream, "state"] = [info["state"][key] for key in ("messages", "bytes", "first_seq", "last_seq")]
        for message in await fabric.run("stream", "get", stream) if info["state"]["messages"] else []:
            found[stream, message["seq"]] = message
        for consumer in await fabric.consumers(stream):
            counts = [consumer.get(key) for key in ("config", "num_pending", "num_ack_pending", "num_redelivered", "num_dead")]
            found[stream, consumer["name"]] = [consumer["delivered"]["stream_seq"], *counts]
    return {key: value for key, value in found.items() if value is not None}


async def next_messages(fabric, consumers):
    found = {}
    for stream, consumer, acknowledges in consumers:
        found[stream, consumer] = []
        while message := await fabric.pull(stream, consumer):
            content = hashlib.sha256(repr((message.subject, message.headers, message.data)).encode()).hexdigest()[:8]
            found[stream, consumer].append((message.metadata.sequence.stream, message.metadata.num_delivered, content))
            if acknowledges:
                await fabric.send(message.reply, b"+ACK")
    return found


async def later_answers(fabric, ids):
    """Returns the answers to further work, which show sequences, ids, sums and dead letters."""
    found = {stream: await fabric.send(f"{stream}.a", b"new") for stream in STREAMS}
    found |= {known: await fabric.send("log.a", b"again", {"Nats-Msg-Id": known}) for known in ids}
    found["sum"] = await fabric.send("sums.a", b"", {"Nats-Incr": "+1"})
    found["schedules"] = (await fabric.api("STREAM.SCHEDULES.later"))["schedules"]
    found["redriven"] = (await fabric.api("STREAM.REDRIVE.letters"))["redriven"]
    retained = await asyncio.to_thread(subscribe.simple, "state/#", msg_count=len(TOKENS), **fabric.mqtt)
    return found | {message.topic: (message.payload, message.retain) for message in retained}


async def main(seed, directory, old, new):
    await old.connect()
    await new.connect()
    life = Life(old, seed)
    await life.live()
    exported = await old.run("export", directory)
    named = {one["stream"]: True for one in exported if "no longer copies" in str(one.get("left_behind"))}
    same("the export names the streams that will stop copying", named, {"sourced": True, "mirrored": True})
    await new.run("import", directory)

    streams = [*STREAMS, *OTHERS, "KV_config", "OBJ_files"]
    before = {key: value for key, value in (await facts(old, streams)).items() if not str(key[1]).startswith("copy-")}
    same("streams, messages and consumers are the same", await facts(new, streams), before)
    # A lease does not move, so its message is due in the new fabric.
    for reply in life.leased:
        await old.client.publish(reply, b"-NAK")
    consumers = [one for one in life.pulled if one[1] != "paused"]
    same("each consumer gets the same next messages", await next_messages(new, consumers), await next_messages(old, consumers))
    stored = [message for (stream, seq), message in before.items() if stream == "log" and isinstance(seq, int)]
    ids = [value for message in stored for name, value in message.get("headers", []) if name == "Nats-Msg-Id"]
    same("further work gets the same answers", await later_answers(new, ids[-2:]), await later_answers(old, ids[-2:]))
    await old.client.close()
    await new.client.close()


# asyncio and paho warn of harmless things when a connection closes.
logging.disable(logging.WARNING)
asyncio.run(asyncio.wait_for(main(int(sys.argv[1]), sys.argv[2], Fabric(sys.argv[3]), Fabric(sys.argv[4])), 900))
