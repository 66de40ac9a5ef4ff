#!/usr/bin/env python3
"""Measures a group of three members on this machine. It only reports; bench/README.md has the method.

    bench/group.py BINARY failover   time to the first accepted write after a kill, a partition and a hand-over
    bench/group.py BINARY writes     SET beside `durability async`, and beside Redis with two replicas and WAIT 1
    bench/group.py BINARY reads      GET on the primary beside a plain node, and beside BASELINE if that is set
    bench/group.py BINARY cost       writes and idle members, beside a group of the build that BASELINE names
    bench/group.py BINARY steady     counts the failovers under a steady load

It runs in a network namespace of its own, and needs ip and nft, and root or user namespaces.
MEMTIER and REDIS_SERVER name memtier_benchmark and the Redis to compare with.
"""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial

from harness.hosts import PORT, Servers, ask, group, info, partitioned, replicated
from harness.loads import Generator
from harness.programs import (
    Kind,
    MissingError,
    Program,
    ReplyError,
    forked,
    isolate_network,
    parse_build,
    require_peer,
    run_script,
)
from harness.ratios import format_ratio
from harness.servers import KEYS, until
from harness.tables import Row, print_table

SENTINEL_PORT = PORT + 20000
TURN_SECONDS = 1
IDLE_SECONDS = 20


def memtier(host: str, seconds: int, *options: str) -> dict[str, dict[str, float]]:
    with tempfile.NamedTemporaryFile() as results:
        program = Generator.MEMTIER.require()
        load = ["-t", "1", "-c", "50", "-d", "64", "--key-maximum", str(KEYS), "--distinct-client-seed"]
        command = [program, "-s", host, *load, f"--test-time={seconds}", f"--json-out-file={results.name}", *options]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        totals: dict[str, dict[str, float]] = json.load(results)["ALL STATS"]
        return totals


@dataclass
class Contender:
    name: str
    nodes: Servers
    options: list[str]


def compare(title: str, kind: str, contenders: list[Contender], rounds: int) -> list[Row]:
    """Loads the contenders in turns, and returns the medians."""
    rates: dict[str, list[float]] = {contender.name: [] for contender in contenders}
    costs: dict[str, list[float]] = {contender.name: [] for contender in contenders}
    for turn in range(rounds):
        for contender in contenders[:: -1 if turn % 2 else 1]:
            before = contender.nodes.cpu_seconds()
            totals = memtier(contender.nodes.primary(), TURN_SECONDS, *contender.options)[kind]
            # memtier's own rate is unusable here: it averages its clients' clocks with an error of up to a second.
            rates[contender.name].append(totals["Count"] / TURN_SECONDS)
            costs[contender.name].append((contender.nodes.cpu_seconds() - before) / totals["Count"] * 1e6)

    first = contenders[0].name
    return [
        {
            "load": title,
            "servers": name,
            "thousand/s": f"{statistics.median(own) / 1000:.0f}",
            "CPU µs": f"{statistics.median(costs[name]):.2f}",
            f"rate: {first} / this row": format_ratio(rates[first], own),
            f"CPU: {first} / this row": format_ratio(costs[first], costs[name]),
        }
        for name, own in rates.items()
    ]


def writes(program: Program, rounds: int, depths: Sequence[int] = (1, 16)) -> list[Row]:
    rows = []
    with ExitStack() as stack:
        quorum = stack.enter_context(group(program, 1))
        unconfirmed = stack.enter_context(group(program, 2, "--durability", "async"))
        redis = stack.enter_context(replicated(require_peer(Kind.REDIS), 3, 2))
        for depth in depths:
            plain = ["--ratio=1:0", f"--pipeline={depth}"]
            # memtier sends a WAIT once the number of SETs exceeds the ratio, so that is a half less than the depth.
            waits = ["--ratio=1:0", f"--wait-ratio={2 * depth - 1}:2", "--num-slaves=1-1", "--wait-timeout=1000-1000"]
            contenders = [
                Contender("durability quorum", quorum, plain),
                Contender("durability async", unconfirmed, plain),
                Contender("Redis, WAIT pipelined", redis, [*waits, f"--pipeline={depth + 1}"]),
            ]
            if depth == 1:
                # Only at this depth can memtier wait for all replies of a pipeline before it sends the WAIT.
                contenders.append(Contender("Redis, WAIT after the reply", redis, [*waits, "--pipeline=1"]))
            rows += compare(f"SET, pipeline {depth}", "Sets", contenders, rounds)
    return rows


def reads(program: Program, rounds: int) -> list[Row]:
    rows = []
    with ExitStack() as stack:
        nodes = {"primary of a group": stack.enter_context(group(program, 1))}
        nodes["plain node"] = stack.enter_context(replicated(program, 2, 0))
        if "BASELINE" in os.environ:
            nodes["baseline"] = stack.enter_context(replicated(parse_build("baseline", os.environ["BASELINE"]), 3, 0))
        for running in nodes.values():
            memtier(running.primary(), 1, "--ratio=1:0", "--pipeline=16", "--key-pattern=P:P")
        for depth in 1, 16:
            load = ["--ratio=0:1", f"--pipeline={depth}"]
            contenders = [Contender(*pair, load) for pair in nodes.items()]
            rows += compare(f"GET, pipeline {depth}", "Gets", contenders, rounds)
    return rows


def cost(program: Program, rounds: int) -> list[Row]:
    if "BASELINE" not in os.environ:
        raise MissingError("BASELINE names no build")
    rows, builds = [], [program, parse_build("baseline", os.environ["BASELINE"])]
    with ExitStack() as stack:
        groups = {build.name: stack.enter_context(group(build, net)) for net, build in enumerate(builds, 1)}
        time.sleep(IDLE_SECONDS / 4)
        before = {name: members.cpu_seconds() for name, members in groups.items()}
        time.sleep(IDLE_SECONDS)
        for name, members in groups.items():
            share = (members.cpu_seconds() - before[name]) / IDLE_SECONDS / len(members.hosts)
            print(f"{name}: an idle member takes {share:.2%} of a CPU")
        for command, load in ("SET", "--ratio=1:0"), ("INCR", "--command=INCR counter"):
            for depth in 1, 16:
                contenders = [Contender(*pair, [load, f"--pipeline={depth}"]) for pair in groups.items()]
                rows += compare(f"{command}, pipeline {depth}", "Totals", contenders, rounds)
    return rows


def steady(program: Program, seconds: int) -> list[Row]:
    with group(program, 1) as members:
        before = int(info(members.hosts[0])["group_epoch"])
        totals = memtier(members.primary(), seconds, "--ratio=1:1", "--pipeline=16")["Totals"]
        failovers = int(info(members.hosts[0])["group_epoch"]) - before
    return [{"seconds": str(seconds), "thousand/s": f"{totals['Ops/sec'] / 1000:.0f}", "failovers": str(failovers)}]


def write_elsewhere(sentinel: str, old: str) -> bool:
    """Does what a Sentinel client does, and returns whether a new primary has accepted a write."""
    host = ask(sentinel, "sentinel", "get-master-addr-by-name", "g1", port=SENTINEL_PORT)
    return host != old and ask(host, "set", "probe", 1) == "OK"


def time_failover(members: Servers, fault: str) -> float:
    old = members.primary()
    sentinel = next(host for host in members.hosts if host != old)
    began = time.monotonic()
    with ExitStack() as undo:
        if fault == "kill -9":
            members.kill(old)
            undo.callback(members.start, old)
        elif fault == "partition":
            undo.enter_context(partitioned(old))
        else:
            ask(old, "failover")
        until("a write is accepted", lambda: write_elsewhere(sentinel, old))
        seconds = time.monotonic() - began
    members.await_group()
    return seconds


def keep_writing(host: str) -> None:
    while True:
        time.sleep(0.005)
        with suppress(OSError, ReplyError):
            ask(host, "incr", "counter", timeout=0.2)


def failover(program: Program, rounds: int) -> list[Row]:
    rows = []
    with group(program, 1) as members, ExitStack() as writers:
        for host in members.hosts:
            writers.enter_context(forked(partial(keep_writing, host)))
        for fault in "kill -9", "partition", "FAILOVER":
            times = []
            for turn in range(rounds):
                # Vary the moment of the fault between two beacons.
                time.sleep(0.2 + turn * 0.013 % 0.1)
                times.append(time_failover(members, fault) * 1000)
            middle, worst = statistics.median(times), max(times)
            rows.append({"event": fault, "median, ms": f"{middle:.0f}", "worst, ms": f"{worst:.0f}"})
    return rows


def main() -> None:
    scenarios = {
        "failover": (failover, 30),
        "writes": (writes, 9),
        "reads": (reads, 15),
        "cost": (cost, 15),
        "steady": (steady, 600),
    }
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("scenario", choices=scenarios)
    parser.add_argument("--rounds", type=int, help="the number of rounds, or for steady the seconds")
    arguments = parser.parse_args()
    isolate_network()
    measure, rounds = scenarios[arguments.scenario]
    print_table(arguments.scenario, measure(parse_build("Basalt", arguments.binary), arguments.rounds or rounds))


if __name__ == "__main__":
    run_script(main)
