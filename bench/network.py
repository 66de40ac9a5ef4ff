#!/usr/bin/env python3
"""Measures replication over slow links and after partitions. It only reports; bench/README.md has the method.

It runs in a network namespace of its own, and needs ip and nft, and root or user namespaces. REDIS_SERVER and
VALKEY_SERVER name Redis 8 and Valkey.
"""

import argparse
from collections.abc import Callable, Sequence

from harness.comparisons import REDIS_AND_VALKEY
from harness.network.absences import absence
from harness.network.streams import slow_link, stream_cost
from harness.network.syncs import limited_sync, sync
from harness.programs import Program, isolate_network, parse_build, require_peer, run_script
from harness.tables import Row, print_table
from scaling import positive

SCENARIOS: dict[str, Callable[[Sequence[Program], int], list[Row]]] = {
    "slow-link": slow_link,
    "stream-cost": stream_cost,
    "sync": sync,
    "limited-sync": limited_sync,
    "absence": absence,
}


def main() -> None:
    epilog = "scenarios:\n" + "\n".join(f"  {name:14}{scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("scenario", choices=SCENARIOS)
    parser.add_argument("--rounds", type=positive, default=1)
    parser.add_argument("--also", metavar="BINARY", action="append", default=[], help="adds another build")
    parser.add_argument("--alone", action="store_true", help="leaves out Redis and Valkey")
    arguments = parser.parse_args()
    builds = [parse_build("Basalt", arguments.binary), *(parse_build(text, text) for text in arguments.also)]
    peers = [] if arguments.alone else [require_peer(kind) for kind in REDIS_AND_VALKEY]
    isolate_network()
    print_table(arguments.scenario, SCENARIOS[arguments.scenario](builds + peers, arguments.rounds))


if __name__ == "__main__":
    run_script(main)
