#!/usr/bin/env python3
"""Checks that the alert rules and the dashboard use only metrics and labels that real brokers have.

    monitoring.py DIRECTORY METRICS...

DIRECTORY has alerts.yml and dashboard.json. Each METRICS is a file with a broker's answer to /metrics. A metric must be declared in
one of them, and each label that a query uses must be in a sample of its metric.
"""

import json
import pathlib
import re
import sys

# Prometheus adds these, or the operator does.
TARGET_LABELS = {"instance", "job", "cell"}
METRIC = re.compile(r"\b(glocal_\w+)(?:\{([^}]*)\})?")
LABEL = re.compile(r'(\w+)(?:=~|!~|!=|=)"')


def read_metrics(files):
    """Returns the labels of each metric."""
    labels = {}
    for line in (line for file in files for line in pathlib.Path(file).read_text().splitlines()):
        if declared := re.fullmatch(r"# TYPE (\w+) (\w+)", line):
            labels.setdefault(declared[1].removesuffix("_total") + ("_total" if declared[2] == "counter" else ""), set())
        elif sample := METRIC.match(line):
            labels[sample[1]].update(LABEL.findall(sample[2] or ""))
    return labels


def read_queries(directory):
    """Returns the name of each rule and panel, its query, and the labels that its texts show."""
    for rule in (directory / "alerts.yml").read_text().split("- alert: ")[1:]:
        query = re.search(r"expr:(.*?)\n +(?:for|labels):", rule, re.DOTALL)[1]
        yield rule.split()[0], query, re.findall(r"\$labels\.(\w+)", rule)
    dashboard = json.loads((directory / "dashboard.json").read_text())
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            yield variable["name"], variable["query"], re.findall(r", (\w+)\)", variable["query"])
    for panel in dashboard["panels"]:
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"], re.findall(r"\{\{(\w+)\}\}", target.get("legendFormat", ""))


def faults(query, shown, known):
    used = METRIC.findall(query)
    available = set(TARGET_LABELS)
    for metric, matchers in used:
        if metric not in known:
            yield f"there is no metric {metric}"
            continue
        available |= known[metric]
        for label in set(LABEL.findall(matchers)) - known[metric] - TARGET_LABELS:
            yield f"{metric} has no label {label}"
    grouped = set(re.findall(r"\w+", " ".join(re.findall(r"\bby \(([^)]*)\)", query))))
    matched = set(re.findall(r"\w+", " ".join(re.findall(r"\bon \(([^)]*)\)", query))))
    for label in (grouped | matched | set(shown)) - available:
        yield f"no metric of the query has the label {label}"
    for label in set(shown) - grouped if grouped else ():
        yield f"the query removes the label {label}"


def main():
    known = read_metrics(sys.argv[2:])
    queries = list(read_queries(pathlib.Path(sys.argv[1])))
    found = [f"{name}: {fault}" for name, query, shown in queries for fault in faults(query, shown, known)]
    metrics = {metric for _, query, _ in queries for metric, _ in METRIC.findall(query)}
    print(*found, f"{len(queries)} queries use {len(metrics)} metrics", sep="\n")
    return 1 if found or not metrics else 0


if __name__ == "__main__":
    sys.exit(main())
