"""The scenario that compares memtier's latencies while all servers get requests at the same rate."""

import json
import tempfile
from dataclasses import dataclass, replace
from statistics import median

from .comparisons import REDIS_AND_VALKEY, builds, peers
from .loads import MIXED
from .programs import BenchError, running
from .servers import Server
from .tables import print_table
from .turns import Bench, Turn

LOAD = replace(MIXED, pipeline=1)
# Shares of the slowest server's highest rate.
RATE_SHARES = 0.4, 0.8
# memtier releases requests this many times per second, and rounds a connection's rate up to a multiple.
RELEASES_PER_SECOND = 50
RUN_SECONDS = 2


@dataclass(frozen=True)
class Result:
    rate: float
    p50_ms: float
    p99_ms: float


def run_at(bench: Bench, server: Server, rate_per_connection: int) -> Result:
    with tempfile.NamedTemporaryFile("r") as report:
        options = f"--rate-limiting={rate_per_connection}", f"--test-time={RUN_SECONDS}", f"--json-out-file={report.name}"
        command = [LOAD.generator.require(), *replace(LOAD, overrides=options).arguments(server.port)]
        with running(command, bench.options.placement.load) as process:
            if process.wait():
                raise BenchError(f"{LOAD.title} on {server.setup.name}: memtier_benchmark has failed")
        totals = json.load(report)["ALL STATS"]["Totals"]
    server.check_no_errors(LOAD.title)
    return Result(totals["Ops/sec"], *(totals["Percentile Latencies"][name] for name in ("p50.00", "p99.00")))


def paced(bench: Bench) -> None:
    """memtier's p50 and p99 with 200 connections, at the same rate for every server"""
    peaks = bench.measure(LOAD, builds(bench.options, 0) + peers(bench.options, *REDIS_AND_VALKEY))
    for share in RATE_SHARES if peaks else ():
        wanted = share * min(series.median(Turn.rate) for series in peaks) / LOAD.connections
        rate = max(1, round(wanted / RELEASES_PER_SECOND)) * RELEASES_PER_SECOND
        results: dict[Server, list[Result]] = {bench.server(series.setup): [] for series in peaks}
        for number in range(bench.options.rounds):
            for server in list(results)[:: -1 if number % 2 else 1]:
                results[server].append(run_at(bench, server, rate))
        rows = [
            {
                "server": server.setup.name,
                "thousand/s": f"{median(run.rate for run in runs) / 1000:.1f}",
                "p50 ms": f"{median(run.p50_ms for run in runs):.2f}",
                "p99 ms": f"{median(run.p99_ms for run in runs):.2f}",
            }
            for server, runs in results.items()
        ]
        print_table(f"{LOAD.title}, {LOAD.connections} connections, {rate * LOAD.connections} per second", rows)
