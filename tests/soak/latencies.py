"""Latencies of the soak test, in a histogram whose size does not grow with the run."""

import collections
import itertools


class Latencies(collections.Counter):
    """Counts of times in milliseconds, each with three digits."""

    def record(self, seconds):
        self[float(f"{1000 * seconds:.3g}")] += 1

    def quantile_ms(self, share):
        times = sorted(self)
        counts = itertools.accumulate(self[time] for time in times)
        least = share * self.total()
        return next((time for time, count in zip(times, counts, strict=True) if count >= least), 0)


def report(groups):
    """Prints a row for each group of tenants: the times from a publish to its answer, and to the end of its job."""
    print(f"{'':18}{'messages':>10}{'stored: p50':>14}{'p99':>8}{'max, ms':>9}{'finished: p50':>16}{'p99':>8}{'max, ms':>9}")
    for name, tenants in groups.items():
        stored, finished = Latencies(), Latencies()
        for tenant in tenants:
            stored.update(tenant.stored)
            finished.update(tenant.finished)
        row = f"latency {name:10}{stored.total():10}"
        for times, width in (stored, 14), (finished, 16):
            row += f"{times.quantile_ms(0.5):{width}.1f}{times.quantile_ms(0.99):8.0f}{times.quantile_ms(1):9.0f}"
        print(row)
