"""Failures of checks."""


class Violation(AssertionError):
    """A promise does not hold."""


def require(holds, text):
    if not holds:
        raise Violation(text)


def same(found, expected, what):
    require(found == expected, f"{what}: {found!r}, but expected {expected!r}")
