"""Measures what a second CPU gains, with a generator that leaves most of both CPUs to the servers.

Two separate processes with one shard each, and half of the connections each, show the most that the machine can gain.
The kernel sometimes keeps busy threads on one CPU, so the generators and all servers but the default one are pinned.
"""

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import median

from .programs import CPUS, BenchError, Kind, MissingError, Program, running
from .ratios import CPU, RATE, Results, Sample, alternate, format_ratio
from .replay import LOADS, SET, Load, data_set, reply_bytes
from .servers import Server, Setup, start
from .tables import Row
from .turns import Options

CONNECTIONS = 64
# The pipelines name each string about once, as far as they fit into this file.
MAX_FILE_BYTES = 256 << 20
MIN_PIPELINES = 5000
WARM_UP_SHARE = 1 / 2
# The share of the data set that a full cache holds.
CACHED_SHARE = 1 / 2
IDLE, ACTIVE = "idle %", "active shards"
ONE, TWO, DEFAULT, PROCESSES = "one shard", "two shards", "default", "two processes"
# One shard under the generators of the default server, which are on both CPUs.
ONE_SHARING = "one shard beside a generator"


@dataclass(frozen=True)
class Replay:
    """The generator's binary, and a load's file."""

    generator: Path
    load: Load
    file: Path
    first_pipeline: bytes


def compile_generator(folder: Path) -> Path:
    if not shutil.which("cc"):
        raise MissingError("cc is not on the path")
    source = Path(__file__).resolve().parents[1] / "replay_load.c"
    subprocess.run(["cc", "-std=gnu23", "-O2", "-Wall", "-Wextra", "-o", folder / source.stem, source], check=True)
    return folder / source.stem


def record(generator: Path, load: Load, strings: int) -> Replay:
    first = load.pipelines(1, strings)[0]
    count = min(max(strings // load.depth, MIN_PIPELINES), MAX_FILE_BYTES // len(first))
    file = generator.with_name("pipelines")
    file.write_bytes(b"".join(load.pipelines(count, strings)))
    return Replay(generator, load, file, first)


def idle_seconds(cpus: Sequence[int]) -> float:
    lines = {words[0]: words for words in map(str.split, Path("/proc/stat").read_text().splitlines())}
    return sum(int(lines[f"cpu{cpu}"][4]) for cpu in cpus) / os.sysconf("SC_CLK_TCK")


class Contender:
    """Servers that are loaded together, each by the generators on the given CPUs."""

    def __init__(self, *targets: tuple[Server, int]) -> None:
        self.targets = targets
        self.servers = list(dict.fromkeys(server for server, _ in targets))
        self.generators: list[subprocess.Popen[bytes]] = []

    @contextmanager
    def connected(self, replay: Replay) -> Iterator[None]:
        with ExitStack() as stack:
            self.generators = []
            for server, cpu in self.targets:
                sizes = len(replay.first_pipeline), reply_bytes(server, replay.first_pipeline)
                words = replay.generator, server.port, CONNECTIONS // len(self.targets), replay.file, *sizes
                pipe = subprocess.PIPE
                generator = running(list(map(str, words)), [cpu], stdin=pipe, stdout=pipe, stderr=pipe)
                self.generators.append(stack.enter_context(generator))
            yield
        for server in self.servers:
            server.check_no_errors(replay.load.title)

    def run(self, seconds: float) -> int:
        """Returns the number of pipelines."""
        for generator in self.generators:
            assert generator.stdin
            os.write(generator.stdin.fileno(), b"%f\n" % seconds)
        total = 0
        for generator in self.generators:
            assert generator.stdout and generator.stderr
            if not (line := generator.stdout.readline()):
                raise BenchError(generator.stderr.read().decode().strip())
            total += int(line)
        return total

    def take_turn(self, load: Load, seconds: float) -> Sample:
        self.run(seconds * WARM_UP_SHARE)
        before = [server.usage() for server in self.servers]
        idle_before = idle_seconds(CPUS[:2])
        began = time.monotonic()
        requests = self.run(seconds) * load.depth
        elapsed = time.monotonic() - began
        idle = idle_seconds(CPUS[:2]) - idle_before
        cpu_ns = sum(server.usage().since(then).cpu_ns() for server, then in zip(self.servers, before, strict=True))
        for server in self.servers:
            server.await_replica()
        return {RATE: requests / elapsed / 1000, CPU: cpu_ns / requests / 1000, IDLE: 100 * idle / elapsed / 2}

    def settle(self, seconds: float, stack: ExitStack) -> int:
        """Lets the balancer choose under an unbroken load, and keeps its choice until `stack` closes."""
        server = self.servers[0]
        self.run(seconds)
        active = server.counters()["active_shards"]
        server.connection.ask("CONFIG", "SET", "shards-active", active)
        stack.callback(server.connection.ask, "CONFIG", "SET", "shards-active", 0)
        return active


class Arena:
    """The servers of one comparison. They hold the same data."""

    def __init__(self, options: Options, strings: int, stack: ExitStack) -> None:
        if len(CPUS) < 2:
            raise MissingError("it needs two CPUs")
        self.options, self.strings, self.stack = options, strings, stack
        self.generator = compile_generator(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-"))))
        self.contenders: dict[tuple[str, str], Contender] = {}

    def start(self, setup: Setup, cpus: Sequence[int]) -> Server:
        def preload(server: Server) -> None:
            server.connection.send_unanswered(data_set(self.strings))

        return self.stack.enter_context(start(setup, cpus, preload))

    def add(self, setup: Setup, *layouts: str) -> None:
        """Adds a program in some layouts. A server with one thread has its generator on the other CPU."""
        first, second = CPUS[:2]
        single = replace(setup, threads=int(setup.program.kind is Kind.BASALT))
        alone = self.start(single, [first])
        for layout in layouts:
            if layout == ONE:
                contender = Contender((alone, second))
            elif layout == ONE_SHARING:
                contender = Contender((alone, first), (alone, second))
            elif layout == PROCESSES:
                contender = Contender((alone, second), (self.start(single, [second]), first))
            else:
                pinned = replace(setup, threads=2).with_options("--pin", "yes")
                server = self.start(pinned if layout == TWO else setup, [first, second])
                contender = Contender((server, first), (server, second))
            self.contenders[setup.program.name, layout] = contender

    def measure(self, load: Load) -> dict[str, Results]:
        """Returns the rounds of each program in each layout."""
        replay = record(self.generator, load, self.strings)
        with ExitStack() as stack:
            turns = {}
            active = {}
            for (program, layout), contender in self.contenders.items():
                stack.enter_context(contender.connected(replay))
                if layout == DEFAULT:
                    active[program] = contender.settle(self.options.settle_seconds, stack)
                turns[f"{program}\n{layout}"] = partial(contender.take_turn, load, self.options.turn_seconds)
            results: dict[str, Results] = {}
            for name, samples in alternate(self.options.rounds, turns).items():
                program, layout = name.split("\n")
                chosen = {ACTIVE: active[program]} if layout == DEFAULT else {}
                results.setdefault(program, {})[layout] = [sample | chosen for sample in samples]
        return results


def series(samples: Sequence[Sample], figure: str) -> list[float]:
    return [sample[figure] for sample in samples]


def ratio(ours: Sequence[Sample], theirs: Sequence[Sample], figure: str) -> str:
    return format_ratio(series(ours, figure), series(theirs, figure))


def fastest(*candidates: list[Sample]) -> list[Sample]:
    return max(candidates, key=lambda samples: median(series(samples, RATE)))


def compare_shards(title: str, build: Program, options: Options, results: Results) -> Row:
    """Returns the columns that the measured layouts allow."""
    one, two = results[ONE], results[TWO]
    row = {
        "load": title,
        "build": build.name if len(options.builds) > 1 else "",
        "one shard: thousand/s": f"{median(series(one, RATE)):.0f}",
        "CPU µs": f"{median(series(one, CPU)):.2f}",
        "rate: two shards / one": ratio(two, one, RATE),
    }
    if processes := results.get(PROCESSES):
        row["rate: two shards / two processes"] = ratio(two, processes, RATE)
        row["CPU: two shards / two processes"] = ratio(two, processes, CPU)
    else:
        row["CPU: two shards / one"] = ratio(two, one, CPU)
    row[IDLE] = f"{median(series(two, IDLE)):.0f}"
    if default := results.get(DEFAULT):
        row["default: active shards"] = f"{default[0][ACTIVE]:.0f}"
        row["rate: default / better fixed count"] = ratio(default, fastest(results[ONE_SHARING], two), RATE)
    return row


def skips(options: Options, layout: str) -> bool:
    return any(pattern.search(layout) for pattern in options.skip)


def gains(options: Options, strings: int) -> Iterator[Row]:
    with ExitStack() as stack:
        arena = Arena(options, strings, stack)
        optional = [layout for layout in (PROCESSES, DEFAULT) if not skips(options, layout)]
        optional += [ONE_SHARING] if DEFAULT in optional else []
        for build in options.builds:
            arena.add(Setup(build), ONE, TWO, *optional)
        peers = [peer for peer in options.peers if not skips(options, peer.name)]
        for peer in peers:
            arena.add(Setup(peer), ONE)
        for load in (load for load in LOADS if options.selects(load.title)):
            results = arena.measure(load)
            for build in options.builds:
                row = compare_shards(load.title, build, options, results[build.name])
                if peers:
                    best = fastest(*(results[peer.name][ONE] for peer in peers))
                    row["one shard: rate ratio"] = ratio(results[build.name][ONE], best, RATE)
                yield row


def costs_of_writes(options: Options, strings: int) -> Iterator[Row]:
    for suffix, has_replica in ("with a replica", True), ("in a full cache", False):
        if not options.selects(title := f"{SET.title}, {suffix}"):
            continue
        with ExitStack() as stack:
            arena = Arena(options, strings, stack)
            for build in options.builds:
                arena.add(Setup(build, has_replica=has_replica), ONE, TWO)
            for contender in [] if has_replica else arena.contenders.values():
                connection = contender.servers[0].connection
                limit = int(int(connection.info("memory")["used_memory"]) * CACHED_SHARE)
                connection.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", limit)
            results = arena.measure(SET)
            yield from (compare_shards(title, build, options, results[build.name]) for build in options.builds)
