"""Load and checker of run/tests/streams_soak.sh.

Every tenant publishes numbered messages under the same names: jobs for a work queue with three workers, and events for a short log.
The number decides the fate of a message: some jobs fail once, lose their worker or always fail, and some answers are thrown away.

Each tenant has a ledger with the state of every message, made only from the answers that its clients got. The checker compares the
ledger with each delivery, and with the usage that the home reports. At the end, real faults show that the checker detects them.

A takeover loses answers. A publish is then repeated with its id, and a lost delivery shows in the count of the next one.
"""

import argparse
import asyncio
import base64
import collections
import contextlib
import itertools
import json
import logging
import os
import pathlib
import ssl
import sys
import time
import tomllib

import latencies
from links import PATIENCE_S, UNAVAILABLE, Http, Nats
from support.polling import until

RATE = 70
WORKERS = 3
BATCH = 8
# Maximum number of unanswered publishes of one tenant.
WINDOW = 64
DELIVERIES = 3
LOG_MESSAGES = 100
LEASE_S = 10
# A busy machine breaks bounds on speed.
CHECKS_BOUNDS = os.environ.get("CHECK_BOUNDS") != "0"
SECOND = 10**9
OVER_QUOTA = 10002

# States of a publish.
UNKNOWN, REFUSED, ANSWERED = range(3)


def is_event(n):
    return n % 10 == 0


def subject(n):
    return "events" if is_event(n) else f"jobs.{n % 16}"


class Tenant:
    """The clients and the ledger of one tenant."""

    def __init__(self, plan, loses_answers):
        self.name, self.rate_max, self.quota = plan["id"], plan.get("messages_per_s"), plan.get("stream_bytes")
        # By message number: the state of its publish, the count of its deliveries, and the count of its ends.
        self.state, self.deliveries, self.ends = bytearray(), bytearray(), bytearray()
        self.counts, self.refusals = collections.Counter(), collections.Counter()
        self.loses_answers = loses_answers
        # Counts of deliveries of dead letters, and the jobs and letters whose acknowledgement has lost its answer.
        self.letters, self.presumed = collections.Counter(), set()
        self.log = {}
        # Times of the publishes whose jobs have not been delivered, and the latencies since such times.
        self.began = {}
        self.stored, self.finished = latencies.Latencies(), latencies.Latencies()
        self.findings = {}
        self.working, self.abandons_until = False, 0
        # Time for one job. The workers of the tenant with a quota are too slow, so its queue fills.
        self.job_s = 0.1 if self.quota else 0

    def expect(self, holds, kind, detail):
        """Records the first violation of each kind."""
        if not holds:
            self.findings.setdefault(kind, detail)
        return holds

    def payload(self, n):
        return f"{self.name} {n} ".encode().ljust(2048 if self.quota else 256, b"x")

    def size(self, n):
        return len(subject(n)) + len(f"NATS/1.0\r\nNats-Msg-Id: {n}\r\n\r\n") + len(self.payload(n)) + 34

    async def connect(self, options, region, port):
        agents = options.mesh / "agents" / self.name
        tls = ssl.create_default_context(cafile=agents / "root.pem")
        tls.load_cert_chain(agents / f"agent@{region}.pem", agents / f"agent@{region}.key")

        async def failed(error):
            self.expect(False, "connection", repr(error))

        return await (Http if options.http else Nats).connect(port, tls, failed)

    async def set_up(self, options, connections):
        # The brokers of a cell get killed, so no client connects to them.
        auditor = ("region-b", options.workers) if options.cell else ("global", options.home)
        places = [auditor, ("region-a", options.publishers), *WORKERS * [("region-b", options.workers)]]
        links = [await self.connect(options, *place) for place in places]
        for link in links:
            connections.push_async_callback(link.close)
        self.auditor, self.publisher, *self.workers = links
        await self.api("STREAM.CREATE.events", name="events", max_msgs=LOG_MESSAGES)
        letters = {"max_deliver": DELIVERIES, "metadata": {"glocal.dead_letter": "dead"}}
        for stream, subjects, more in ("dead", ["dead"], {}), ("jobs", ["jobs.*"], letters):
            await self.api(f"STREAM.CREATE.{stream}", name=stream, subjects=subjects, retention="workqueue")
            config = {"durable_name": "workers", "ack_policy": "explicit", "ack_wait": LEASE_S * SECOND, **more}
            await self.api(f"CONSUMER.CREATE.{stream}.workers", stream_name=stream, config=config)

    async def api(self, request, **body):
        async with asyncio.timeout(PATIENCE_S):
            while True:
                answer = await self.auditor.api(request, body)
                if "error" not in answer:
                    return answer
                # A slow disk makes the home refuse requests for a while.
                if answer["error"]["err_code"] != UNAVAILABLE:
                    raise RuntimeError(f"{self.name}: {request}: {answer['error']}")
                await asyncio.sleep(0.1)

    # Publishing

    async def load(self, seconds):
        """Offers RATE messages per second. A tenant that the broker slows down falls behind."""
        began, sent, flying = time.monotonic(), 0, set()
        async with asyncio.TaskGroup() as group:
            while (passed := time.monotonic() - began) < seconds:
                while sent <= passed * RATE and len(flying) < WINDOW:
                    task = group.create_task(self.publish(self.number()))
                    flying.add(task)
                    task.add_done_callback(flying.discard)
                    sent += 1
                await asyncio.sleep(0.1)
        return sent, time.monotonic() - began

    def number(self):
        for column in self.state, self.deliveries, self.ends:
            column.append(0)
        return len(self.state) - 1

    async def send(self, n, payload=None):
        return await self.publisher.publish(subject(n), payload or self.payload(n), {"Nats-Msg-Id": str(n)})

    async def publish(self, n):
        began = time.monotonic()
        if not is_event(n):
            self.began[n] = began
        answer, was_unknown = await self.send(n)
        if "error" not in answer:
            self.stored.record(time.monotonic() - began)
        self.counts["unknown"] += was_unknown
        self.expect(was_unknown or not answer.get("duplicate"), "duplicate", f"the new id {n} got {answer}")
        if n % 200 == 7:
            # The publisher acts as if the answer were lost. Only a repetition with the same id tells it the outcome.
            self.counts["unknown"] += 1
            lost = answer
            while (answer := (await self.send(n))[0]).get("error", {}).get("err_code") == UNAVAILABLE:
                await asyncio.sleep(0.1)
            self.expect("error" in lost or answer == lost | {"duplicate": True}, "duplicate", f"{lost}, then {answer}")
        if error := answer.get("error"):
            self.state[n] = REFUSED
            self.began.pop(n, None)
            self.refusals[error["err_code"]] += 1
            self.expect(error["err_code"] in (UNAVAILABLE, self.quota and OVER_QUOTA), "refusal", f"message {n}: {error}")
            return
        self.state[n] = ANSWERED
        self.counts["answered"] += 1
        if is_event(n):
            self.log[answer["seq"]] = n
            if len(self.log) > LOG_MESSAGES:
                del self.log[min(self.log)]

    # Working

    def start_workers(self, group):
        self.working = True
        for connection in self.workers:
            group.create_task(self.work(connection, "jobs", self.process))
        group.create_task(self.work(self.auditor, "dead", self.bury))

    async def work(self, connection, stream, handle):
        while self.working:
            batch = await connection.pull(stream, BATCH, LEASE_S)
            await asyncio.gather(*(handle(connection, message) for message in batch))
            await asyncio.sleep(len(batch) * self.job_s)

    def identify(self, data):
        """Returns the number of a message, if this tenant has published exactly these bytes."""
        n = int(data.split()[1])
        return n if self.expect(n < len(self.state) and data == self.payload(n), "foreign", f"got {data[:24]}") else None

    async def process(self, connection, message):
        n = self.identify(message.data)
        if n is None:
            await connection.acknowledge(message, "ack", LEASE_S)
            return
        delivery = self.count_delivery(self.deliveries, n, message)
        # A job that fails on purpose has no latency.
        began = self.began.pop(n, None)
        self.revoke(n, "done")
        self.expect(message.subject == subject(n), "subject", f"job {n} came as {message.subject}")
        self.expect(delivery <= DELIVERIES, "deliveries", f"{message.reply} is one too many")
        if n % 500 == 3 or (n % 100 == 1 and delivery == 1):
            await connection.acknowledge(message, "nak", LEASE_S)
        elif n % 500 == 2 and delivery == 1 and time.monotonic() < self.abandons_until:
            self.counts["abandoned"] += 1
        else:
            await self.finish(connection, message, n, "done")
            if began is not None:
                self.finished.record(time.monotonic() - began)

    async def bury(self, connection, letter):
        n = self.identify(letter.data)
        if n is None:
            await connection.acknowledge(letter, "ack", LEASE_S)
            return
        self.count_delivery(self.letters, n, letter)
        self.revoke(n, "done")
        self.revoke(n, "dead")
        missed = DELIVERIES - self.deliveries[n]
        self.expect(self.loses_answers or not missed, "deliveries", f"job {n} is dead after {self.deliveries[n]}")
        self.counts["delivered"] += missed
        self.deliveries[n] = DELIVERIES
        await self.finish(connection, letter, n, "dead")

    def count_delivery(self, counts, n, message):
        """Counts a delivery, and the lost ones before it. Returns its number."""
        delivery = int(message.reply.split(".")[4])
        step = delivery - counts[n]
        self.expect(step == 1 or (self.loses_answers and step > 1), "deliveries", f"{message.reply} came after {counts[n]}")
        self.counts["delivered"] += step
        self.counts["missed"] += step - 1
        counts[n] = delivery
        return delivery

    async def finish(self, connection, message, n, end):
        seen = self.deliveries[n], self.letters[n]
        is_valid, was_unknown = await connection.acknowledge(message, "ack", LEASE_S)
        # The first attempt has counted, unless the message has come again, or comes later.
        is_presumed = was_unknown and not is_valid and seen == (self.deliveries[n], self.letters[n])
        if is_presumed:
            self.presumed.add((n, end))
        if is_valid or is_presumed:
            self.ends[n] += 1
            self.counts[end] += 1

    def revoke(self, n, end):
        if (n, end) in self.presumed:
            self.presumed.remove((n, end))
            self.ends[n] -= 1
            self.counts[end] -= 1

    async def drain(self):
        """Lets the workers empty both queues at full speed, and then stops them."""
        self.job_s = 0

        async def are_empty():
            states = [(await self.api(f"STREAM.INFO.{stream}"))["state"] for stream in ("jobs", "dead")]
            return not any(state["messages"] for state in states)

        await until("both queues are empty", are_empty, PATIENCE_S)
        self.working = False

    async def work_off(self):
        async with asyncio.TaskGroup() as group:
            self.start_workers(group)
            await self.drain()

    # Checking

    async def watch(self):
        """Checks the quota under load. Dead letters may exceed it by their headers."""
        while self.working:
            stored = (await self.api("USAGE"))["bytes"]
            self.expect(stored <= self.quota + 1024, "quota", f"{stored} bytes are stored")
            self.counts["peak"] = max(self.counts["peak"], stored)
            await asyncio.sleep(0.5)

    def has_reached_quota(self):
        return self.refusals[OVER_QUOTA] and self.counts["peak"] > 0.9 * self.quota

    async def fill_quota(self):
        """Goes on with the load until the quota is reached. A short run or a busy machine may not have reached it yet."""
        deadline = time.monotonic() + PATIENCE_S
        while not self.has_reached_quota() and time.monotonic() < deadline:
            await self.load(1)

    def check_limits(self, sent, seconds):
        rate = f"{sent} messages in {seconds:.1f} s"
        self.counts["sent/s"] = round(sent / seconds, 1)
        # The broker saves up one second of a rate.
        self.expect(not self.rate_max or sent <= self.rate_max * (seconds + 1), "rate", rate)
        least = 0.8 * (self.rate_max or RATE) * seconds if CHECKS_BOUNDS else 1
        self.expect(sent - self.refusals[UNAVAILABLE] >= least, "starved", rate)
        if self.quota:
            self.expect(self.has_reached_quota(), "quota", f"not reached: {self.counts['peak']} bytes, refusals {self.refusals}")

    async def audit(self, is_drained):
        """Compares the ledger with the home while nothing is in flight."""
        waiting = []
        for n, (state, deliveries, ends) in enumerate(zip(self.state, self.deliveries, self.ends)):
            if state != ANSWERED and deliveries:
                self.expect(False, "phantom", f"job {n} was refused and delivered")
            elif ends > 1:
                self.expect(False, "twice", f"job {n} was completed {ends} times")
            elif state == ANSWERED and not ends and not is_event(n):
                waiting.append(n)
        self.expect(not (is_drained and waiting), "lost", f"{len(waiting)} answered jobs, such as {waiting[:5]}")
        stored, counts = [*waiting, *self.log.values()], self.counts
        counted = {
            "messages": len(stored),
            "bytes": sum(map(self.size, stored)),
            "streams": 3,
            "consumers": 2,
            "published": counts["answered"],
            "delivered": counts["delivered"],
            "acknowledged": counts["done"] + counts["dead"],
            "dead": counts["dead"],
        }
        usage = await self.api("USAGE")
        wrong = [f"{key}: reported {usage[key]}, counted {count}" for key, count in counted.items() if usage[key] != count]
        self.expect(not wrong, "usage", "; ".join(wrong))

    async def check_log(self):
        for seq, n in sorted(self.log.items())[::10]:
            data = base64.b64decode((await self.api("STREAM.MSG.GET.events", seq=seq))["message"]["data"])
            self.expect(self.identify(data) == n, "lost", f"event {n} is not at sequence {seq}")

    async def soak(self, seconds):
        # The last leases end before the load does.
        self.abandons_until = time.monotonic() + seconds - LEASE_S
        async with asyncio.TaskGroup() as group:
            self.start_workers(group)
            if self.quota:
                group.create_task(self.watch())
            sent, taken = await self.load(seconds)
            if self.quota and not CHECKS_BOUNDS:
                await self.fill_quota()
            self.check_limits(sent, taken)
            await self.drain()
        # Usage must also be exact with a backlog.
        await self.load(0.3)
        await self.audit(is_drained=False)
        await self.work_off()
        await self.audit(is_drained=True)
        await self.check_log()

    async def sabotage(self, kind, other):
        """Causes a real fault behind the ledger's back. Returns the checker's finding of this kind."""
        self.findings.clear()
        while (n := self.number()) % 10 != 5:
            pass
        if kind == "lost":
            await self.publish(n)
            await self.api("STREAM.PURGE.jobs")
        elif kind == "twice":
            await self.publish(n)
            await self.publisher.publish(subject(n), self.payload(n), None)
        elif kind == "phantom":
            self.state[n] = REFUSED
            await self.send(n)
        elif kind == "foreign":
            await self.send(n, other.payload(n))
        elif kind == "usage":
            await self.api("STREAM.MSG.DELETE.events", seq=max(self.log))
        await self.work_off()
        await self.audit(is_drained=True)
        return self.findings.get(kind)


def file_bytes(path):
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def resident_mib(pid_file):
    try:
        status = pathlib.Path(f"/proc/{pid_file.read_text().strip()}/status").read_text()
        return int(status.split("VmRSS:")[1].split()[0]) >> 10
    except (OSError, IndexError):
        # The broker has just been killed.
        return 0


async def report_progress(tenants, mesh):
    state = mesh / "nodes/global-broker/state"
    for minute in itertools.count(1):
        await asyncio.sleep(60)
        resident = max(map(resident_mib, mesh.glob("run/global-*.pid")))
        file = sum(map(file_bytes, [state / "streams.redb", *state.glob("streams.values/*")])) >> 20
        answered, findings = sum(t.counts["answered"] for t in tenants), sum(len(t.findings) for t in tenants)
        print(f"minute {minute}: {answered} answered, {findings} findings; home: {resident} MiB memory, {file} MiB files")


def report(tenants):
    columns = ["sent/s", "answered", "unknown", "delivered", "missed", "abandoned", "done", "dead"]
    print(f"{'tenant':10}{'limit':>10}", *(f"{column:>10}" for column in columns), " refused, by error")
    for t in tenants:
        limit = f"{t.rate_max}/s" if t.rate_max else f"{t.quota >> 10} KiB" if t.quota else "-"
        print(f"{t.name:10}{limit:>10}", *(f"{t.counts[column]:10}" for column in columns), "", dict(t.refusals) or "-")
    groups = {"free": [], "throttled": [], "full": []}
    for t in tenants:
        groups["throttled" if t.rate_max else "full" if t.quota else "free"].append(t)
    latencies.report(groups)
    for t in tenants:
        for kind, detail in t.findings.items():
            print(f"FAIL  {t.name}: {kind}: {detail}")


async def judge(tenants, options):
    progress = asyncio.create_task(report_progress(tenants, options.mesh))
    try:
        await asyncio.gather(*(t.soak(options.minutes * 60) for t in tenants))
    finally:
        progress.cancel()
        report(tenants)
    if is_clean := not any(t.findings for t in tenants):
        print("ok    no message is lost, completed twice or seen by another tenant; limits hold; usage equals the count")
    kinds = ["lost", "twice", "phantom", "foreign", "usage"]
    found = await asyncio.gather(*(t.sabotage(kind, tenants[-1]) for t, kind in zip(tenants, kinds)))
    for kind, finding in zip(kinds, found):
        print(f"{'ok  ' if finding else 'FAIL'}  the checker detects the planted fault '{kind}': {finding}")
    return is_clean and all(found)


async def main(options):
    plans = tomllib.loads((options.mesh / "fabric.toml").read_text())["tenant"]
    tenants = [Tenant(plan, options.cell) for plan in plans]
    async with contextlib.AsyncExitStack() as connections:
        # One after the other: on a busy machine, handshakes that share this thread miss the broker's deadline.
        for tenant in tenants:
            await tenant.set_up(options, connections)
        is_clean = await judge(tenants, options)
    usage = {t.name: sum((link.usage for link in (t.auditor, t.publisher, *t.workers)), collections.Counter()) for t in tenants}
    (options.mesh / "counted.json").write_text(json.dumps(usage))
    return is_clean


if __name__ == "__main__":
    # asyncio warns about each TLS connection that nats-py closes.
    logging.getLogger("asyncio").setLevel(logging.ERROR)
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mesh", type=pathlib.Path, help="directory with the plan and the certificates")
    parser.add_argument("minutes", type=float)
    for role in "home", "publishers", "workers":
        parser.add_argument(role, type=int, help=f"port for the {role}")
    parser.add_argument("--http", action="store_true", help="the ports are those of HTTP, not of NATS")
    parser.add_argument("--cell", action="store_true", help="the home is a cell with takeovers")
    sys.exit(0 if asyncio.run(main(parser.parse_args())) else 1)
