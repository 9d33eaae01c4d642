"""The six checks. Each compares answers of the fabric with the books, and raises a Violation for the first difference.

A check runs again and again until it passes, or until two minutes have passed for the fabric.
"""

from years.checks import effects, messages, previews, problems, table, usage

# The first two read the home's new readings, so that 'problems' knows which are missing.
CHECKS = {
    "effects": effects.check,
    "messages": messages.check,
    "previews": previews.check,
    "table": table.check,
    "problems": problems.check,
    "usage": usage.check,
}
