"""The facts of one run. Actions and devices write them, and checks read them. Nothing here comes from a broker's report."""

import collections
import dataclasses
import math

from years.clock import DAY, HOUR, MINUTE, day_of
from years.machines import HOSTS, HUB, RELAY, path_of
from years.table import SQL, TENANT, Table, label_of

TENANTS_AT = {"east": ("acme",), "west": ("acme",), "north": ("acme", "beta"), "south": ("beta",)}
TENANTS = ("acme", "beta")
# A warning may outlast its cause for this time.
AFTERMATH = 15 * MINUTE


@dataclasses.dataclass
class Fault:
    """`kind` is cut, off, disk, quota or clock at a broker, and database, rows or rule at the forward."""

    kind: str
    host: str
    # The operator repairs it after this many steps, and at the latest at this time.
    steps: int
    until: float
    tenant: str | None = None
    error_seconds: int = 0
    variant: str = ""

    def __str__(self):
        return f"{self.kind} at {self.host}"

    def stops_link(self):
        return self.kind in ("cut", "off") or abs(self.error_seconds) > HOUR


@dataclasses.dataclass(eq=False)
class Key:
    """The identity of a device. `folder` has the files that the device uses, which may be older than the operator's."""

    tenant: str
    site: str
    name: str
    folder: str
    enrolled_by: str | None = None
    begins: float = 0
    ends: float = 0
    is_asleep: bool = False
    # The reason why its last reading was not acknowledged.
    trouble: str | None = None
    # The command that has revoked it.
    revoked_by: str | None = None

    def __str__(self):
        return f"{self.tenant}/{self.site}/{self.name}"

    def is_due(self, now):
        """Returns true if 'glocal enrol' renews it: after two thirds of its life, and a random part of a further thirtieth."""
        return now > self.begins + 0.71 * (self.ends - self.begins)

    def is_ending(self, now):
        return now > self.ends - min((self.ends - self.begins) / 4, 60 * DAY) - HOUR


@dataclasses.dataclass(frozen=True)
class Reading:
    tenant: str
    site: str
    payload: str


@dataclasses.dataclass
class Preview:
    """A dry run and the command after it. `before` and `after` show what both may change."""

    dry_run: object
    real: object
    before: str
    after: str
    has_fault: bool


@dataclasses.dataclass
class Backup:
    made: float
    # The next sequence of each tenant's readings, and the readings that have reached the home since.
    sequences: dict
    collected: set = dataclasses.field(default_factory=set)


class Mail:
    """Readings on their way to the home, and orders on their way to the devices."""

    def __init__(self, table):
        self.table = table
        # Acknowledged readings that were not seen at the home yet.
        self.owed = set()
        # Readings that were at the home before their acknowledgement was at the device.
        self.early = set()
        self.arrived = 0
        self.next_sequence = dict.fromkeys(TENANTS, 1)
        # The removal that has promised a reading to be at the home.
        self.drained_by = {}
        self.orders_without_responders = set()
        self.orders_received = set()

    def acknowledge(self, reading):
        if reading.tenant == TENANT:
            self.table.expected.add(label_of(reading.payload))
        if reading not in self.early:
            self.owed.add(reading)

    def arrive(self, reading):
        if reading in self.owed:
            self.owed.remove(reading)
            self.arrived += 1
        else:
            self.early.add(reading)

    def give_up(self, site):
        """The disk of a site is lost, with the readings that the home has not collected."""
        lost = {reading for reading in self.owed if reading.site == site and reading not in self.drained_by}
        self.owed -= lost
        self.table.on_lost_disk.update(label_of(reading.payload) for reading in lost)


class Counts:
    """What 'glocal usage' must show. A count is only possible if its client has got no answer, or a refusal."""

    def __init__(self):
        # The keys are the host, its own day, the tenant and the name of a figure.
        self.sure = collections.Counter()
        self.possible = collections.Counter()
        # Pairs of a host and a day on which it may have lost counts.
        self.lossy = set()
        # The day in which each host is known to count. A broker notices midnight a moment late.
        self.counts_in = {}
        # The first day that was not compared exactly.
        self.unchecked = 0
        # The number of deliveries to the forward at the last look, and the hub's day of that look.
        self.forwarded = 0
        self.forwarded_day = 0
        self.largest_payload = 0

    def add(self, host, day, tenant, is_sure, **figures):
        days = {day, self.counts_in.get(host, day)}
        counter = self.sure if is_sure and len(days) == 1 else self.possible
        for one in days:
            counter.update({(host, one, tenant, figure): amount for figure, amount in figures.items()})

    def add_forwarded(self, deliveries, day):
        """Books the forward's deliveries since the last look. Only its consumer knows how many were repeated."""
        new = deliveries - self.forwarded if deliveries >= self.forwarded else deliveries
        for one in {self.forwarded_day, day}:
            self.add(HUB, one, TENANT, False, delivered_messages=new, delivered_bytes=new * self.largest_payload)
        self.forwarded, self.forwarded_day = deliveries, day

    def lose(self, host, first, last):
        self.lossy.update((host, day) for day in range(first, last + 1))


class Books:
    def __init__(self, clock):
        self.clock = clock
        self.open_sites = set()
        # Pairs of a tenant and an open site whose store was removed.
        self.storeless = set()
        self.faults = []
        # The time at which each pair of a cause and a host has last ended.
        self.ended = {}
        self.keys = []
        self.revoked = []
        # The time until which nobody renews the devices of a tenant at a site.
        self.neglected = {}
        # The file that each tenant has last applied with success.
        self.applied = {}
        self.previews = []
        # Effects that a check has seen. They are checked again after each upheaval, such as a restart or a repair.
        self.seen_effects = set()
        self.backups = {}
        self.last_backup = {}
        self.table = Table()
        self.mail = Mail(self.table)
        self.counts = Counts()
        # The longest cut that the fabric promises to outlast.
        self.away_days = 14
        self.root_ends = self.authorities_end = math.inf
        self.has_bob = False
        self.hub_restored = -math.inf

    def hosts(self):
        return [host for host in HOSTS if host in (HUB, RELAY) or host in self.open_sites]

    def sites(self):
        return [host for host in HOSTS if host in self.open_sites]

    def groups(self):
        """Returns the pairs of a tenant and an open site."""
        return [(tenant, site) for site in self.sites() for tenant in TENANTS_AT[site]]

    def tenants_with_store_at(self, site):
        return [tenant for tenant in TENANTS_AT[site] if (tenant, site) not in self.storeless]

    def keys_of(self, tenant, site):
        return [key for key in self.keys if (key.tenant, key.site) == (tenant, site)]

    def faults_at(self, *hosts):
        return [fault for fault in self.faults if fault.host in hosts]

    def has(self, kind, host):
        return any(fault.kind == kind for fault in self.faults_at(host))

    def runs(self, host):
        return host in self.hosts() and not self.has("off", host)

    def is_in_reach(self, host):
        return self.runs(host) and not any(fault.stops_link() for fault in self.faults_at(*path_of(host)))

    def sound_sites(self):
        """Returns the sites at which all must work."""
        return [site for site in self.sites() if not self.faults_at(*path_of(site))]

    def can_collect(self, tenant, site):
        is_full = any(fault.kind == "disk" or fault.tenant == tenant for fault in self.faults_at(HUB))
        return self.is_in_reach(site) and not is_full and not self.has("disk", site)

    def notice_of(self, end):
        """Returns the time from which the controller warns of the end of a CA: a year before, or the life of a certificate."""
        return (day_of(end) - max(365, self.certificate_days())) * DAY

    def certificate_days(self):
        """A certificate has three tenths of its life left at its renewal, and these outlast the longest cut."""
        return max(90, math.ceil((self.away_days + 1) / 0.3))

    def end(self, cause, host):
        self.ended[cause, host] = self.clock.now()
        self.seen_effects.clear()

    def causes_at(self, host):
        """Returns what is wrong at a host now."""
        now = self.clock.now(host)
        keys = [key for key in self.keys if key.site == host]
        conditions = {
            "ending key": any(key.is_ending(now) for key in keys),
            "ended key": any(now > key.ends for key in keys),
            "old backup": now > self.last_backup.get(host, math.inf) + 2 * DAY - HOUR,
            "overflow": host == SQL and now < self.table.last_loss + DAY + HOUR,
            "removed store": any(site == host for _, site in self.storeless),
            "ending authority": host == HUB and now > self.notice_of(min(self.authorities_end, self.root_ends)),
        }
        return {fault.kind for fault in self.faults_at(host)} | {cause for cause, holds in conditions.items() if holds}

    def recent_causes_at(self, host):
        since = self.clock.now() - AFTERMATH
        return {cause for (cause, where), ended in self.ended.items() if where == host and ended > since}

    def count(self, host, tenant, is_sure=True, **figures):
        self.counts.add(host, self.clock.today(host), tenant, is_sure, **figures)

    def count_publish(self, host, tenant, payload, is_sure):
        self.counts.largest_payload = max(self.counts.largest_payload, len(payload))
        self.count(host, tenant, is_sure, accepted_messages=1, accepted_bytes=len(payload))
        if not is_sure:
            self.count(host, tenant, False, not_stored=1)

    def lose_counts(self, host):
        today = self.clock.today(host)
        self.counts.lose(host, today, today)
