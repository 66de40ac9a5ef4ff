#!/usr/bin/env python3
"""Measures how Basalt's cost and throughput change with its shards, beside Redis, Valkey and pogocache.

It prints Markdown tables; bench/README.md has the method. The peers and the generators are taken from REDIS_SERVER,
VALKEY_SERVER, POGOCACHE, REDIS_BENCHMARK, VALKEY_BENCHMARK and MEMTIER, or else from the path.

A BUILD is a binary of Basalt, or one quoted argument such as 'VARIABLE=1 target/release/basalt --pin yes'.
--only and --skip take regular expressions and ignore case.
"""

import argparse
import os
import platform
import re
from contextlib import ExitStack
from dataclasses import replace

from harness.applying import apply
from harness.ceilings import serial
from harness.comparisons import always, crossing, defaults, latency, loads, shards
from harness.paced import paced
from harness.programs import CPUS, Placement, Program, divide_cpus, find_peers, parse_build, run_script
from harness.turns import Bench, Options

SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (shards, loads, crossing, always, defaults, latency, paced, serial, apply)
}
# From this many CPUs on, the load gets half of them.
LARGE_MACHINE_CPUS = 8
LOAD_CPUS = len(CPUS) // 2 if len(CPUS) >= LARGE_MACHINE_CPUS else 0
SHARED_SHARD_COUNTS = [1, 2, 4, 8, 16]
# A small virtual machine changes its speed within seconds. On a large machine, many threads need longer to start.
SHARED_TURN_SECONDS = 0.12
SEPARATE_TURN_SECONDS = 1.0
# Shards take up to a second to settle on a polling interval.
MIN_SHARDS_TURN_SECONDS = 3.0
# A p99 needs more samples than a mean.
MIN_LATENCY_TURN_SECONDS = 0.4


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def counts(text: str) -> list[int]:
    return sorted(set(map(positive, text.split(","))))


def pattern(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text, re.IGNORECASE)
    except re.error as error:
        raise ValueError(text) from error


def parse_arguments() -> argparse.Namespace:
    epilog = "scenarios:\n" + "\n".join(f"  {name:10}{scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("build", metavar="BUILD")
    add("scenarios", metavar="SCENARIO", nargs="*", default=["shards"], help="default: shards")
    add("--also", metavar="BUILD", action="append", default=[], help="another build to measure; repeatable")
    add("--only", type=pattern, action="append", default=[], help="only loads whose title contains this; repeatable")
    add("--skip", type=pattern, action="append", default=[], help="no servers whose name contains this; repeatable")
    add("--rounds", type=positive, default=7, help="turns for each server and load (default: %(default)s)")
    add("--seconds", type=float, help="the length of a turn (default: 0.12 to 3, by scenario and machine)")
    add("--settle", type=float, default=2, help="seconds for the balancer to choose; 0 leaves it on (default: 2)")
    add("--shards", metavar="N,N", type=counts, help="the shard counts of the scenarios shards and serial")
    add("--load-cpus", metavar="N", type=int, help="CPUs reserved for the load; with 0 all CPUs are shared")
    arguments = parser.parse_intermixed_args()
    for name in arguments.scenarios:
        if name not in SCENARIOS:
            parser.error(f"there is no scenario '{name}'; choose from {', '.join(SCENARIOS)}")
    if arguments.settle < 0 or (arguments.seconds is not None and arguments.seconds <= 0):
        parser.error("--seconds must be positive, and --settle must not be negative")
    return arguments


def default_shard_counts(placement: Placement) -> list[int]:
    cpus = len(placement.servers)
    if placement.is_shared and cpus <= max(SHARED_SHARD_COUNTS):
        return SHARED_SHARD_COUNTS
    return sorted({cpus, *(2**power for power in range(cpus.bit_length()))})


def parse_builds(arguments: argparse.Namespace) -> list[Program]:
    others = [parse_build(f"Basalt #{number}", text) for number, text in enumerate(arguments.also, 2)]
    return [parse_build("Basalt", arguments.build), *others]


def choose_options(arguments: argparse.Namespace) -> Options:
    placement = divide_cpus(LOAD_CPUS if arguments.load_cpus is None else arguments.load_cpus)
    return Options(
        builds=parse_builds(arguments),
        peers=find_peers(),
        placement=placement,
        shard_counts=arguments.shards or default_shard_counts(placement),
        rounds=arguments.rounds,
        turn_seconds=arguments.seconds or (SHARED_TURN_SECONDS if placement.is_shared else SEPARATE_TURN_SECONDS),
        settle_seconds=arguments.settle,
        only=arguments.only,
        skip=arguments.skip,
    )


def print_conditions(options: Options) -> None:
    for program in options.builds + options.peers:
        print("-", program.describe())
    placement = options.placement
    load = "shared with the load" if placement.is_shared else f"and {len(placement.load)} for the load"
    print(f"- Linux {platform.release()}; CPUs: {len(placement.servers)} for the servers, {load}")
    print(f"- Medians of {options.rounds} rounds. CPU times and counts are per request.")
    print("- A plain ratio is to the better of Redis and Valkey.\n" if options.peers else "", flush=True)


def main() -> None:
    arguments = parse_arguments()
    options = choose_options(arguments)
    os.sched_setaffinity(0, options.placement.load)
    print_conditions(options)
    for name in arguments.scenarios:
        seconds = options.turn_seconds
        if name == "latency" and not arguments.seconds:
            seconds = max(seconds, MIN_LATENCY_TURN_SECONDS)
        if name == "shards" and not arguments.seconds:
            seconds = max(seconds, MIN_SHARDS_TURN_SECONDS)
        print(f"## {name}\n" if name in ("apply", "paced") else f"## {name}, in turns of {seconds} s\n", flush=True)
        with ExitStack() as stack:
            bench = Bench(replace(options, turn_seconds=seconds), stack)
            SCENARIOS[name](bench)
            if not bench.servers:
                print("Nothing was measured. Check --only and --skip.\n")


if __name__ == "__main__":
    run_script(main)
