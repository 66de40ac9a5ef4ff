"""The latency of a light client while the node works in the background."""

import time
from argparse import Namespace
from collections.abc import Callable
from statistics import quantiles

from ..programs import BenchError, Program
from ..servers import Connection
from ..tables import Row, print_table
from .common import NUMBER, in_writes, node, numbered, shards_name, verdict

PROBE_PAUSE_SECONDS = 0.0002
PROBES_PER_CHECK = 20
PROBE_KEYS = [f"probe:{number}" for number in range(PROBES_PER_CHECK)]
QUIET_SECONDS = 1.5
# How long background work may take to start, and how long it is measured at most.
MAX_START_SECONDS = 30
MAX_WORK_SECONDS = 10
# Work that has made no progress for this long has ended.
END_SECONDS = 1
MIN_PROBES = 200
GOAL_MS = 1.0
VALUE_BYTES = 200
KEPT_EVERY = 4


def probe(link: Connection) -> list[float]:
    """Returns the milliseconds of a few GETs, one at a time."""
    times = []
    for key in PROBE_KEYS:
        time.sleep(PROBE_PAUSE_SECONDS)
        began = time.perf_counter()
        link.ask("GET", key)
        times.append((time.perf_counter() - began) * 1000)
    return times


class Comparison:
    """Collects latencies without and with some background work."""

    def __init__(self) -> None:
        self.quiet: list[float] = []
        self.working: list[float] = []

    def measure(self, link: Connection, setting: tuple[str, str], is_working: Callable[[], bool]) -> None:
        """Probes before and after a CONFIG SET that starts the work."""
        for key in PROBE_KEYS:
            link.ask("SET", key, "v")
        end = time.monotonic() + QUIET_SECONDS
        while time.monotonic() < end:
            self.quiet += probe(link)
            is_working()
        link.ask("CONFIG", "SET", *setting)
        end, last_end = time.monotonic() + MAX_START_SECONDS, float("inf")
        while (now := time.monotonic()) < min(end, last_end):
            times = probe(link)
            if is_working():
                self.working += times
                end, last_end = now + END_SECONDS, min(last_end, now + MAX_WORK_SECONDS)

    def row(self) -> dict[str, str]:
        if len(self.working) < MIN_PROBES:
            raise BenchError(f"only {len(self.working)} requests met the background work: use more data or rounds")
        quiet, working = (quantiles(times, n=100)[-1] for times in (self.quiet, self.working))
        return {
            "p99 without, ms": f"{quiet:.2f}",
            "p99 with, ms": f"{working:.2f}",
            "longest with, ms": f"{max(self.working):.2f}",
            "requests with": str(len(self.working)),
            "goal": verdict(working <= quiet + GOAL_MS),
        }


def measure_compaction(link: Connection, keys: int, comparison: Comparison) -> None:
    write, delete = numbered("SET", f"key:{NUMBER}", "v" * VALUE_BYTES), numbered("DEL", f"key:{NUMBER}")
    link.send_unanswered(in_writes(write % key for key in range(keys)))
    link.send_unanswered(in_writes(delete % key for key in range(keys) if key % KEPT_EVERY))
    comparison.measure(link, ("activedefrag", "yes"), lambda: link.info("memory")["active_defrag_running"] != "0")


def latency(build: Program, options: Namespace) -> list[Row]:
    """p99 while the node compacts, and without"""
    rows = []
    for shards in options.shards:
        comparison = Comparison()
        for _ in range(options.rounds):
            with node(build, shards, "--activedefrag", "no") as server:
                measure_compaction(server.connection, options.keys, comparison)
        rows.append({"shards": shards_name(shards), **comparison.row()})
    return print_table("Latency of single requests, without and with compaction", rows)
