"""The part of the books about the forward: which readings its table must get, and why some may be missing."""

import collections
import dataclasses
import math

# The tenant whose readings are forwarded.
TENANT = "acme"
# The forward's host. Faults of the database and of the rules are booked there, too, because they harm no broker.
SQL = "sql"


def label_of(payload: str) -> str:
    """Returns the unique part of a payload, without the padding of a flood."""
    return payload.rstrip("x")


@dataclasses.dataclass
class Table:
    """All sets have the labels of acknowledged readings."""

    exists: bool = False
    expected: set[str] = dataclasses.field(default_factory=set)
    # The rows at the last look, which stand for the table while its database is down.
    seen: set[str] = dataclasses.field(default_factory=set)
    # Readings that the database refuses now.
    bad: set[str] = dataclasses.field(default_factory=set)
    # Readings whose rule was removed while they may still have been at their site.
    late: set[str] = dataclasses.field(default_factory=set)
    # Readings that need never arrive.
    on_lost_disk: set[str] = dataclasses.field(default_factory=set)
    reported_lost: set[str] = dataclasses.field(default_factory=set)
    last_loss: float = -math.inf
    # For each exception, the readings that have needed it.
    excused: dict[str, set[str]] = dataclasses.field(default_factory=lambda: collections.defaultdict(set))

    def summary(self) -> str:
        exceptions = "".join(f"; {name}: {len(labels)}" for name, labels in sorted(self.excused.items()))
        return f"{len(self.seen & self.expected)} of {len(self.expected)} in the table{exceptions}"
