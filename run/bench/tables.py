"""Turns the output of the benchmarks into the rows of the tables in docs/reference/performance.md. The document has their headings.

Each function takes the whole output of one command. A row is found by its key, so a missing or renamed line is an error, and never
moves a figure into another row.
"""

import re
from collections.abc import Callable

Row = list[str]

BROKERS = {"glocal": "Glocal", "mosquitto": "Mosquitto", "nats": "nats-server"}
# A number, or the dash that the scripts print for a missing one. Digits in a word, as in "p99", are none.
FIGURE = re.compile(r"(?<![\w.-])(?:\d+(?:\.\d+)?|-)(?![\w.-])")


class BrokenRun(Exception):
    """A command has given no figures that can be published."""


def written(figure: str) -> str:
    """Returns a figure as the manual writes it, with the same digits."""
    if figure == "-":
        return "–"
    whole, point, fraction = figure.partition(".")
    return f"{int(whole):,}{point}{fraction}"


def figures(output: str, key: str, count: int) -> Row:
    """Returns the `count` figures behind `key`, a pattern for the start of a line, in which a space stands for any number of them."""
    for rest in re.findall(rf"(?m)^{key.replace(' ', ' +')}(?=\s)(.*)", output):
        found = FIGURE.findall(rest)
        if len(found) == count:
            return [written(figure) for figure in found]
    raise BrokenRun(f"no line has {count} figures behind '{key}'")


def chart(output: str) -> list[Row]:
    """Returns no rows, because the command writes its own page and chart. Checks that it has begun to measure."""
    if not re.search(r"rounds, a load|^the link is made", output, re.MULTILINE):
        raise BrokenRun("it has measured nothing")
    return []


def bad_links(output: str) -> list[Row]:
    brokers = {"udp": "Glocal", "tunnel": "Glocal, tunnel", "bulk": "Glocal, `bulk`", "nats-cubic": "leaf, CUBIC", "nats-bbr": "leaf, BBR"}
    losses = {"40ms": "0%", "40ms-5%": "5%"}
    return [[loss, name, *figures(output, f"{link} {broker}", 5)] for link, loss in losses.items() for broker, name in brokers.items()]


BRIDGE_SIZES = {
    "256 B, thousand messages/s": ("across one link, 256 B", 1),
    "1 KiB, thousand messages/s": ("across one link, 1 KiB", 1),
    "64 KiB, thousand messages/s": ("across one link, 64 KiB", 1),
}
BRIDGE_REQUESTS = {
    "median round trip of a request, µs": ("request/reply across one link", 3),
    "CPU time of both brokers for a request, µs": ("request/reply across one link", 2),
}
# The ends of the names that the script gives to Glocal and to the links of nats-server.
BESIDE_NATS = ("NATS port", "route", "leaf")


def bridge(output: str) -> list[Row]:
    columns = {
        **BRIDGE_SIZES,
        "256 B with trace headers, thousand messages/s": ("across one link, 256 B with trace headers", 1),
        "256 B in `bulk`, thousand messages/s": ("across one link, 256 B in bulk", 1),
        "1 KiB in `bulk`, thousand messages/s": ("across one link, 1 KiB in bulk", 1),
        **BRIDGE_REQUESTS,
    }
    return bridge_columns(output, columns, BESIDE_NATS)


def bridge_beside_zenoh(output: str) -> list[Row]:
    return bridge_columns(output, {**BRIDGE_SIZES, **BRIDGE_REQUESTS}, ("native", "QUIC", "TLS"))


def bridge_without_offload(output: str) -> list[Row]:
    return bridge_columns(output, BRIDGE_SIZES, BESIDE_NATS)


def bridge_columns(output: str, columns: dict[str, tuple[str, int]], brokers: tuple[str, ...]) -> list[Row]:
    """Takes one column from each of the script's tables."""

    def cell(title: str, column: int, broker: str) -> str:
        row = re.search(rf"(?m)^\| {title} \|.*\n(?:\|.*\n)*?\| ([^|]*{broker} \|.*)", output)
        if not row:
            raise BrokenRun(f"the table '{title}' has no row for '{broker}'")
        return row[1].split(" | ")[column]

    if failed := re.search(r"(?m)^warning: .*", output):
        raise BrokenRun(failed[0])
    return [[name, *(cell(*place, broker) for broker in brokers)] for name, place in columns.items()]


def satellite(output: str) -> list[Row]:
    brokers = {"udp": "Glocal", "bulk": "Glocal, `bulk`", "nats-bbr": "leaf, BBR"}
    return [[name, *figures(output, f"satellite {broker}", 5)] for broker, name in brokers.items()]


def tiers(output: str) -> list[Row]:
    """The script prints the table itself."""
    rows = [line.strip("| ").split(" | ") for line in output.splitlines() if line.startswith("| ")]
    if not rows:
        raise BrokenRun("it has printed no table")
    return rows[2:]


def star(output: str) -> list[Row]:
    rows = []
    for direction in ("out", "in"):
        for method, name in {"unstated": "Glocal", "nats": "nats-server"}.items():
            _, heavy, of_all, _, _, light, *_ = figures(output, f"shares.5x1M.{method}.{direction}", 10)
            rows.append([direction, name, heavy, light, of_all])
    return rows


def large_stars(output: str) -> list[Row]:
    stars = {"12x256k": ("12", "256 kbit/s"), "50x2M": ("50", "2 Mbit/s"), "50x20M": ("50", "20 Mbit/s")}
    rows = []
    for key, names in stars.items():
        for direction in ("out", "in"):
            _, _, _, heavy, _, _, _, light, used, _ = figures(output, f"shares.{key}.stated.{direction}", 10)
            rows.append([*names, direction, heavy, light, used])
    return rows


def link_bytes(output: str) -> list[Row]:
    loads = {
        "idle": "an idle source and mirror, MB a day",
        "ships": "each of five brokers with an idle publisher and subscriber, MB a day",
        "backlog": "a reading in a [compressed](replication.md#compression) backlog of 20,000, B",
        "copy": "a copied reading, one a second, B",
        "mqtt": "a reading of MQTT with QoS 1, one a second, B",
        "mqtt-site": "the same from a site with stored sessions, which sends it at once and in its queue, B",
    }
    rows = []
    for load, name in loads.items():
        ours = figures(output, f"{load} udp", 1) + figures(output, f"{load} metered", 1)
        rows.append([name, *ours, *(["–"] if load == "ships" else figures(output, f"{load} peer", 1))])
    return rows


def failover(output: str) -> list[Row]:
    faults = {"kill": "a killed broker", "cut": "a cut link"}
    return [[name, *figures(output, rf"ok {fault}: \d+ messages/s:", 4)[:3]] for fault, name in faults.items()]


def attacks(output: str) -> list[Row]:
    names = {"none": "none", "a6": "a stranger's silent connections", "j4": "`+TERM` with 2,000 subscriptions of advisories"}
    rows = []
    for attack, name in names.items():
        *latencies, lost, sent, session, memory = figures(output, f"ok {attack} .*?p50/p99/max", 10)
        rows.append([name, "/".join(latencies[:3]), "/".join(latencies[3:]), f"{lost} of {sent}", session, memory])
    return rows


def rates(output: str) -> list[Row]:
    loads = {
        "publish": "each publish awaited",
        "work": "each fetch and acknowledgement awaited",
        "work_acks": "the same, `--sync acks`",
        "work_none": "the same, `--sync none`",
        "100B": "pipelined, 100 B",
        "4KiB": "pipelined, 4 KiB",
        "64KiB": "pipelined, 64 KiB",
        "1MiB": "pipelined, 1 MiB",
        "1000_consumers": "pipelined, one of 1,000 consumers matches",
    }
    rows = []
    for load, name in loads.items():
        ours, always, default, disk, to_always, to_default = figures(output, load, 6)
        rows.append([name, ours, f"{always} ({to_always})", f"{default} ({to_default})", disk])
    return rows


def limits(output: str) -> list[Row]:
    loads = {"publish": "publish", "work": "fetch and acknowledgement"}
    return [[name, *figures(output, f"limit of {load}:", 4)] for load, name in loads.items()]


def queue_row(output: str, key: str) -> Row:
    rate, stored, delivered, p50, p99, cores, load_cores, commits = figures(output, key, 8)
    return [rate, stored, delivered, f"{p50}/{p99}", f"{cores}/{load_cores}", commits]


def speed(output: str) -> list[Row]:
    servers = {"glocal": "Glocal", "nats-default": "nats-server", "nats-2.15": "nats-server, syncing", "postgres": "PostgreSQL"}
    return [[load, name, *queue_row(output, f"{load} {server}")] for load in ("steady", "maximum") for server, name in servers.items()]


def ladder(output: str) -> list[Row]:
    ours = [["cell", *queue_row(output, f"ladder_{step} cell-http")] for step in (500, 1000, 1600, 2400, "maximum")]
    return ours + [["PostgreSQL", *queue_row(output, f"ladder_{step} postgres")] for step in (2400, "maximum")]


def takeover(output: str) -> list[Row]:
    return [figures(output, "takeover:", 2)]


def hour(output: str) -> list[Row]:
    groups = {"free": "nine without limits", "throttled": "two at 20 messages/s", "full": "one at its quota"}
    rows = []
    for group, name in groups.items():
        count, *times = figures(output, f"latency {group}", 7)
        rows.append([name, count, "/".join(times[:3]), "/".join(times[3:])])
    return rows


def site_writes(output: str) -> list[Row]:
    rows = []
    for seconds, name in {1: "one a second", 10: "one in 10 s"}.items():
        ours = figures(output, f"glocal {seconds}", 4)
        theirs = figures(output, f"nats {seconds}", 4)
        rows.append([name, ours[0], f"{ours[1]} ({theirs[1]})", f"{ours[2]} ({theirs[2]})", f"{ours[3]} ({theirs[3]})"])
    return rows


def flood(output: str) -> list[Row]:
    rows = [["none", "–", *figures(output, "glocal, alone:", 3)]]
    for server, place in {"glocal": "", "apart": ", second broker"}.items():
        for size, name in {256: "256 B", 65536: "64 KiB"}.items():
            rate, _size, *others = figures(output, rf"{server}, while the flood stores(?=\s\d+/s of {size} B)", 5)
            rows.append([name + place, rate, *others])
    return rows


def large_flood(output: str) -> list[Row]:
    return [figures(output, "a flood of 64 KiB stores", 2)]


def mqtt_bursts(output: str) -> list[Row]:
    def row(broker: str) -> Row:
        return figures(output, f"{broker} 0 50", 2) + figures(output, f"{broker} 1 50", 2)

    return [[name, *row(broker)] for broker, name in BROKERS.items()]


def mqtt_devices(output: str) -> list[Row]:
    return [[name, *figures(output, f"{broker} 10000", 3)] for broker, name in BROKERS.items()]


def mqtt_singles(output: str) -> list[Row]:
    return [[name, *figures(output, f"{broker} 0", 2), *figures(output, f"{broker} 1", 2)] for broker, name in BROKERS.items()]


def mqtt_sessions(output: str) -> list[Row]:
    def row(broker: str, syncs: str) -> Row:
        return figures(output, f"{broker} one broker {syncs}", 1) + figures(output, f"{broker} site to hub {syncs}", 1)

    return [
        ["Glocal", *row("glocal", "as they are")],
        ["Glocal, syncs 10 ms slower", *row("glocal", "10 ms more")],
        ["Mosquitto", *row("mosquitto", "as they are")],
        ["nats-server", *figures(output, "nats one broker as they are", 1), "–"],
    ]


TABLES: dict[str, Callable[[str], list[Row]]] = {
    table.__name__: table
    for table in (
        *(chart, tiers, star, large_stars, attacks),
        *(bridge, bridge_beside_zenoh, bridge_without_offload, bad_links, satellite, link_bytes, failover),
        *(rates, limits, speed, flood, large_flood),
        *(ladder, takeover, hour, site_writes),
        *(mqtt_bursts, mqtt_devices, mqtt_singles, mqtt_sessions),
    )
}
