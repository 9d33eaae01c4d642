"""Compares `glocal usage` with the counts that the load of the soak test has saved. The brokers must have stopped."""

import collections
import datetime
import json
import pathlib
import subprocess
import sys

# Only a broker that is never killed has exact records, and the clients of a cell use only such brokers.
FIGURES = ["accepted_messages", "accepted_bytes", "delivered_messages", "delivered_bytes", "refused"]


def reported(binary, directories):
    yesterday = datetime.datetime.now(datetime.UTC).date() - datetime.timedelta(days=1)
    usage = collections.defaultdict(collections.Counter)
    for directory in directories:
        command = [binary, "usage", "--here", "--dir", directory, "--from", str(yesterday), "--json"]
        for row in json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)["rows"]:
            usage[row["tenant"]].update({figure: row[figure] for figure in FIGURES})
    return usage


def main(binary, counts_file, *directories):
    usage = reported(binary, directories)
    counted = json.loads(pathlib.Path(counts_file).read_text())
    wrong = [
        f"FAIL  {tenant}: {figure}: 'glocal usage' says {usage[tenant][figure]}, and the load has counted {counts.get(figure, 0)}"
        for tenant, counts in counted.items()
        for figure in FIGURES
        if usage[tenant][figure] != counts.get(figure, 0)
    ]
    totals = ", ".join(f"{figure} {sum(usage[tenant][figure] for tenant in counted)}" for figure in FIGURES)
    print("\n".join(wrong) or f"ok    'glocal usage' equals the load's count for {len(counted)} tenants: {totals}")
    return not wrong


if __name__ == "__main__":
    sys.exit(0 if main(*sys.argv[1:]) else 1)
