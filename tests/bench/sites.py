"""The measurements of run/bench/sites.sh, which starts the brokers and the link. Glocal and nats-server get the same requests."""

import argparse
import asyncio
import contextlib
import json
import os
import pathlib
import random
import re
import signal
import ssl
import struct
import time
import urllib.request

import nats
from support.polling import Late, until

LINK_MBIT = 100
PAYLOAD = random.Random(0).randbytes(1024)
VICTIM_SECONDS = 0.01
# A broker that has not resumed after this time gets no figure.
RESUME_SECONDS_MAX = 70
# A catch-up ends after this many times the time that the link needs, and counts as far as it came.
CATCH_UP_PATIENCE = 1.4
# Memory counts as constant if it grows by less than this share of the added backlog.
MEMORY_SHARE_MAX = 0.05
MIB = 1 << 20
READING = b'{"device":"meter-17","time":"2026-11-02T08:15:30Z","kwh":18234.51,"volts":229.8}'
# Goals for the bytes that a site writes for one reading, by the seconds between two.
WRITTEN_BYTES_MAX = {1: 5500, 10: 8000}
YEAR_SECONDS = 365 * 86400


def read_options():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--directory", type=pathlib.Path, required=True)
    parser.add_argument("--home", required=True)
    parser.add_argument("--site", required=True)
    parser.add_argument("--link-pid", type=int, required=True)
    parser.add_argument("--pairs", nargs="+", required=True)
    parser.add_argument("--parts", nargs="+", required=True)
    parser.add_argument("--messages", type=int, default=1_000_000)
    parser.add_argument("--cut", type=float, default=30)
    parser.add_argument("--sources", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--interval", type=int, action="append")
    return parser.parse_args()


OPTIONS = read_options()


async def time_of(condition, seconds):
    """Returns the time at which a condition held, or None after so many seconds."""
    with contextlib.suppress(Late):
        await until("the condition holds", condition, seconds)
        return time.monotonic()


class Pair:
    """A home and a site."""

    def __init__(self, text):
        self.name, *pids = text.split(",")
        self.pids = dict(zip(("home", "site"), pids, strict=True))
        self.is_glocal = self.name == "glocal"

    async def connect(self, host, tenant):
        agents = OPTIONS.directory / "agents" / tenant
        tls = ssl.create_default_context(cafile=agents / "root.pem")
        tls.load_cert_chain(agents / "app@left.pem", agents / "app@left.key")
        login = {} if self.is_glocal else {"user": tenant, "password": tenant}
        return await nats.connect(f"tls://{host}:{4222 if self.is_glocal else 4223}", tls=tls, **login)

    async def start(self):
        self.home = await self.connect(OPTIONS.home, "acme")
        self.site = await self.connect(OPTIONS.site, "acme")

        async def reaches_both():
            with contextlib.suppress(TimeoutError, nats.errors.NoRespondersError):
                answers = [await self.home.request(f"$JS.{domain}.API.INFO", timeout=2) for domain in ("home", "plant")]
                return not any("error" in json.loads(answer.data) for answer in answers)

        await until(f"{self.name} serves both domains", reaches_both)

    async def api(self, domain, name, body=None):
        connection = self.home if domain == "home" else self.site
        reply = await connection.request(f"$JS.{domain}.API.{name}", json.dumps(body).encode() if body else b"", 60)
        answer = json.loads(reply.data)
        if "error" in answer:
            raise RuntimeError(f"{self.name} refuses {name}: {answer['error']}")
        return answer

    async def create_origin(self, name):
        await self.api("plant", f"STREAM.CREATE.{name}", {"name": name, "subjects": [name]})

    async def create_copy(self, name):
        source = {"name": name, "external": {"api": "$JS.plant.API"}}
        await self.api("home", f"STREAM.CREATE.{name}", {"name": name, "sources": [source]})

    async def delete(self, name):
        for domain in ("home", "plant"):
            await self.api(domain, f"STREAM.DELETE.{name}")

    async def count(self, domain, name):
        return (await self.api(domain, f"STREAM.INFO.{name}"))["state"]["messages"]

    async def await_count(self, domain, name, count):
        async def has_all():
            return await self.count(domain, name) >= count

        await until(f"{name} has {count} messages at {domain} of {self.name}", has_all)

    async def page_of_site(self):
        url = f"http://{OPTIONS.site}:" + ("32080/metrics" if self.is_glocal else "8222/leafz")
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return await asyncio.to_thread(lambda: opener.open(url, timeout=10).read().decode())

    async def has_bridge(self):
        page = await self.page_of_site()
        if self.is_glocal:
            return bool(re.search(r"(?m)^glocal_edge_up\{.*\} 1$", page))
        return any(leaf["account"] == "acme" for leaf in json.loads(page)["leafs"] or ())

    async def commits(self):
        """Returns the number of commits of the site. nats-server does not tell it."""
        if not self.is_glocal:
            return 0
        return int(re.search(r"(?m)^glocal_stream_commits_total\S* (\d+)$", await self.page_of_site())[1])

    def written_bytes(self):
        """Returns the bytes that the site has given to its file system, in whole pages."""
        return int(re.search(r"(?m)^write_bytes: (\d+)", pathlib.Path("/proc", self.pids["site"], "io").read_text())[1])

    def processor_seconds(self):
        """Returns the processor time of the home."""
        fields = pathlib.Path("/proc", self.pids["home"], "stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def memory_mib(self, end):
        """Returns the resident memory without mapped files."""
        status = pathlib.Path("/proc", self.pids[end], "status").read_text()
        return int(re.search(r"RssAnon:\s*(\d+)", status)[1]) / 1024

    def goal(self, name, measured, how, bound):
        if self.is_glocal:
            with open(OPTIONS.directory / "goals", "a") as goals:
                print(name, f"{measured:.2f}", how, f"{bound:g}", file=goals)


# ── Idle sources


async def idle_percent(pair):
    before = pair.processor_seconds()
    await asyncio.sleep(OPTIONS.seconds)
    return 100 * (pair.processor_seconds() - before) / OPTIONS.seconds


async def idle(pairs):
    names = [f"idle{number}" for number in range(OPTIONS.sources)]

    async def start_copy(pair, name):
        await pair.create_origin(name)
        await pair.site.request(name, PAYLOAD, 60)
        await pair.create_copy(name)

    without = await asyncio.gather(*map(idle_percent, pairs))
    for pair in pairs:
        for name in names:
            await start_copy(pair, name)
        for name in names:
            await pair.await_count("home", name, 1)
    loaded = await asyncio.gather(*map(idle_percent, pairs))
    print(f"\n{'idle home':10} {'% of a core':>12} {f'with {len(names)} sources':>18}")
    for pair, before, after in zip(pairs, without, loaded, strict=True):
        print(f"{pair.name:10} {before:12.2f} {after:18.2f}", flush=True)
        pair.goal("idle_sources_percent_of_core", after - before, "most", 1)
        for name in names:
            await pair.delete(name)


# ── Resumption after a cut


async def resumption(pair, repaired):
    """Returns the seconds from the repair to the bridge, and from the bridge to the message that the site stored in the cut."""

    async def has_message():
        return await pair.count("home", "resume") == 2

    bridged, copied = await asyncio.gather(*(time_of(one, RESUME_SECONDS_MAX) for one in (pair.has_bridge, has_message)))
    return (bridged - repaired, max(0, copied - bridged)) if bridged and copied else (float("inf"), float("inf"))


async def resume(pairs):
    for pair in pairs:
        await pair.create_origin("resume")
        await pair.create_copy("resume")
        await pair.site.request("resume", PAYLOAD, 60)
        await pair.await_count("home", "resume", 1)
    os.kill(OPTIONS.link_pid, signal.SIGUSR1)
    await asyncio.sleep(OPTIONS.cut)
    for pair in pairs:

        async def is_cut_off(pair=pair):
            return not await pair.has_bridge()

        await until(f"{pair.name} has noticed the cut", is_cut_off)
        await pair.site.request("resume", PAYLOAD, 60)
    os.kill(OPTIONS.link_pid, signal.SIGUSR2)
    repaired = time.monotonic()
    results = await asyncio.gather(*(resumption(pair, repaired) for pair in pairs))
    print(f"\n{'resume':10} {'link to bridge, s':>18} {'bridge to copy, s':>18}")
    for pair, (bridge, copy) in zip(pairs, results, strict=True):
        print(f"{pair.name:10} {bridge:18.2f} {copy:18.2f}", flush=True)
        pair.goal("resume_seconds_after_bridge", min(copy, RESUME_SECONDS_MAX), "most", 2)
        await pair.delete("resume")


# ── A backlog


class Victim:
    """Another tenant, which sends 100 small messages per second from the site to the home."""

    async def start(self, pair):
        self.sender = await pair.connect(OPTIONS.site, "other")
        self.receiver = await pair.connect(OPTIONS.home, "other")
        self.delays_ms = {}
        await self.receiver.subscribe("victim", cb=self.receive)

        async def arrives():
            await self.send()
            return self.delays_ms

        await until("the other tenant's messages arrive", arrives)

    async def send(self):
        now = time.monotonic()
        await self.sender.publish("victim", struct.pack("d248x", now))
        return now

    async def receive(self, message):
        (sent,) = struct.unpack("d248x", message.data)
        self.delays_ms[sent] = 1000 * (time.monotonic() - sent)

    async def p99_during(self, work):
        """Returns the result of the work, and the p99 meanwhile. A lost message counts as infinitely late."""
        task = asyncio.ensure_future(work)
        times = []
        while not task.done():
            times.append(await self.send())
            await asyncio.sleep(VICTIM_SECONDS)

        async def has_last():
            return times[-1] in self.delays_ms

        await time_of(has_last, 5)
        delays = sorted(self.delays_ms.get(sent, float("inf")) for sent in times)
        return task.result(), delays[len(delays) * 99 // 100]


async def fill(pair, name, count):
    """Stores messages at the site. Only every 500th asks for an answer, and waits for it."""
    await pair.create_origin(name)
    for number in range(1, count + 1):
        if number % 500 and number < count:
            await pair.site.publish(name, random.randbytes(len(PAYLOAD)))
        else:
            await pair.site.request(name, PAYLOAD, 60)
    await pair.await_count("plant", name, count)


async def catch_up(pair, name, count):
    """Copies a stream. Returns the messages that came, their Mbit/s of payload, and the greatest memory of each end."""
    peaks = dict.fromkeys(pair.pids, 0)
    copied = 0

    async def has_all():
        nonlocal copied
        for end in peaks:
            peaks[end] = max(peaks[end], pair.memory_mib(end))
        copied = await pair.count("home", name)
        return copied >= count

    megabits = len(PAYLOAD) * 8 / 1e6
    began = time.monotonic()
    await pair.create_copy(name)
    await time_of(has_all, 5 + CATCH_UP_PATIENCE * count * megabits / LINK_MBIT)
    return copied, copied * megabits / (time.monotonic() - began), peaks


async def backlog(pairs):
    print(
        f"\n{'backlog':10} {'messages':>9} {'copied':>9} {'Mbit/s':>7} {'p99 alone':>10} {'beside, ms':>11} {'site MiB':>9} {'home MiB':>9}"
    )
    for pair in pairs:
        victim = Victim()
        await victim.start(pair)
        _, alone = await victim.p99_during(asyncio.sleep(OPTIONS.seconds))
        memory = []
        for count in (OPTIONS.messages // 10, OPTIONS.messages):
            name = f"backlog{count}"
            await fill(pair, name, count)
            (copied, mbit, peaks), beside = await victim.p99_during(catch_up(pair, name, count))
            memory.append(peaks)
            figures = f"{mbit:7.1f} {alone:10.1f} {beside:11.1f} {peaks['site']:9.0f} {peaks['home']:9.0f}"
            print(f"{pair.name:10} {count:9} {copied:9} {figures}", flush=True)
            if copied < count:
                # The rest must not share the link with the next measurement.
                await pair.api("home", f"STREAM.DELETE.{name}")
        pair.goal("backlog_of_link", mbit / LINK_MBIT, "least", 0.8)
        pair.goal("other_tenant_p99_ratio", min(beside / alone, 1000), "most", 2)
        added_mib = 0.9 * OPTIONS.messages * len(PAYLOAD) / MIB
        for end in pair.pids:
            pair.goal(
                f"{end}_memory_growth_mib", memory[1][end] - memory[0][end], "most", round(MEMORY_SHARE_MAX * added_mib)
            )


# ── Writes of a site


async def read_slowly(pair, interval):
    """Publishes lone readings at the site. Returns the commits and the written bytes for each."""
    name = f"readings{interval}"
    await pair.create_origin(name)
    await pair.create_copy(name)
    await pair.site.request(name, READING, 60)
    await pair.await_count("home", name, 1)

    count = int(OPTIONS.seconds // interval)
    commits, written, began = await pair.commits(), pair.written_bytes(), time.monotonic()
    for number in range(1, count + 1):
        await pair.site.request(name, READING, 60)
        await asyncio.sleep(began + number * interval - time.monotonic())
    await pair.await_count("home", name, 1 + count)
    # The streams stay, because their deletion would write during the next measurement.
    return (await pair.commits() - commits) / count, (pair.written_bytes() - written) / count


async def writes(pairs):
    print(f"\n{'writes':10} {'every, s':>9} {'commits':>8} {'B a reading':>12} {'GB a year':>10} {'memory, MiB':>12}")
    for interval in OPTIONS.interval or WRITTEN_BYTES_MAX:
        results = await asyncio.gather(*(read_slowly(pair, interval) for pair in pairs))
        for pair, (commits, written) in zip(pairs, results, strict=True):
            shown = f"{commits:.2f}" if pair.is_glocal else "-"
            year_gb = written * YEAR_SECONDS / interval / 1e9
            print(f"{pair.name:10} {interval:9} {shown:>8} {written:12.0f} {year_gb:10.0f} {pair.memory_mib('site'):12.0f}", flush=True)
            pair.goal(f"commits_every_{interval}_s", commits, "most", 1.02)
            if interval in WRITTEN_BYTES_MAX:
                pair.goal(f"written_bytes_every_{interval}_s", written, "most", WRITTEN_BYTES_MAX[interval])


async def main():
    pairs = list(map(Pair, OPTIONS.pairs))
    for pair in pairs:
        await pair.start()
    for part in OPTIONS.parts:
        await {"idle": idle, "resume": resume, "backlog": backlog, "writes": writes}[part](pairs)
    print()


asyncio.run(main())
