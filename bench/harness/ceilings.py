"""The scenario that measures the work that more shards cannot divide, and the ceilings that follow from it.

The primary's control executor merges, sends and appends, and the replica's parses the stream. The file threads are
all threads that are neither shards nor the control executor, including the one that prepares memory pages.

At the rate of two shards, most of a stage's time goes to about one wake-up per millisecond, which a saturated stage
does not need. So "CPU µs" and the ceiling come from a second pair of nodes, on which work piles up. The primary's
control executor is suspended with `ptrace` until the end of each turn, and the replica's runs only while its shards
are idle.

These ceilings are estimates. They include the kernel's work for both ends of a loopback connection, but not the time
that a stage waits for another thread.

The counters that order log batches and sequenced commands are shared by all shards. Each is changed once per batch or
bundle, not per request. Contention for them cannot be measured on two CPUs.
"""

from dataclasses import replace
from statistics import linear_regression

from .loads import DBSIZE, MSET_8, MULTI, PUBLISH, SET, Load
from .servers import CONTROL, Setup
from .tables import Row, print_table
from .turns import Bench, Figure, Series, Turn

CORE_COUNTS = 16, 64
# The fewest shards whose logs need merging, and whose replica has commands that span shards.
SHARDS = 2

# Patterns for the names of threads.
SHARD = r"basalt-\d+"
HELPER = f"(?!{CONTROL}|{SHARD})"

REPLICATION: dict[str, Figure] = {
    "primary: merge and sending": lambda turn: turn.cpu_us(CONTROL),
    "replica: stream parser": lambda turn: turn.replica_cpu_us(CONTROL),
}
FILE: dict[str, Figure] = {
    "merge and appending": lambda turn: turn.cpu_us(CONTROL),
    "file threads": lambda turn: turn.cpu_us(HELPER),
}


def serial(bench: Bench) -> None:
    """the cost of what is serial, and the ceilings that follow for 16 and 64 cores"""
    serial_stages(bench)
    shard_visits(bench)


def serial_stages(bench: Bench) -> list[Row]:
    options, rows = bench.options, []
    replicated = [Setup(build, SHARDS, has_replica=True) for build in options.builds]
    for load in SET, MSET_8, MULTI:
        rows += measure_stages(bench, replace(load, name=f"{load.name} with one replica"), replicated, REPLICATION)
    appending = [Setup(build, SHARDS, appendfsync="everysec") for build in options.builds]
    return rows + measure_stages(bench, replace(SET, name="SET with appendfsync everysec"), appending, FILE)


def shard_visits(bench: Bench) -> list[Row]:
    subscribers = max(bench.options.shard_counts)
    publish = replace(PUBLISH, name=f"PUBLISH to {subscribers} subscribers", subscribers=subscribers)
    return measure_visits(bench, DBSIZE) + measure_visits(bench, publish)


def measure_stages(bench: Bench, load: Load, setups: list[Setup], stages: dict[str, Figure]) -> list[Row]:
    results = bench.measure(load, [replace(setup, saturates_control=on) for setup in setups for on in (False, True)])
    pairs = list(zip(results[::2], results[1::2], strict=True))
    rows = [stage_row(*pair, name, figure) for name, figure in stages.items() for pair in pairs]
    print_table(f"Serial stages of {load.title}", rows)
    return [{"load": load.title} | row for row in rows]


def stage_row(series: Series, saturated: Series, name: str, figure: Figure) -> Row:
    """A stage on one thread serves at most one request per its CPU time, however many shards feed it."""
    stage_us, shards_us = saturated.median(figure), series.median(lambda turn: turn.cpu_us(SHARD))
    row = {
        "server": series.name,
        "stage": name,
        "CPU µs at two shards' rate": f"{series.median(figure):.3f}",
        "CPU µs": f"{stage_us:.3f}",
        "ceiling, million/s": f"{1 / stage_us:.2f}" if stage_us else "none",
        "shards' CPU µs": f"{shards_us:.2f}",
        "shards to reach it": f"{shards_us / stage_us:.1f}" if stage_us else "any",
    }
    return row | {f"{cores} cores, million/s": f"{1 / max(stage_us, shards_us / cores):.2f}" for cores in CORE_COUNTS}


def measure_visits(bench: Bench, load: Load) -> list[Row]:
    """Measures a command that visits every shard, and extends the line through its costs to larger machines."""
    options = bench.options
    results = bench.measure(load, [Setup(build, shards) for build in options.builds for shards in options.shard_counts])
    rows = []
    for build in options.builds:
        own = [series for series in results if series.setup.program == build]
        costs = {series.setup.threads: series.median(Turn.cpu_us) for series in own}
        rows += [visit_row(series.name, series.setup.threads, costs[series.setup.threads]) for series in own]
        if len(costs) > 1:
            per_shard, fixed = linear_regression(list(costs), list(costs.values()))
            for cores in CORE_COUNTS:
                if cores not in costs and per_shard > 0:
                    name = f"{build.name}, {cores} shards, extrapolated"
                    rows.append(visit_row(name, cores, fixed + per_shard * cores))
    print_table(f"{load.title}, by shards", rows)
    return [{"load": load.title} | row for row in rows]


def visit_row(name: str, shards: int, cpu_us: float) -> Row:
    return {
        "server": name,
        "CPU µs": f"{cpu_us:.2f}",
        "per shard": f"{cpu_us / shards:.3f}",
        "ceiling with a core per shard, million/s": f"{shards / cpu_us:.2f}",
    }
