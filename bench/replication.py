#!/usr/bin/env python3
"""Compares replication with that of redis-server or REDIS_SERVER. Without a scenario, it runs all.

In the steady state the primary has one CPU, the replica has the others, and the load may use all. With few CPUs the
three compete. --primary-share then makes the primary the slowest part, as it is with a CPU for each.
Sentinel votes are synced to disk before they count, so an overloaded machine slows an election and can split it.
`cargo bench --bench replication -- OPTIONS` runs this on cargo's build, or on BASALT_TEST_SERVER.
"""

import os
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from harness.failovers import cluster, failover
from harness.loads import SET, SINGLE_SET
from harness.operations import STRINGS, create_parser, fill, follow, for_each, observe_snapshot, tabulate
from harness.programs import CPUS, BenchError, Kind, require_peer, run_script
from harness.ratios import CPU, RATE, Sample
from harness.runs import output_of, run_benchmark, with_cpu
from harness.servers import VALUE, Server, Setup, start_empty
from scaling import positive

DIRECTIVES = "--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0"
STEADY_LOAD = replace(SET, pipeline=32, connections_per_thread=8)
SERVING_THREAD = "basalt-0-|redis-server|valkey-server"
SHARE_PERIOD_NS = 10_000_000


def sync(options: Namespace) -> None:
    """full syncs, at rest and while clients write"""
    setups = Setup(require_peer(Kind.REDIS)), Setup(options.build, options.shards)
    writers = replace(SINGLE_SET, connections_per_thread=options.clients, overrides=("-r", str(options.keys)))

    def measure(primary: Server, setup: Setup) -> Sample:
        with start_empty(setup, CPUS, "--repl-diskless-load", options.load) as replica:
            began = time.monotonic()
            follow(replica, primary)
            at_rest = {"seconds at rest": time.monotonic() - began}
        with start_empty(setup, CPUS, "--repl-diskless-load", options.load) as replica:
            return at_rest | observe_snapshot(primary, writers, partial(follow, replica, primary))

    with ExitStack() as stack:
        measures: dict[str, Callable[[], Sample]] = {}
        for setup in setups:
            primary = stack.enter_context(start_empty(setup, CPUS, *DIRECTIVES))
            fill(primary, STRINGS, options.keys)
            measures |= {f"{setup.name} to {replica.name}": partial(measure, primary, replica) for replica in setups}
        tabulate(f"Full sync of {options.keys} keys beside {options.clients} writers", options.rounds, measures)


def limit_serving_thread(server: Server, percent: int) -> None:
    """Simulates a slower dedicated CPU with SCHED_DEADLINE, which requires that the thread may use every CPU."""
    threads = server.usage().threads
    thread = next((int(tid) for tid in threads if threads[tid].name.startswith("basalt-0-")), server.pid)
    os.sched_setaffinity(thread, CPUS)
    share = f"--sched-runtime {SHARE_PERIOD_NS * percent // 100} --sched-period {SHARE_PERIOD_NS}"
    output_of(f"chrt --deadline --reset-on-fork {share} --pid 0 {thread}".split(), CPUS)


def steady(options: Namespace) -> None:
    """a write load with and without a replica"""

    def write(primary: Server) -> Sample:
        before = primary.usage()
        sample = with_cpu([primary], partial(run_benchmark, primary, STEADY_LOAD, CPUS, options.requests))
        serving_us = primary.usage().since(before).cpu_ns(SERVING_THREAD) / 1000 / options.requests
        return {RATE: sample[RATE], CPU: sample[CPU], "serving thread's µs": serving_us}

    def measure(setup: Setup) -> Sample:
        setup = setup.with_options(*DIRECTIVES, "--repl-backlog-size", "64mb")
        with start_empty(setup, CPUS[:1]) as primary, start_empty(setup, CPUS[1:] or CPUS) as replica:
            primary.preload()
            if options.primary_share:
                limit_serving_thread(primary, options.primary_share)
            alone = {f"alone: {figure}": value for figure, value in write(primary).items()}
            follow(replica, primary)
            primary.replica = replica
            # Redis starts the stream only after the replica's first acknowledgement.
            primary.connection.ask("SET", "probe", VALUE)
            primary.await_replica()
            before = replica.usage()
            sample = write(primary)
            ended = time.monotonic()
            primary.await_replica()
            sample["final lag, ms"] = (time.monotonic() - ended) * 1000
            sample["replica's CPU µs"] = replica.usage().since(before).cpu_ns() / 1000 / options.requests
            if primary.counters()["sync_full"] != 1:
                raise BenchError("the replica has lost its link")
        return sample | alone

    setups = [Setup(options.build, 1), *([] if options.without_redis else [Setup(require_peer(Kind.REDIS))])]
    tabulate(f"{STEADY_LOAD.title}, with a replica", options.rounds, for_each(setups, measure))


def main() -> None:
    scenarios = sync, steady, cluster, failover
    parser = create_parser(__doc__, scenarios)
    add = partial(parser.add_argument, type=positive, metavar="N")
    add("--rounds", default=5, help="default: %(default)s")
    add("--keys", default=1_000_000, help="the keys of a sync or a migration (default: %(default)s)")
    add("--clients", default=50, help="the writers during a sync (default: %(default)s)")
    add("--requests", default=3_000_000, help="the writes of a run in the steady state (default: %(default)s)")
    add("--shards", default=len(CPUS), help="Basalt's shards, except in the steady state (default: one per CPU)")
    add("--primary-share", choices=range(1, 91), help="the percent of a CPU for the serving thread; needs root")
    parser.add_argument("--load", metavar="HOW", default="on-empty-db", help="the replicas' repl-diskless-load")
    parser.add_argument("--without-redis", action="store_true", help="leave Redis out of the steady state")
    parser.add_argument("--quick", action="store_true", help="one round of small sizes")
    if parser.parse_args().quick:
        parser.set_defaults(rounds=1, keys=50_000, requests=200_000)
    options = parser.parse_args()
    for scenario in options.scenarios or scenarios:
        scenario(options)


if __name__ == "__main__":
    run_script(main)
