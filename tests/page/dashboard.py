#!/usr/bin/env python3
"""Prints a test for promtool: at Prometheus's default interval of a minute, all rates of the dashboard have data.

    dashboard.py DASHBOARD

Without any samples, no panel may have a value, because a green 0 would say that all is well.
"""

import json
import pathlib
import re
import sys

# Grafana assumes this interval, unless a query has a least step.
ASSUMED_INTERVAL_S = 15
LABELS = '{instance="a", tenant="t", class="live", reason="parked-full", edge="e"}'


def expanded(target):
    """Returns a query as Grafana sends it for a short range of time."""
    interval_s = int(target["interval"].removesuffix("m")) * 60 if "interval" in target else ASSUMED_INTERVAL_S
    return re.sub(r"\$(broker|tenant)", ".*", target["expr"]).replace("$__rate_interval", f"{4 * interval_s}s")


def case(query, values):
    return {"expr": query, "eval_time": "10m30s", "exp_samples": [{"labels": "{}", "value": value} for value in values]}


def main():
    panels = json.loads(pathlib.Path(sys.argv[1]).read_text())["panels"]
    queries = [expanded(target) for panel in panels for target in panel.get("targets", [])]
    rates = [query for query in queries if "rate(" in query]
    assert rates
    metrics = sorted({metric for query in rates for metric in re.findall(r"glocal_\w+", query)})
    busy = {
        "interval": "1m",
        "input_series": [{"series": metric + LABELS, "values": "0+60x20"} for metric in metrics],
        "promql_expr_test": [case(f"round(max({query}))", [1]) for query in rates],
    }
    calm = {
        "interval": "1m",
        "input_series": [{"series": f"glocal_{name}{LABELS}", "values": "1x20"} for name in ["sessions", "sessions_opened_total"]],
        "promql_expr_test": [case(expanded(panel["targets"][0]), [0]) for panel in panels[:3]],
    }
    silent = {"interval": "1m", "input_series": [], "promql_expr_test": [case(query, []) for query in queries]}
    print(json.dumps({"tests": [busy, calm, silent]}))


if __name__ == "__main__":
    main()
