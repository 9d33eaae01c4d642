"""Sources and mirrors within one store, with nats-py. at_site.py and the differential test cover those between stores."""

from harness import SLACK
from nats.js.api import RetentionPolicy, StreamSource, SubjectTransform
from nats.js.errors import APIError
from support.polling import until

WAIT_S = 6 * SLACK


async def caught_up(js, name, last_seq):
    """Returns the information about a copy once it has this sequence and no lag."""

    async def current():
        info = await js.stream_info(name)
        entries = info.sources or [info.mirror]
        return info.state.last_seq >= last_seq and not any(entry.lag for entry in entries) and info

    return await until(f"{name} has caught up", current)


async def is_empty(js, name):
    return not (await js.stream_info(name)).state.messages


async def publish(s, js, *subjects):
    for subject in subjects:
        await js.publish(s.subject(subject), subject.encode())


async def refusal(call):
    try:
        await call
    except APIError as error:
        return error.err_code
    return "accepted"


async def sources(s):
    js = (await s.connect()).jetstream(timeout=WAIT_S)
    log, queue, collector = (s.prefix + end for end in ("log", "queue", "all"))
    await js.add_stream(name=log, subjects=[s.subject("log.*")])
    await js.add_stream(name=queue, subjects=[s.subject("queue.*")], retention=RetentionPolicy.WORK_QUEUE)
    await publish(s, js, "log.a", "log.b", "log.a", "queue.x")

    entries = [StreamSource(name=log, filter_subject=s.subject("log.a"), opt_start_seq=2)]
    created = await js.add_stream(name=collector, sources=entries)
    s.expect("no subjects", created.config.subjects or [], [])
    await caught_up(js, collector, 1)
    rule = SubjectTransform(src=s.subject("queue.*"), dest=s.subject("moved.{{wildcard(1)}}"))
    await js.update_stream(name=collector, sources=[*entries, StreamSource(name=queue, subject_transforms=[rule])])
    await caught_up(js, collector, 2)
    await publish(s, js, "log.b", "log.a")
    info = await caught_up(js, collector, 3)
    s.expect("origins", sorted(entry.name.removeprefix(s.prefix) for entry in info.sources), ["log", "queue"])
    await until("the queue is empty", lambda: is_empty(js, queue))

    reader = await js.pull_subscribe(s.subject(">"), "reader", stream=collector)
    messages = [(await reader.fetch(1, WAIT_S))[0] for _ in range(3)]
    s.expect("subjects", [s.relative(m.subject) for m in messages], ["log.a", "moved.x", "log.a"])
    places = [m.headers["Nats-Stream-Source"].removeprefix(s.prefix).split()[:2] for m in messages]
    s.expect("places", places, [["log", "3"], ["queue", "1"], ["log", "5"]])
    s.fact("one origin twice", await refusal(js.update_stream(name=collector, sources=entries * 2)))
    for name in (collector, log, queue):
        await js.delete_stream(name)


async def mirror(s):
    js = (await s.connect()).jetstream(timeout=WAIT_S)
    origin, copy = s.prefix, s.prefix + "mirror"
    await js.add_stream(name=origin, subjects=[s.subject("*")])
    await publish(s, js, "a", "b", "c")
    await js.delete_msg(origin, 2)
    # The tenant has a rule that denies, so a copy needs a filter.
    await js.add_stream(name=copy, mirror=StreamSource(name=origin, filter_subject=s.subject("*")), allow_direct=True)
    await caught_up(js, copy, 3)
    await publish(s, js, "d")
    info = await caught_up(js, copy, 4)
    s.expect("state", [info.mirror.name == origin, info.state.messages, info.state.first_seq], [True, 3, 1])
    s.expect("direct get", (await js.get_msg(copy, subject=s.subject("c"), direct=True)).seq, 3)

    reader = await js.subscribe(s.subject("*"), stream=copy, ordered_consumer=True)
    seen = [[m.metadata.sequence.stream, m.data.decode(), m.headers or {}] for m in await s.take(reader, 3, WAIT_S)]
    s.expect("ordered consumer", seen, [[1, "a", {}], [3, "c", {}], [4, "d", {}]])
    await reader.unsubscribe()
    s.fact("with subjects", await refusal(js.update_stream(name=copy, mirror=info.config.mirror, subjects=[copy])))
    s.fact("another origin", await refusal(js.update_stream(name=copy, mirror=StreamSource(name="other"))))
    for name in (copy, origin):
        await js.delete_stream(name)


SCENARIOS = [sources, mirror]
