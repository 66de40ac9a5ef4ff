#!/usr/bin/env python3
"""Compares persistence with that of redis-server or REDIS_SERVER. Without a scenario, it runs all.

Files are in TMPDIR, and the page cache is not dropped. Latencies are those of one further client.
`cargo bench --bench persistence -- OPTIONS` runs this on cargo's build, or on BASALT_TEST_SERVER.
"""

import random
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from harness.loads import KEY, SET, SINGLE_SET
from harness.operations import PATIENCE, create_parser, for_each, loaded, observe, observe_snapshot, send_all, tabulate
from harness.programs import CPUS, BenchError, Kind, require_peer, run_script
from harness.ratios import RATE, Sample
from harness.runs import Outcome, with_cpu
from harness.servers import FIRST_KEY, KEY_PREFIX, Server, Setup, encode, start_empty, until
from scaling import positive

VALUE_BYTES = 480
RUN_SECONDS = 2


def setups(options: Namespace) -> list[Setup]:
    return [Setup(options.build, options.shards), Setup(require_peer(Kind.REDIS))]


def appends(options: Namespace, policy: str, pipeline: int) -> None:
    def count(server: Server) -> Outcome:
        before = server.counters()["cmdstat_set"]
        sample = observe(server, partial(time.sleep, RUN_SECONDS), "STRLEN", "other")
        sets = server.counters()["cmdstat_set"] - before
        return sets, {RATE: sets / sample.pop("seconds") / 1000} | sample

    def measure(appendfsync: str | None, setup: Setup) -> Sample:
        with start_empty(replace(setup, appendfsync=appendfsync), CPUS) as server:
            server.preload()
            with loaded(server, replace(SET, pipeline=pipeline)):
                return with_cpu([server], partial(count, server))

    for name, appendfsync in ("no file", None), (f"appendfsync {policy}", policy):
        title = f"SET with {name}, pipeline {pipeline}, and a reader's latency"
        tabulate(title, options.rounds, for_each(setups(options), partial(measure, appendfsync)))


def always(options: Namespace) -> None:
    """appendfsync always, pipeline 1"""
    appends(options, "always", 1)


def everysec(options: Namespace) -> None:
    """appendfsync everysec, pipeline 16"""
    appends(options, "everysec", 16)


def save(server: Server) -> None:
    server.connection.ask("BGSAVE")
    until("BGSAVE ends", lambda: server.connection.info("persistence")["rdb_bgsave_in_progress"] == "0", PATIENCE)
    if server.connection.info("persistence")["rdb_last_bgsave_status"] != "ok":
        raise BenchError(f"BGSAVE has failed on {server.setup.name}")


def from_snapshot(options: Namespace, title: str, measure: Callable[[Server, float], Sample]) -> None:
    """Starts all servers from one snapshot of random values. `measure` also gets the seconds that the start took."""

    def write(number: int) -> bytes:
        return encode("SET", f"{KEY_PREFIX}{FIRST_KEY + number}", random.randbytes(VALUE_BYTES))

    def run(setup: Setup) -> Sample:
        with tempfile.TemporaryDirectory(prefix="bench-") as folder:
            Path(folder, "dump.rdb").hardlink_to(Path(source, "dump.rdb"))
            began = time.monotonic()
            with start_empty(setup, CPUS, folder=folder, patience=PATIENCE) as server:
                until("the data is loaded", lambda: server.connection.info("persistence")["loading"] == "0", PATIENCE)
                return measure(server, time.monotonic() - began)

    with tempfile.TemporaryDirectory(prefix="bench-") as source:
        with start_empty(Setup(options.build), CPUS, "--rdbcompression", "no", folder=source) as first:
            send_all(first, options.keys, write)
            save(first)
        tabulate(f"{title}, {options.keys} keys", options.rounds, for_each(setups(options), run))


def start(options: Namespace) -> None:
    """the start from a snapshot"""
    from_snapshot(options, "Start", lambda server, seconds: {"seconds": seconds, "CPU s": server.total_cpu_seconds()})


def bgsave(options: Namespace) -> None:
    """BGSAVE while clients write"""
    writers = replace(SINGLE_SET, words=("set", KEY, "x" * VALUE_BYTES), overrides=("-r", str(options.keys)))
    from_snapshot(options, "BGSAVE", lambda server, _: observe_snapshot(server, writers, partial(save, server)))


def main() -> None:
    scenarios = always, everysec, start, bgsave
    parser = create_parser(__doc__, scenarios)
    add = partial(parser.add_argument, type=positive, metavar="N")
    add("--rounds", default=3, help="default: %(default)s")
    add("--shards", default=1, help="Basalt's shards (default: %(default)s)")
    add("--keys", default=4_000_000, help="the snapshot's keys, of 500 bytes each (default: %(default)s)")
    options = parser.parse_args()
    for scenario in options.scenarios or scenarios:
        scenario(options)


if __name__ == "__main__":
    run_script(main)
