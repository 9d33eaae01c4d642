"""Situations that an operator causes or must repair. They run without load, each with a stream of its own."""

import asyncio
import collections
import contextlib
import shutil

from nats.errors import NoRespondersError
from nats.js.errors import ServiceUnavailableError
from support.commands import helper, run
from support.directory import DIRECTORY
from support.polling import PATIENCE_SECONDS, until
from support.verdicts import require
from workload import UNAVAILABLE, patiently, read_all

# Longer than a standby waits before it takes over.
VACANT_SECONDS = 5
# Makes each checkpoint wait until the table 'gate' has a row.
GATE = """CREATE TABLE gate (); GRANT SELECT ON gate TO glocal;
    CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
      WHILE NOT EXISTS (TABLE gate) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END $$;
    CREATE TRIGGER slow AFTER INSERT ON glocal_rows EXECUTE FUNCTION wait()"""
LARGE = bytes(64 * 1024)
# Four times what both memtables take.
FLOOD_MESSAGES_MAX = 512
HANDOVERS = 4
# More than the worker finishes during one handover.
JOBS_PER_HANDOVER = 3000
# The proxy to the database runs in this program, too. Thousands of retries would starve it.
PUBLISHES_AT_ONCE = 50


class Log:
    """A stream with the payloads that it must have."""

    def __init__(self, connection, name):
        self.connection = connection
        self.streams = connection.jetstream()
        self.name = name
        self.payloads = []

    @classmethod
    async def create(cls, mesh, name, tenant="shop"):
        log = cls(await mesh.gateway.connect(tenant), name)
        await patiently(lambda: log.streams.add_stream(name=name, subjects=[name]))
        await log.append("first")
        return log

    async def append(self, text):
        """Stores a message, and compares the whole stream."""
        await patiently(lambda: self.streams.publish(self.name, text.encode(), headers={"Nats-Msg-Id": text}))
        self.payloads.append(text.encode())
        stored = await read_all(self.connection, self.name)
        require(stored == dict(enumerate(self.payloads, 1)), f"{self.name} has {stored} instead of {self.payloads}")

    async def is_refused(self):
        """Returns true if a read and then a publish get error 10008."""
        for request in (lambda: self.streams.stream_info(self.name), lambda: self.streams.publish(self.name, b"no")):
            try:
                await request()
                return False
            except TimeoutError:
                return False
            except ServiceUnavailableError as error:
                require(error.err_code == UNAVAILABLE, f"a caller got {error!r}")
        return True


async def is_unready(broker, text):
    code, body = await broker.get("/readyz")
    return code == 503 and text in body


async def no_database(mesh, active, standby):
    log = await Log.create(mesh, "outage")
    await helper("postgres_stop", mesh.clusters[0])
    await until("callers get 10008", log.is_refused)
    for broker in mesh.hubs:
        await until(f"{broker.name} is not ready", lambda broker=broker: is_unready(broker, "cell:"))
    await helper("postgres_start", mesh.clusters[0])
    await log.append("second")
    return log


async def wrong_key(mesh, active, standby):
    log = await Log.create(mesh, "keyed")
    # The first stream of the embedded store makes a master key, which is not that of the cell.
    await (await Log.create(mesh, "other", "lab")).connection.close()
    await standby.stop()
    await standby.start(f"GLOCAL_STREAM_KEY_FILE={mesh.gateway.state / 'stream-key'}")
    await until("the standby names its key", lambda: is_unready(standby, "key"))
    await until("the standby has its bridges", lambda: standby.is_on("edge_up"))
    await active.kill()
    await asyncio.sleep(VACANT_SECONDS)
    require(not await standby.is_on("cell_active"), "a broker with a wrong key has taken over")
    await until("callers get 10008", log.is_refused)
    await standby.stop()
    await asyncio.gather(active.start(), standby.start())
    await log.append("second")
    return log


async def restore(mesh, active, standby):
    """The database goes back to a backup under running brokers. They must not answer from their memory afterwards."""
    log = await Log.create(mesh, "restored")
    cluster = mesh.clusters[0]
    await helper("postgres_stop", cluster)
    await run("cp", "-a", cluster / "data", cluster / "backup")
    await helper("postgres_start", cluster)
    await log.append("lost")
    await helper("postgres_stop", cluster)
    shutil.rmtree(cluster / "data")
    (cluster / "backup").rename(cluster / "data")
    await helper("postgres_start", cluster)
    log.payloads.pop()
    await log.append("second")
    return log


async def shrink(mesh, active, standby):
    """The plan removes the active broker from the cell, and adds it again. The streams need no move."""
    log = await Log.create(mesh, "shrunk")
    printed = await mesh.set_home("shop|quiet", [standby.name])
    await log.append("second")
    require(await standby.is_on("cell_active"), "the broker that is left is not active")
    printed += await mesh.set_home("shop|quiet", [broker.name for broker in mesh.hubs])
    require("moves" not in printed, printed)
    await standby.command("stream", "handover")
    await log.append("third")
    return log


async def move(mesh, active, standby):
    """A tenant moves from the embedded store to the cell and back. Its consumer keeps its place."""
    log = await Log.create(mesh, "moved", "lab")
    await patiently(lambda: log.streams.add_consumer(log.name, durable_name="reader"))
    reader = await log.streams.pull_subscribe_bind("reader", log.name)

    async def take(expected):
        [message] = await patiently(reader.fetch)
        require(message.data == expected, f"the consumer got {message.data} instead of {expected}")
        await patiently(message.ack_sync)

    await take(b"first")
    cell = [broker.name for broker in mesh.hubs]
    for step, source, target, home in [
        ("there", mesh.gateway, active, cell),
        ("back", active, mesh.gateway, mesh.gateway.name),
    ]:
        file = ["lab", DIRECTORY / f"{step}.streams", "--key-file", DIRECTORY / "move.key"]
        await source.command("stream", "export", *file, "--close")
        require("its home moves" in await mesh.set_home("lab", home), "the apply does not ask for the move")
        await until("the new home asks for the import", lambda target=target: is_unready(target, "import"))
        await until("callers get 10008", log.is_refused)
        await target.command("stream", "import", *file)
        await log.append(step)
        await take(step.encode())
        await source.command("stream", "erase", "lab", "--yes")
    return log


async def late_checkpoint(mesh, active, standby):
    """A checkpoint hangs. Only the tenant that fills the store waits for it, and a metric shows that."""
    small = await Log.create(mesh, "small", "quiet")
    large = await Log.create(mesh, "large")
    await helper("postgres_sql", mesh.clusters[0], GATE)

    async def late_checkpoints():
        [count] = (await active.metrics("stream_checkpoints_late_total")).values()
        return count

    before = await late_checkpoints()
    confirmed = 1
    # The home refuses a publish that has waited for some seconds.
    with contextlib.suppress(ServiceUnavailableError):
        while confirmed < FLOOD_MESSAGES_MAX:
            await large.streams.publish(large.name, LARGE, timeout=PATIENCE_SECONDS)
            confirmed += 1
    require(confirmed < FLOOD_MESSAGES_MAX, "the large tenant has not waited for the checkpoint")
    require(await late_checkpoints() > before, "the metric does not show the late checkpoint")
    await small.append("second")

    await helper("postgres_sql", mesh.clusters[0], "INSERT INTO gate DEFAULT VALUES")
    answer = await patiently(lambda: large.streams.publish(large.name))
    require(answer.seq == confirmed + 1, f"{confirmed} messages were confirmed, and the next one is {answer.seq}")
    await helper("postgres_sql", mesh.clusters[0], "DROP FUNCTION wait CASCADE; DROP TABLE gate")
    await large.connection.close()
    return small


async def unsynced(mesh, active, standby):
    """A worker gets its answers before their commits. Planned handovers must not make it finish a job twice."""
    log = await Log.create(mesh, "unsynced")
    settings = {"durable_name": "worker", "metadata": {"glocal.sync": "none"}}
    await patiently(lambda: log.streams.add_consumer(log.name, **settings))
    worker = await log.streams.pull_subscribe_bind("worker", log.name)
    finished = collections.Counter()

    async def work():
        while True:
            with contextlib.suppress(TimeoutError, ServiceUnavailableError, NoRespondersError):
                [job] = await worker.fetch(timeout=1)
                await job.ack_sync()
                finished[job.metadata.sequence.stream] += 1

    for _ in range(HANDOVERS):
        # A publish beside the worker would make its answers wait.
        for _ in range(JOBS_PER_HANDOVER // PUBLISHES_AT_ONCE):
            await asyncio.gather(*(patiently(lambda: log.streams.publish(log.name)) for _ in range(PUBLISHES_AT_ONCE)))
        before = len(finished)
        working = asyncio.create_task(work())
        await until("the worker is busy", lambda before=before: len(finished) > before)
        await active.command("stream", "handover")
        before = len(finished)
        await until("the worker resumes", lambda before=before: len(finished) > before)
        working.cancel()
        active, _ = await mesh.settle()
    repeated = [seq for seq, count in finished.items() if count > 1]
    require(not repeated, f"the jobs {repeated} were finished twice")
    return log


ALL = {
    "no-database": no_database,
    "wrong-key": wrong_key,
    "restore": restore,
    "shrink": shrink,
    "move": move,
    "late-checkpoint": late_checkpoint,
    "unsynced": unsynced,
}
