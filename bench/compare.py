#!/usr/bin/env python3
"""Compares Basalt with each peer on the path, or named by REDIS_SERVER, VALKEY_SERVER and POGOCACHE.

Without a scenario, it measures the loads that --list names. Without memtier_benchmark or MEMTIER, redis-benchmark sends
only the reads of a mixed load. Plots go to target/bench.
`cargo bench --bench compare -- OPTIONS` runs this on cargo's build, or on BASALT_BIN.
"""

import os
import shlex
import sys
import time
from argparse import Namespace
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path

from harness import throughput, type_requests
from harness.comparisons import REDIS_AND_VALKEY
from harness.loads import Generator, Load
from harness.operations import PATIENCE, WORST, create_parser, fill, follow, for_each, observe, pinned, tabulate
from harness.pages import ROOT
from harness.plot import Panel, plot
from harness.programs import CPUS, BenchError, Kind, find_peers, run_script
from harness.ratios import RATE, Sample, alternate, summarize
from harness.runs import run_benchmark, with_cpu
from harness.servers import VALUE, Server, Setup, start_empty, until
from harness.tables import Row, print_table
from scaling import positive

SERVER_CPU, LOAD_CPU = CPUS[:1], CPUS[-1:]
# More than any of the servers needs for a key of `growth`.
MAX_BYTES_PER_KEY = 250
found_peers = cache(find_peers)


def setups(options: Namespace, shards: int = 1, *, only_strings: bool = False) -> list[Setup]:
    peers = [peer for peer in found_peers() if only_strings or peer.kind in REDIS_AND_VALKEY]
    return [Setup(it, 0 if it.kind in REDIS_AND_VALKEY else shards) for it in (options.build, *peers)]


def size(options: Namespace, full: int) -> int:
    return int(options.keys or (full // 20 if options.quick else full))


def save_plot(file: str, title: str, rows: list[Row], column: str) -> None:
    if rows := [row for row in rows if row.get(column)]:
        path = ROOT / "target/bench" / file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(plot(rows, [Panel(title, column, more_is_better=False)]))


def run_loads(options: Namespace, scenarios: dict[str, throughput.Scenario]) -> list[Row]:
    rows = []
    for name, scenario in scenarios.items():
        is_chosen = not options.only or any(part in name for part in options.only)
        if is_chosen and (Generator.MEMTIER.path() or not scenario.has_endpoints):
            able = [
                it for it in setups(options, scenario.shards, only_strings=True) if scenario.runs_on(it.program.kind)
            ]
            measures = for_each(able, partial(throughput.measure, scenario, options))
            rows.append({"load": name} | tabulate(f"{name}: {scenario}", options.rounds, measures)[0])
    if not rows:
        raise BenchError(f"--only matches none of {', '.join(scenarios)}")
    return rows


def loads(options: Namespace) -> None:
    save_plot("compare.svg", "CPU time per request", run_loads(options, throughput.SCENARIOS), "CPU ratio")


def pubsub(options: Namespace) -> None:
    """messages to 1 and to 100 subscribers"""
    run_loads(options, throughput.PUBSUB_SCENARIOS)


def report(options: Namespace) -> None:
    """run report.py, which renews the published figures"""
    words = [
        f"--{name}={value}" for name, value in (("rounds", options.given_rounds), ("seconds", options.seconds)) if value
    ]
    words += ["--quick"] if options.quick else []
    os.execl(sys.executable, sys.executable, ROOT / "bench/report.py", shlex.quote(options.build.path), *words)


def memory_bytes(server: Server) -> dict[str, int]:
    sizes = {"RSS": server.status_bytes("VmRSS")}
    if server.setup.program.kind is not Kind.POGOCACHE:
        sizes["used_memory"] = int(server.connection.info("memory")["used_memory"])
    return sizes


def bytes_per_element(template: str, count: int, setup: Setup) -> Sample:
    with start_empty(setup, CPUS) as server:
        before = memory_bytes(server)
        fill(server, template, count)
        return {name: (after - before[name]) / count for name, after in memory_bytes(server).items()}


def memory(options: Namespace) -> None:
    """bytes per key, for a million keys"""
    measure = partial(bytes_per_element, f"SET key:%(n)016d {VALUE}", size(options, 1_000_000))
    tabulate(
        "Bytes per key, of which 84 are data", options.rounds, for_each(setups(options, only_strings=True), measure)
    )


def type_memory(options: Namespace) -> None:
    """bytes per element of every type"""
    for name, template in type_requests.VALUES.items():
        measure = partial(bytes_per_element, template, size(options, 1_000_000))
        tabulate(f"Bytes per element: {name}", 1, for_each(setups(options), measure))


def types(options: Namespace) -> None:
    """requests to values of a million elements, and four scripts"""
    elements = size(options, 1_000_000)
    requests = options.requests or (50_000 if options.quick else 1_000_000)

    def measure(request: type_requests.Request, setup: Setup) -> Sample:
        with start_empty(setup, SERVER_CPU) as server:
            if request.fill:
                fill(server, request.fill, elements)
            digest = server.connection.ask("SCRIPT", "LOAD", request.script)[0] if request.script else ""
            words = tuple(request.command.replace("#", "__rand_int__").replace("@", digest).split())
            load = Load(words[0], words, (words[0].lower(),), may_miss=True, overrides=("-r", str(elements)))
            count = max(load.pipeline, requests // request.divisor)
            return with_cpu([server], partial(run_benchmark, server, load, LOAD_CPU, count))

    for name, request in type_requests.REQUESTS.items():
        if not options.only or name.lower() in map(str.lower, options.only):
            tabulate(f"{name}, pipeline 16", options.rounds, for_each(setups(options), partial(measure, request)))


def growth(options: Namespace) -> None:
    """pings while 20 million keys are inserted"""
    keys = size(options, 20_000_000)
    available_kib = int(Path("/proc/meminfo").read_text().partition("MemAvailable:")[2].split()[0])
    if keys * MAX_BYTES_PER_KEY > available_kib << 10:
        raise BenchError(f"{keys} keys may need more memory than is available; lower --keys")

    def measure(setup: Setup) -> Sample:
        with start_empty(setup, SERVER_CPU) as server, pinned(LOAD_CPU):
            sample = observe(server, partial(fill, server, f"SET key:%(n)016d {VALUE[:16]}", keys), "PING")
            sample[RATE] = keys / sample["seconds"] / 1000
            return sample | {f"{name} MiB": used >> 20 for name, used in memory_bytes(server).items()}

    results = alternate(1, for_each(setups(options, only_strings=True), measure))
    rows = print_table(f"Pings while {keys} keys are inserted", summarize(results, compared={WORST: "worst"}))
    save_plot("growth.svg", "The worst ping", [{"load": row["server"]} | row for row in rows], "worst ratio")


def large(options: Namespace) -> None:
    """pings while a set of 10 million members is removed or replicated"""

    def act(case: str, server: Server, stack: ExitStack) -> None:
        if case == "a full sync":
            follow(stack.enter_context(start_empty(server.setup, LOAD_CPU)), server)
        else:
            server.connection.ask(*case.split())
            until("the set is gone", lambda: server.connection.ask("DBSIZE") == ["0"], PATIENCE)
        # Memory is still being freed.
        time.sleep(0.5)

    def measure(case: str, setup: Setup) -> Sample:
        with ExitStack() as stack, pinned(LOAD_CPU):
            server = stack.enter_context(start_empty(setup, SERVER_CPU, "--repl-diskless-sync-delay", "0"))
            fill(server, type_requests.SET, size(options, 10_000_000))
            return observe(server, partial(act, case, server, stack), "PING")

    for case in "DEL big", "UNLINK big", "PEXPIRE big 50", "FLUSHALL ASYNC", "a full sync":
        tabulate(f"Pings during {case}, and for 0.5 s more", 1, for_each(setups(options), partial(measure, case)))


def startup(options: Namespace) -> None:
    """the time to the first PONG, and CPU use when idle"""
    seconds = 1 if options.quick else 5

    def measure(setup: Setup) -> Sample:
        began = time.monotonic()
        with start_empty(setup, CPUS) as server:
            pong_seconds = time.monotonic() - began
            before = server.usage()
            time.sleep(seconds)
            used = server.usage().since(before)
            return {
                "first PONG, ms": pong_seconds * 1000,
                "idle % of a CPU": used.cpu_ns() / 1e7 / seconds,
                "wake-ups/s": sum(thread.context_switches for thread in used.threads.values()) / seconds,
                "RSS MiB": server.status_bytes("VmRSS") / 2**20,
            }

    tabulate("Start", options.rounds, for_each([Setup(options.build, 2), *setups(options, only_strings=True)], measure))


def main() -> None:
    parser = create_parser(__doc__, (report, memory, growth, pubsub, types, type_memory, large, startup))
    add = partial(parser.add_argument, type=positive, metavar="N")
    add("--rounds", dest="given_rounds", help="default: 5")
    add("--clients", default=50, help="connections (default: %(default)s)")
    add("--keys", help="keys or elements for --memory, --growth, --types, --type-memory and --large")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--requests", type=positive, metavar="N", help="requests per run")
    length.add_argument("--seconds", type=positive, metavar="N", help="seconds per run")
    parser.add_argument(
        "--only", metavar="NAME", action="append", help="only loads with this in their name; repeatable"
    )
    parser.add_argument("--list", action="store_true", help="list the loads")
    parser.add_argument("--quick", action="store_true", help="one round of small sizes")
    parser.add_argument("--syscalls", action="store_true", help="count system calls in further runs, by perf or strace")
    options = parser.parse_args()
    options.rounds = options.given_rounds or (1 if options.quick else 5)
    if options.list:
        print("\n".join(f"{name:15}{scenario}" for name, scenario in throughput.SCENARIOS.items()))
        return
    print("".join(f"- {program.describe()}\n" for program in (options.build, *found_peers())), flush=True)
    for scenario in options.scenarios or [loads]:
        scenario(options)


if __name__ == "__main__":
    run_script(main)
