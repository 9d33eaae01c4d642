"""Names in JSON documents and in pages of metrics."""

import json
import re

JSON_TYPES = {bool: "boolean", int: "number", float: "number", str: "text", list: "list", dict: "object"}


def fields(value, path):
    """Yields the path and type of every value in a document."""
    yield f"{path}: {JSON_TYPES.get(type(value), 'null')}"
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from fields(inner, f"{path}.{name}")
    elif isinstance(value, list):
        for inner in value:
            yield from fields(inner, f"{path}[]")


def fields_of_output(title, output):
    rest = output.strip()
    assert rest, f"'{title} --json' printed nothing"
    while rest:
        document, end = json.JSONDecoder().raw_decode(rest)
        yield from fields(document, f"json {title} $")
        rest = rest[end:].lstrip()


def metrics(page):
    """Yields the families of a page of metrics, and the labels of their series."""
    for line in page.splitlines():
        if line.startswith("# TYPE "):
            yield "metric {}: {}".format(*line.split()[2:])
        elif found := re.match(r"(\w+)\{(.*)\}", line):
            yield from (f"label {found[1]} {label}" for label in re.findall(r'(\w+)="', found[2]))
