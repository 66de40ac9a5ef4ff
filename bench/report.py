#!/usr/bin/env python3
"""Measures the published figures, and rewrites bench/README.md, bench/figures.svg and the headline in README.md.

Each section is written as soon as it is measured. A section that fails, or whose peer or generator is missing, is left
as it is. Only a failure gives the exit status 1. bench/README.md has the method. The summary, the plot and the headline
are derived from the tables, and --refresh does only that.

The sections marked * also compare builds, with ratios to the first, and take --only and --skip. Such a run has more
loads and columns than the page, and changes no page. A BUILD is a binary, a script that execs one, or one quoted
argument such as 'VARIABLE=1 BINARY --pin yes':

    bench/report.py old=/usr/bin/basalt new=target/release/basalt unpipelined always --only 'pipeline 1$|80 %'

Programs are taken from these variables, or else from the path:

    REDIS_SERVER, VALKEY_SERVER          Redis 8 and Valkey 9
    REDIS_BENCHMARK, VALKEY_BENCHMARK    the generators, which are also found beside their servers
    MEMTIER                              memtier_benchmark
    POGOCACHE                            for throughput
    MEMCACHED                            for tier-reads and tier-full
    REJSON_MODULE, REDISBLOOM_MODULE     the modules' files, for module-*

failover and catch-up also need nft, tier-data and tier-reads fio, always and second-cpu cc, connections openssl,
compression lz4, and quorum /dev/net/tun. Each section runs in its own network namespace, which needs ip, and root or
user namespaces.
"""

import argparse
import math
import os
import platform
import re
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import cache
import modules
import scaling
from harness import applying, ceilings, comparisons, everyday, second_core
from harness.captions import Caption, Origin
from harness.comparisons import MULTI_KEY_LOADS, REDIS_AND_VALKEY, cheapest, fastest, of_kind, ratio
from harness.layouts import LAYOUTS, Layout, columns
from harness.loads import GET, MIXED, Generator
from harness.network import absences, streams, syncs
from harness.pages import ROOT, Pages, Table
from harness.programs import (
    CPUS,
    BenchError,
    Kind,
    MissingError,
    Program,
    divide_cpus,
    forked,
    isolate_network,
    parse_build,
    require_peer,
    run_script,
)
from harness.servers import Setup
from harness.tables import Row, format_table
from harness.tier.common import FULL_SIZE, Size, collect
from harness.tier.costs import COSTS_SIZE, costs
from harness.tier.data import data
from harness.tier.disturbed import disturbed
from harness.tier.edits import edits
from harness.tier.full import full
from harness.tier.look_aside import SMALL_SIZE
from harness.tier.reads import EXTSTORE_THREADS, reads, require_memcached
from harness.turns import Bench, Options, Turn

import cluster
import group

QUICK_FOLDER = ROOT / "target/bench/quick"
QUICK_TURN_SECONDS = 0.3
# The exit status of a section's process if a program is missing.
MISSING = 3


class Run:
    """One section's measurement. It records the programs and settings that the section uses, for its caption."""

    def __init__(
        self, builds: list[Program], arguments: argparse.Namespace, layout: Layout | None, stack: ExitStack
    ) -> None:
        self.builds, self.arguments, self.layout, self.stack = builds, arguments, layout, stack
        self.build = builds[0]
        self.programs = list(builds)
        self.settings: list[str] = []
        self.parts: list[str] = []

    def peers(self, *kinds: Kind) -> list[Setup]:
        found = [require_peer(kind) for kind in kinds]
        self.programs += [peer for peer in found if peer not in self.programs]
        return [Setup(peer) for peer in found]

    def part(self, name: str, measure: Callable[["Run"], list[Row]]) -> list[Row]:
        """Measures a part of a table, whose settings get its name in the caption."""
        rows = measure(self)
        self.parts.append(f"{', '.join(self.settings)} ({name})")
        self.settings.clear()
        return rows

    def amount(self, unit: str, full: int, quick: int) -> int:
        amount = quick if self.arguments.quick else full
        self.settings.append(f"{amount} {unit}")
        return amount

    def rounds(self, default: int) -> int:
        rounds: int = self.arguments.rounds or (1 if self.arguments.quick else default)
        self.settings.append(f"{rounds} round{'s' * (rounds > 1)}")
        return rounds

    def bench(self, rounds: int, seconds: float, *generators: Generator) -> Bench:
        for generator in generators:
            generator.require()
        placement = divide_cpus(scaling.LOAD_CPUS)
        os.sched_setaffinity(0, placement.load)
        if not placement.is_shared:
            seconds = max(seconds, scaling.SEPARATE_TURN_SECONDS)
            self.settings.append(f"{len(placement.load)} CPUs for the load")
        options = Options(
            builds=self.builds,
            peers=[],
            placement=placement,
            shard_counts=scaling.default_shard_counts(placement),
            rounds=self.rounds(rounds),
            turn_seconds=self.arguments.seconds or (QUICK_TURN_SECONDS if self.arguments.quick else seconds),
            settle_seconds=QUICK_TURN_SECONDS if self.arguments.quick else 2,
            only=self.layout.loads() if self.layout else self.arguments.only,
            skip=self.arguments.skip,
        )
        self.settings.append(f"turns of {options.turn_seconds:g} s")
        return Bench(options, self.stack)

    def beside_peers(self, rounds: int = 11) -> Bench:
        peers = [setup.program for setup in self.peers(*REDIS_AND_VALKEY)]
        return Bench(replace(self.bench(rounds, 0.4, *Generator).options, peers=peers), self.stack)

    def cache(self, command: str, program: Program | None = None) -> list[Row]:
        """Runs a scenario of cache.py with its options."""
        arguments = cache.parse_arguments([self.build.path, *command.split()])
        return list(arguments.scenario(program or self.build, arguments))

    def tier_size(self, size: Size) -> Size:
        megabytes = self.amount("MB", size.megabytes, min(size.megabytes, 300))
        return Size(megabytes, self.amount("MiB of maxmemory", size.maxmemory_mib, 64), size.headroom_mib)

    def look_aside_size(self) -> Size:
        """The look-aside load derives its data from the file's size, so the caption names that."""
        self.settings += f"a file of {SMALL_SIZE.tier_mib} MiB", f"{SMALL_SIZE.maxmemory_mib} MiB of maxmemory"
        return SMALL_SIZE

    def whole_seconds(self, default: int) -> int:
        seconds: int = math.ceil(self.arguments.seconds or (1 if self.arguments.quick else default))
        self.settings.append(f"turns of {seconds} s")
        return seconds

    def with_modules(self) -> modules.Run:
        if not (redis := modules.find_redis()):
            raise MissingError("it needs REDIS_SERVER, REJSON_MODULE and REDISBLOOM_MODULE")
        self.programs.append(redis)
        options = Options([], [], divide_cpus(0), [], 1, scaling.SHARED_TURN_SECONDS, 0, [], [])
        return modules.Run(Setup(self.build, 1), Setup(redis), options, megabytes=0, wait_rounds=0)

    def caption(self) -> Caption:
        model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
        kernel = ".".join(platform.release().split(".")[:2])
        machine = f"{len(CPUS)} CPUs ({' '.join(model[1].split()) if model else platform.machine()}), Linux {kernel}"
        versions = {it.name: it.version().removeprefix(f"{it.name} ") for it in self.programs}
        return Caption(Origin(machine, versions), "; ".join(self.parts) or ", ".join(self.settings))


def throughput(run: Run) -> list[Row]:
    """1 SET to 10 GETs, on every server with its defaults"""
    setups = [Setup(run.build), *run.peers(*REDIS_AND_VALKEY, Kind.POGOCACHE)]
    bench, rows = run.bench(11, 0.4, Generator.MEMTIER), []
    for load in replace(MIXED, pipeline=1, threads=1), replace(MIXED, pipeline=1), MIXED:
        ours, *others = bench.measure(load, setups)
        references, pogocache = of_kind(others, *REDIS_AND_VALKEY), fastest(of_kind(others, Kind.POGOCACHE))
        rows.append(
            {
                "load": f"{load.title}, {load.connections} connections",
                "thousand/s": f"{ours.median(Turn.rate) / 1000:.0f}",
                "rate ratio": ratio(ours, fastest(references), Turn.rate),
                "CPU µs": f"{ours.median(Turn.cpu_us):.2f}",
                "CPU ratio": ratio(ours, cheapest(references), Turn.cpu_us),
                "rate ratio to pogocache": ratio(ours, pogocache, Turn.rate),
                "CPU ratio to pogocache": ratio(ours, pogocache, Turn.cpu_us),
            }
        )
    return rows


def loads(run: Run) -> list[Row]:
    """pipelined GET, MGET, MSET, EVAL and MULTI, by default and with two shards"""
    setups = [Setup(run.build), Setup(run.build, 2), *run.peers(*REDIS_AND_VALKEY)]
    bench, rows = run.bench(13, scaling.SHARED_TURN_SECONDS, Generator.REDIS, Generator.VALKEY), []
    for load in GET, *MULTI_KEY_LOADS:
        default, two, *others = bench.measure(load, setups)
        rows.append(
            {
                "load": load.title,
                "active shards": str(default.active_shards),
                "thousand/s": f"{default.median(Turn.rate) / 1000:.0f}",
                "rate ratio": ratio(default, fastest(others), Turn.rate),
                "CPU µs": f"{default.median(Turn.cpu_us):.2f}",
                "CPU ratio": ratio(default, cheapest(others), Turn.cpu_us),
                "two shards: CPU ratio": ratio(two, cheapest(others), Turn.cpu_us),
            }
        )
    return rows


def unpipelined(run: Run) -> list[Row]:
    """GET and SET at the peak, at equal rates and from one client"""
    bench = run.beside_peers()
    rows = list(everyday.unpipelined(bench))
    if run.layout:
        bench.options = replace(bench.options, only=[scaling.pattern("^(GET|SET), pipeline 1$")])
        for row in everyday.unpipelined(bench, "--io-driver", "epoll"):
            rows.append(row | {"load": row["load"].replace(",", " with io-driver epoll,")})
    return rows


def epoll(run: Run) -> list[Row]:
    """the unpipelined loads with Basalt's epoll driver"""
    return list(everyday.unpipelined(run.beside_peers(), "--io-driver", "epoll"))


def many_keys(run: Run) -> list[Row]:
    """GET and SET of 20 million keys; needs 3 GB per server"""
    return list(everyday.many_keys(run.beside_peers(7), run.amount("keys", 20_000_000, 150_000)))


def replica(run: Run) -> list[Row]:
    """unpipelined SET with a replica, by default and with two shards"""
    return list(everyday.replica(run.beside_peers()))


def always(run: Run) -> list[Row]:
    """`appendfsync always` on the disk of TMPDIR, also with 2 ms more per sync"""
    return list(everyday.always(run.beside_peers()))


def quorum(run: Run) -> list[Row]:
    """SET in a group, beside peers with two replicas and WAIT, also with 1 ms of delay"""
    return list(everyday.quorum(run.beside_peers(7)))


def large_values(run: Run) -> list[Row]:
    """SET of 16 KB to 6 MB, also into a full cache"""
    bench = run.beside_peers()
    # These rounds have a size instead of a length.
    run.settings.pop()
    return list(everyday.large_values(bench, run.amount("MiB per round", 384, 128) << 20))


def connections(run: Run) -> list[Row]:
    """a new connection per request, and TLS clients that have left"""
    return list(everyday.connections(run.beside_peers()))


def two_threads(run: Run) -> list[Row]:
    """two shards beside the peers at `io-threads 2`"""
    return list(everyday.two_threads(run.beside_peers()))


def second_cpu(run: Run) -> list[Row]:
    """two shards beside one shard and two processes, under a generator that takes little CPU time"""
    peers = [setup.program for setup in run.peers(*REDIS_AND_VALKEY)]
    options = replace(run.bench(9, 0.3).options, peers=peers)
    keys = run.amount("keys", 500_000, 50_000)
    rows = list(second_core.gains(options, keys))
    if run.layout:
        rows += second_core.costs_of_writes(options, keys)
    return rows


def second_cpu_writes(run: Run) -> list[Row]:
    """two shards beside one, for SET with a replica and in a full cache"""
    return list(second_core.costs_of_writes(run.bench(9, 0.3).options, run.amount("keys", 500_000, 50_000)))


def second_cpu_many_keys(run: Run) -> list[Row]:
    """two shards beside one, for GET and SET of 20 million keys; needs 10 GB"""
    options = run.bench(9, 0.3).options
    only = options.only or [scaling.pattern("^(GET|SET),")]
    options = replace(options, only=only, skip=[*options.skip, scaling.pattern(second_core.PROCESSES)])
    # The balancer waits longer before it moves so many keys, and the move takes about a second.
    options = replace(options, settle_seconds=3 * options.settle_seconds)
    return list(second_core.gains(options, run.amount("keys", 20_000_000, 150_000)))


def memory(run: Run) -> list[Row]:
    """resident bytes per string key and per small hash"""
    setups = [Setup(run.build), *run.peers(*REDIS_AND_VALKEY)]
    keys, rows = run.amount("keys", 1_000_000, 50_000), []
    for setup in setups:
        kinds = run.cache(f"overhead --keys {keys} --shards {setup.threads} --settle 2", setup.program)
        rows.append({"server": setup.name} | {kind["key"]: kind["after 2 s"] for kind in kinds})
    return rows


def failover(run: Run) -> list[Row]:
    """the time until a group, or a cluster of groups, accepts writes again"""
    rows = run.part("group", lambda run: group.failover(run.build, run.rounds(9)))
    return rows + [row | {"event": f"{row['event']} in a cluster"} for row in run.part("cluster", cluster_failover)]


def groups(run: Run) -> list[Row]:
    """pipelined SET in a group, by `durability`, and beside Redis with WAIT"""
    run.peers(Kind.REDIS)
    return group.writes(run.build, run.rounds(5), depths=[16])


def cluster_failover(run: Run) -> list[Row]:
    """the time until a cluster of groups accepts writes again"""
    return cluster.failover(run.build, run.rounds(30))


def cluster_cost(run: Run) -> list[Row]:
    """CPU time of a group in a cluster, beside a plain group"""
    return cluster.cost(run.build, run.rounds(15))


def cluster_growth(run: Run) -> list[Row]:
    """from three groups to four and back, beside Valkey"""
    run.peers(Kind.VALKEY)
    return cluster.growth(run.build, run.rounds(3), run.amount("MB", 1000, 200))


def latency(run: Run) -> list[Row]:
    """p99 of a light client beside the multi-key loads"""
    setups = [Setup(run.build), Setup(run.build, 2), *run.peers(Kind.REDIS)]
    bench = run.bench(3, scaling.MIN_LATENCY_TURN_SECONDS, Generator.REDIS, Generator.VALKEY)
    ratios: dict[str, list[float]] = {}
    for load in MULTI_KEY_LOADS:
        *ours, redis = bench.measure(load, setups, with_probe=True)
        for series in ours:
            ratios.setdefault(series.setup.name, []).append(series.probe_ms(99) / redis.probe_ms(99))
    spans = {name: f"{min(own):.2f} to {max(own):.2f}" for name, own in ratios.items()}
    return [{"server": name, "p99 ratio to Redis": span} for name, span in spans.items()]


def shards(run: Run) -> list[Row]:
    """cost and throughput by the number of active shards"""
    rows = comparisons.shards(run.bench(3, scaling.MIN_SHARDS_TURN_SECONDS, Generator.MEMTIER))
    return columns(rows, "load", "server", "thousand/s", "CPU µs", "messages")


def serial(run: Run) -> list[Row]:
    """the stages of a write that more shards cannot divide"""
    return ceilings.serial_stages(run.bench(7, scaling.SHARED_TURN_SECONDS, Generator.REDIS, Generator.VALKEY))


def apply(run: Run) -> list[Row]:
    """a replica with a stream that has piled up"""
    bench = run.bench(7, scaling.SHARED_TURN_SECONDS)
    run.settings[-1] = f"turns of {applying.PASSES * applying.STREAM_BYTES >> 20} MiB"
    return applying.rates(bench, run.peers(*REDIS_AND_VALKEY))


def slow_link(run: Run) -> list[Row]:
    """sustained writes over a slow link, with and without `repl-compression`"""
    run.peers(*REDIS_AND_VALKEY)
    rows = run.part("rate", lambda run: streams.slow_link(run.programs, run.rounds(3)))
    return rows + run.part("CPU", stream_cost)


def stream_cost(run: Run) -> list[Row]:
    """CPU time of `repl-compression`"""
    return streams.stream_cost(run.programs, run.rounds(41))


def sync(run: Run) -> list[Row]:
    """a full sync over a long link, beside writers"""
    run.peers(*REDIS_AND_VALKEY)
    return syncs.sync(run.programs, run.rounds(3), run.amount("MB", syncs.MEGABYTES, 100))


def limited_sync(run: Run) -> list[Row]:
    """a full sync over a slow link, with little memory; needs root"""
    run.peers(*REDIS_AND_VALKEY)
    return syncs.limited_sync(run.programs, run.rounds(1), run.amount("MB", syncs.LIMITED_MEGABYTES, 20))


def absence(run: Run) -> list[Row]:
    """catching up after a partition"""
    run.peers(*REDIS_AND_VALKEY)
    return absences.absence(run.programs, run.rounds(1), run.amount("MB", absences.MEGABYTES, 200))


def catch_up(run: Run) -> list[Row]:
    """the time until a replica has caught up, when it is new and after a partition; needs root"""
    rows: list[Row] = []
    # The part that needs root comes first, so that a run without root ends at once.
    for case, measure in ("full sync with little memory", limited_sync), ("full sync", sync):
        rows += (row | {"case": case} for row in run.part(case, measure))
    return rows + run.part("partition", absence)


def visits(run: Run) -> list[Row]:
    """commands that visit every shard"""
    return ceilings.shard_visits(run.bench(5, scaling.SHARED_TURN_SECONDS, Generator.REDIS))


def evicting(run: Run) -> list[Row]:
    """CPU time per SET into a full cache"""
    run.peers(*REDIS_AND_VALKEY)
    return run.cache(f"evicting --policies allkeys-lru,allkeys-adaptive --rounds {run.rounds(7)}")


def compaction(run: Run) -> list[Row]:
    """p99 while the node compacts"""
    rows = run.cache(f"latency --keys {run.amount('keys', 3_000_000, 1_000_000)} --rounds {run.rounds(1)}")
    rises = {row["shards"]: float(row["p99 with, ms"]) - float(row["p99 without, ms"]) for row in rows}
    return [{"shards": count, "rise of p99, ms": f"{rise:.2f}"} for count, rise in rises.items()]


def resident(run: Run) -> list[Row]:
    """the peak of resident memory while value sizes shift"""
    size = run.amount("MiB of maxmemory", 256, 32)
    command = f"resident --maxmemory {size}mb --seconds {run.amount('s', 30, 2)}"
    rows = run.cache(f"{command} --shards 1") + run.cache(f"{command} --shards 4")
    return columns([row | {"maxmemory": f"{size} MiB"} for row in rows], "shards", "maxmemory", "VmHWM, MiB")


def types(run: Run) -> list[Row]:
    """the highest peak of resident memory of any type"""
    sizes = "--sizes 2000,30000" if run.arguments.quick else ""
    limit = run.amount("MiB of maxmemory", 64, 8)
    rows = run.cache(f"types --maxmemory {limit}mb {sizes}")
    peak, name = max((int(cell), row["type"]) for row in rows for size, cell in row.items() if size.isdigit())
    return [{"type with the highest peak": name, "maxmemory": f"{limit} MiB", "VmHWM, MiB": str(peak)}]


def compression(run: Run) -> list[Row]:
    """keys held and CPU time per GET with `value-compression`; needs lz4"""
    size = run.amount("MiB of maxmemory", 64, 16)
    held, reads = run.cache(f"compression --no-latency --maxmemory {size}mb --rounds {run.rounds(21)}")
    return [
        {"value-compression": "no", "keys held": held["plain"], "CPU µs": reads["off"]},
        {"value-compression": "lz4", "keys held": held["compressed"], "CPU µs": reads["on"]},
    ]


def container(run: Run) -> list[Row]:
    """a control group with a memory limit, as in a container; needs root"""
    [row] = run.cache(f"container --cgroup --limit 512m --maxmemory 75% --seconds {run.amount('s', 45, 5)}")
    row["maxmemory"] = "75% of 512 MiB"
    return columns([row], "maxmemory", "snapshots", "full syncs", "killed", "VmHWM, MiB")


def peaks(run: Run) -> list[Row]:
    """the peak of resident memory under eviction, also in a control group; needs root"""
    return run.part("control group", container) + run.part("strings", resident) + run.part("all types", types)


def tier_data(run: Run) -> list[Row]:
    """moving ten times the data that fits in memory; the tier's sections need root"""
    return collect(data(run.build, run.tier_size(FULL_SIZE)))


def tier_reads(run: Run) -> list[Row]:
    """GETs from the SSD tier, beside memcached's extstore"""
    run.programs.append(require_memcached())
    return collect(reads(run.build, run.tier_size(FULL_SIZE), run.rounds(3), run.whole_seconds(2)))


def tier_costs(run: Run) -> list[Row]:
    """hot GETs beside a slow disk, and bytes written per byte spilled"""
    size = run.tier_size(COSTS_SIZE)
    return collect(costs(run.build, size, run.rounds(7), run.whole_seconds(1), counts_writes=not run.layout))


def tier_full(run: Run) -> list[Row]:
    """a look-aside load of mixed sizes on a full tier"""
    run.programs.append(require_memcached())
    return collect(full(run.build, run.look_aside_size(), EXTSTORE_THREADS))


def tier_disturbed(run: Run) -> list[Row]:
    """the load of tier-full with a replica, saves, slow readers and a frozen disk"""
    return collect(disturbed(run.build, run.look_aside_size()))


def tier_edits(run: Run) -> list[Row]:
    """hot GETs beside edits of cold keys on a slow disk"""
    return collect(edits(run.build, run.tier_size(SMALL_SIZE), run.rounds(5), run.whole_seconds(1)))


def tier_latency(run: Run) -> list[Row]:
    """hot GETs beside reads and edits of cold keys on a slow disk"""
    return run.part("readers", tier_costs) + run.part("edits", tier_edits)


def module_commands(run: Run) -> list[Row]:
    """JSON and Bloom commands; this and the next two need Redis's modules"""
    return modules.commands(replace(run.with_modules(), options=run.bench(9, scaling.SHARED_TURN_SECONDS).options))


def module_memory(run: Run) -> list[Row]:
    """memory per JSON document"""
    return modules.memory(run.with_modules())


def module_waits(run: Run) -> list[Row]:
    """another client's longest wait beside a large document or filter"""
    return modules.waits(replace(run.with_modules(), megabytes=run.amount("MB", 100, 8), wait_rounds=run.rounds(3)))


SIDE_BY_SIDE = (
    *(second_cpu, second_cpu_writes, second_cpu_many_keys),
    *(unpipelined, epoll, many_keys, replica, always, quorum, large_values, connections, two_threads, apply),
)
# The sections that the headline always quotes come first, so that an interrupted run has renewed them.
SECTIONS: dict[str, Callable[[Run], list[Row]]] = {
    section.__name__.replace("_", "-"): section
    for section in (
        *(throughput, loads, memory, second_cpu, quorum, failover, groups, latency, serial, visits),
        *SIDE_BY_SIDE,
        *(slow_link, catch_up, cluster_growth, evicting, peaks, compression),
        *(module_commands, module_memory, module_waits, tier_data, tier_reads, tier_latency, tier_full),
        *(shards, stream_cost, sync, limited_sync, absence, cluster_failover, cluster_cost),
        *(compaction, resident, container, types, tier_costs, tier_edits, tier_disturbed),
    )
}


def renew(name: str, builds: list[Program], arguments: argparse.Namespace, pages: Pages | None) -> None:
    """Runs in a process of its own, so that a section's namespace, packet filter and CPU affinity end with it."""
    layout = None if arguments.is_comparison else LAYOUTS.get(name)
    try:
        isolate_network()
        with ExitStack() as stack:
            run = Run(builds, arguments, layout, stack)
            rows = SECTIONS[name](run)
    except MissingError as error:
        print(f"The section {name} is left as it is: {error}.\n")
        sys.exit(MISSING)
    if not rows:
        raise BenchError("nothing was measured; check --only and --skip")
    table = Table(layout.arrange(rows) if layout else rows, run.caption())
    print(f"{format_table(table.rows)}\n\n{table.caption.format(name)}\n")
    if pages:
        pages.publish({name: table})


def parse_named_build(text: str) -> Program:
    """Parses `[NAME=]BUILD`. Unlike a variable, a name starts with a lower-case letter."""
    named = re.fullmatch(r"([a-z][\w.+-]*)=(.+)", text)
    return parse_build(named[1], named[2]) if named else parse_build("Basalt", text)


def parse_arguments() -> argparse.Namespace:
    marked = [name for name, section in SECTIONS.items() if section in SIDE_BY_SIDE]
    lines = {name: f"{'*' * (name in marked):2}{name:22}{section.__doc__}" for name, section in SECTIONS.items()}
    published = [name for name in SECTIONS if name in LAYOUTS]
    others = (line for name, line in lines.items() if name not in LAYOUTS)
    heading = "\nsections that run only by name, and change no page:"
    epilog = "\n".join(["sections:", *(lines[name] for name in published), heading, *others])
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("build", metavar="[NAME=]BUILD", nargs="?", help="further builds need a NAME, in lower case")
    add("sections", metavar="SECTION", nargs="*", default=[], help="default: all that are on the page")
    add("--refresh", action="store_true", help="measure nothing, and derive the summary, the plot and the headline")
    add("--print", action="store_true", help="change no page")
    add("--only", type=scaling.pattern, action="append", default=[], help="only loads that match this regular expression")
    add("--skip", type=scaling.pattern, action="append", default=[], help="no servers that match this regular expression")
    add("--quick", action="store_true", help=f"a short trial that writes to {QUICK_FOLDER.relative_to(ROOT)}")
    add("--rounds", type=scaling.positive, help="the number of rounds, instead of each section's own")
    add("--seconds", type=float, help="the length of a turn, in the sections whose caption names one")
    arguments = parser.parse_intermixed_args()
    if arguments.refresh:
        if arguments.build or arguments.print:
            parser.error("--refresh takes no build, no section and no --print")
        return arguments
    if not arguments.build:
        parser.error("name a build, or give --refresh")
    arguments.builds = [arguments.build, *(word for word in arguments.sections if "=" in word)]
    is_comparison = arguments.is_comparison = len(arguments.builds) > 1 or arguments.only or arguments.skip
    arguments.print = arguments.print or is_comparison
    possible, default = (marked, marked) if is_comparison else (list(SECTIONS), published)
    arguments.sections = [word for word in arguments.sections if "=" not in word] or default
    for name in arguments.sections:
        if name not in SECTIONS:
            parser.error(f"there is no section '{name}'; choose from {', '.join(SECTIONS)}")
        if name not in possible:
            parser.error(f"several builds, --only and --skip need one of the sections {', '.join(marked)}")
    if arguments.seconds is not None and arguments.seconds <= 0:
        parser.error("--seconds must be positive")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    folder = QUICK_FOLDER if arguments.quick else ROOT
    if arguments.refresh:
        Pages(folder).publish({})
        return
    builds = list(map(parse_named_build, arguments.builds))
    if len({build.name for build in builds}) < len(builds):
        raise BenchError("two builds have the same name")
    publishes = not arguments.print and builds[0].name == "Basalt" and LAYOUTS.keys() & arguments.sections
    pages = Pages(folder) if publishes else None
    rows = []
    for name in arguments.sections:
        print(f"## {name}\n", flush=True)
        began = time.monotonic()
        own_pages = pages if name in LAYOUTS else None
        with forked(partial(run_script, partial(renew, name, builds, arguments, own_pages))) as process:
            process.join()
        success = "renewed" if own_pages else "measured"
        outcomes: dict[int | None, str] = {0: success, MISSING: "left: a program is missing"}
        outcome = outcomes.get(process.exitcode, "FAILED")
        rows.append({"section": name, "outcome": outcome, "seconds": f"{time.monotonic() - began:.0f}"})
    print(format_table(rows))
    if pages:
        print(f"\nThe figures are in {pages.figures}.")
    sys.exit(1 if any(row["outcome"] == "FAILED" for row in rows) else 0)


if __name__ == "__main__":
    run_script(main)
