"""Chooses the next action. The work that is due comes first, and otherwise the seed decides."""

from support.verdicts import require

from years.actions import (  # noqa: F401 (they register their actions)
    ACTIONS,
    clients,
    faults,
    files,
    forward,
    greed,
    lifetimes,
    orders,
    recovery,
    rules,
    sites,
)
from years.machines import HUB


class Story:
    def __init__(self, world):
        self.world = world
        self.first_day = world.clock.today()
        # Until this day, the fabric has its default lifetimes, and so needs a jump for every two weeks.
        self.long_cuts_from = world.chance.randint(65, 130)

    def day(self):
        return self.world.clock.today() - self.first_day

    def duties(self):
        """Yields the name and the target of each action that is due."""
        books, now = self.world.books, self.world.clock.now()
        for fault in books.faults:
            if fault.steps <= 0 or now >= fault.until:
                yield self.repair(fault)
        for group in clients.groups(books):
            if not books.keys_of(*group):
                yield "add_device", group
        remembered = [group for group in clients.groups(books) if now >= books.neglected.get(group, 0)]
        if due := [group for group in remembered if any(key.is_due(now) for key in books.keys_of(*group))]:
            yield "renew_devices", due
        if duty := self.duty_of_years():
            yield self.repair(books.faults[0]) if books.faults else (duty, HUB)

    def repair(self, fault):
        """A fault of the hub comes first, because other repairs need the hub."""
        return "repair", next(iter(self.world.books.faults_at(HUB)), fault)

    def duty_of_years(self):
        books, now = self.world.books, self.world.clock.now()
        if now > books.notice_of(books.root_ends):
            return "dismiss_bob" if books.has_bob else "rekey"
        if now > books.notice_of(books.authorities_end):
            return "renew_authorities"
        if books.away_days == 14 and self.day() >= self.long_cuts_from:
            return "allow_long_cuts"
        return None

    def draw(self):
        """Returns the name and the target of an action."""
        books, chance = self.world.books, self.world.chance
        targets = {name: found for name, action in ACTIONS.items() if (found := action.targets(books))}
        (name,) = chance.choices(list(targets), [ACTIONS[name].weight for name in targets])
        return name, chance.choice(targets[name])

    def wish(self, text):
        """Does the same for a text such as 'cut', or 'cut:west' with a part of the target."""
        name, _, part = text.partition(":")
        targets = [target for target in ACTIONS[name].targets(self.world.books) if part in str(target)]
        require(targets, f"'{text}' is not possible at this step")
        return name, self.world.chance.choice(targets)

    def next(self):
        if duty := next(self.duties(), None):
            return duty
        for fault in self.world.books.faults:
            fault.steps -= 1
        return self.draw()
