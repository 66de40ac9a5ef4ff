#!/usr/bin/env python3
"""Runs hundreds of short loads, to find those that are dear on Basalt.

It prints Markdown tables; bench/README.md has the method. BUILD is a binary of Basalt, or one quoted argument such as
'target/release/basalt --io-driver epoll'. REDIS_SERVER, VALKEY_SERVER and MEMTIER name programs that are not on the
path. --only takes a regular expression and ignores case.

Turns are short, so repeat an outlier with more rounds.

For `specs`, FOLDER is redis_benchmarks_specification/test-suites in a clone of redis/redis-benchmarks-specification.
It needs Redis, Valkey, memtier_benchmark and PyYAML.
"""

import argparse
import math
import os
from dataclasses import replace
from pathlib import Path

from harness.comparisons import REDIS_AND_VALKEY
from harness.loads import Generator
from harness.programs import divide_cpus, isolate_network, require_peer, run_script
from harness.sweep import round_trips, suite
from harness.turns import Options
from scaling import LOAD_CPUS, parse_builds, pattern, positive, print_conditions


def specs(options: Options, arguments: argparse.Namespace) -> None:
    """Redis's benchmark specifications: CPU time per request over the better of Redis and Valkey"""
    paths = suite.select(arguments.folder, options.only, arguments.sample)
    peers = [require_peer(kind) for kind in REDIS_AND_VALKEY]
    Generator.MEMTIER.require()
    # A specification can contain any command, including REPLICAOF and MIGRATE.
    isolate_network()
    options = replace(options, peers=peers, turn_seconds=arguments.seconds, settle_seconds=arguments.settle, only=[])
    print_conditions(options)
    print(f"## Up to {arguments.keys} preloaded keys, in turns of {arguments.seconds} s\n", flush=True)
    suite.run(options, paths, arguments.keys)


def commands(options: Options, _arguments: argparse.Namespace) -> None:
    """every command, pipelined, on one shard and on four: messages and CPU time per request"""
    print_conditions(options)
    round_trips.run(options)


def seconds(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise ValueError(text)
    return float(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build", metavar="BUILD")
    scenarios = parser.add_subparsers(required=True, metavar="SCENARIO")
    for scenario in specs, commands:
        own = scenarios.add_parser(scenario.__name__, help=scenario.__doc__, description=scenario.__doc__)
        own.set_defaults(scenario=scenario)
        add = own.add_argument
        add("--also", metavar="BUILD", action="append", default=[], help="another build to measure; repeatable")
        add("--only", type=pattern, action="append", default=[], help="only names that contain this; repeatable")
        add("--rounds", type=positive, default=3, help="turns for each server and load (default: %(default)s)")
    add = scenarios.choices["specs"].add_argument
    add("folder", metavar="FOLDER", type=Path, help="the folder with the .yml files")
    add("--sample", metavar="N", type=positive, help="only N of the specifications, the same in every run")
    add("--keys", type=positive, default=20_000, help="the most keys or elements to preload (default: %(default)s)")
    add("--seconds", type=seconds, default=0.06, help="the length of a turn (default: %(default)s)")
    add("--settle", type=seconds, default=0, help="seconds for the balancer to choose before the turns")
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    builds, placement = parse_builds(arguments), divide_cpus(LOAD_CPUS)
    options = Options(builds, [], placement, [], arguments.rounds, 0, 0, arguments.only, [])
    os.sched_setaffinity(0, options.placement.load)
    arguments.scenario(options, arguments)


if __name__ == "__main__":
    run_script(main)
