#!/usr/bin/env python3
"""Measures Basalt as a cache: resident memory, misses, and what eviction, compaction and compression cost.

It prints Markdown tables, and exits with 1 if a goal is missed; bench/README.md has the method. BUILD is a binary of
Basalt, or one quoted argument such as 'target/release/basalt --io-driver epoll'. 0 shards means the default settings.
REDIS_SERVER, VALKEY_SERVER and REDIS_BENCHMARK name programs that are not on the path.
"""

import argparse
import sys
from collections.abc import Callable
from pathlib import Path

from harness.cache.bursts import BURSTS, bursts
from harness.cache.common import verdict
from harness.cache.compression import compression
from harness.cache.container import container
from harness.cache.evicting import evicting
from harness.cache.hits import hits
from harness.cache.latency import latency
from harness.cache.look_aside import mixed
from harness.cache.memory import overhead, resident
from harness.cache.slow_clients import slow
from harness.cache.value_types import TYPES, types
from harness.cache.writes import halving, sizes
from harness.programs import Program, parse_build, run_script
from harness.tables import Row
from scaling import positive

Scenario = Callable[[Program, argparse.Namespace], list[Row]]
# The function that parses an option, and its default.
Option = tuple[Callable[[str], object], str]
POLICY = "allkeys-adaptive"


def numbers(text: str) -> list[int]:
    return [int(word) for word in text.split(",")]


def names(text: str) -> list[str]:
    return text.split(",")


def parse_arguments(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build", metavar="BUILD")
    scenarios = parser.add_subparsers(required=True, metavar="SCENARIO")

    def add(scenario: Scenario, **options: Option) -> argparse.ArgumentParser:
        """Adds a scenario with the type and the default of each of its options."""
        own = scenarios.add_parser(scenario.__name__, help=scenario.__doc__, description=scenario.__doc__)
        own.set_defaults(scenario=scenario)
        for name, (kind, default) in options.items():
            own.add_argument(f"--{name.replace('_', '-')}", type=kind, default=default, help="default: %(default)s")
        return own

    load: dict[str, Option] = {"seconds": (positive, "600"), "shards": (int, "0"), "readers": (int, "12")}
    load["policy"] = str, POLICY
    policies = names, f"allkeys-lru,allkeys-lfu,{POLICY}"
    add(resident, maxmemory=(str, "256mb"), **load)
    shifts: dict[str, Option] = {"sizes": (numbers, "30,300,2000,7000,30000,150000,700000,1000")}
    add(types, maxmemory=(str, "64mb"), shards=(int, "0"), only=(names, ",".join(TYPES)), **shifts)
    memory: dict[str, Option] = {"limit": (str, "512m"), "maxmemory": (str, "75%")}
    contained = add(container, **memory, **load)
    contained.add_argument("--cgroup", action="store_true", help="use a control group instead of Docker; needs root")
    pace: dict[str, Option] = {"minutes": (positive, "30"), "warm_up": (int, "5"), "rate": (positive, "700")}
    add(mixed, clients=(positive, "2000"), shards=(int, "0"), policy=(str, POLICY), **memory, **pace)
    add(overhead, keys=(positive, "1000000"), shards=(numbers, "0,1,3"), settle=(float, "2"))
    add(evicting, maxmemory=(str, "64mb"), policies=policies, peer_policy=(str, "allkeys-lru"), rounds=(positive, "15"))
    add(sizes, sizes=(numbers, "100,1000,16000,300000,6000000"), rounds=(positive, "7"))
    add(halving, keys=(positive, "5000000"), shards=(numbers, "0"), rounds=(positive, "5"))
    burst: dict[str, Option] = {"clients": (positive, "2000"), "size": (positive, "10000"), "rounds": (positive, "12")}
    burst |= {"only": (names, ",".join(BURSTS)), "maxmemory": (str, "75%"), "settle": (float, "5")}
    add(bursts, limits=(numbers, "256,512,2048"), shards=(numbers, "0,1,8,63"), **burst)
    add(slow, limits=(numbers, "256,512"), shards=(numbers, "0,1,4"), seconds=(positive, "10"))
    replays = add(hits, policies=policies, shards=(numbers, "1,4"))
    replays.add_argument("--no-estimates", action="store_true", help="leave out the replays at other sizes")
    replays.add_argument("traces", metavar="TRACE", nargs="+", type=Path, help="one key per line; may end in .xz")
    limit = {"maxmemory": (str, "64mb"), "policy": (str, POLICY)}
    compressing = add(compression, keys=(positive, "100000"), shards=(int, "0"), rounds=(positive, "21"), **limit)
    compressing.add_argument("--no-latency", action="store_true", help="leave out p99 while values are compressed")
    add(latency, keys=(positive, "3000000"), shards=(numbers, "1,2"), rounds=(positive, "3"))
    return parser.parse_args(words)


def main() -> None:
    arguments = parse_arguments(sys.argv[1:])
    rows = arguments.scenario(parse_build("Basalt", arguments.build), arguments)
    sys.exit(1 if any(verdict(False) in row.values() for row in rows) else 0)


if __name__ == "__main__":
    run_script(main)
