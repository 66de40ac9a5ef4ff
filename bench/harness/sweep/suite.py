"""Runs benchmark specifications on Basalt and its peers, and ranks them by CPU time over the better peer's.

Each specification gets new servers, which take turns of 0.06 s (`--seconds`), or up to eight times that for a long
mix of commands. The balancer stays on. `--settle 2` lets it choose under an unbroken load first.

The preload is cut to 20 000 keys or elements (`--keys`), and to fewer above 400 bytes per request. The key ranges
shrink by the same factor, which keeps the share of misses. A load without a preload keeps its range, so it mostly
creates keys. One thread drives at most 50 connections, each with its own seed. The ratios therefore say little about
memory latency or thousands of connections.

Skipped specifications are listed with the reason: a malformed file; an error reply from any server; a fixed number of
requests that the turns exceed; or the need for a cluster, replicas, `maxmemory`, a download or other generators.
"""

import hashlib
import re
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from statistics import geometric_mean

from ..comparisons import REDIS_AND_VALKEY, builds, cheapest, of_kind, peers
from ..comparisons import ratio as ratio_cell
from ..loads import ENDLESS_SECONDS, Generator, Load
from ..programs import BenchError, Kind, MissingError, ReplyError, running
from ..servers import HOST, Server, encode, start_empty, until
from ..tables import Row, print_table
from ..turns import Bench, Options, Series, Turn
from .specification import Client, Specification, read

# A turn of the usual length spans a few cycles of this many round trips. Longer cycles get longer turns.
SHORT_CYCLE_ROUND_TRIPS = 12
MAX_TURN_FACTOR = 8
# More frequent INFO commands would cost more than the preload.
PRELOAD_POLL_SECONDS = 0.015
WORST_LOADS = 10
MAX_COMMAND_CHARACTERS = 70


@dataclass(frozen=True)
class SpecifiedLoad(Load):
    client: Client = field(kw_only=True)

    @property
    def title(self) -> str:
        return "the load"

    @property
    def connections(self) -> int:
        return self.client.connections

    def arguments(self, port: int) -> list[str]:
        return [*self.client.arguments(), *f"-s {HOST} -p {port} --test-time {ENDLESS_SECONDS}".split()]

    def requests(self, kind: Kind, counted: Counter[str]) -> int:
        return self.client.served(counted)


@dataclass(frozen=True)
class Result:
    name: str
    client: Client
    peer: Series
    # The ratio of each of Basalt's setups, by name.
    ratios: dict[str, float]
    # Those ratios with their spreads.
    cells: Row

    def row(self) -> Row:
        mix = self.client.commands
        commands = (f"{times} x " * (times > 1) + shorten(one_line(text).replace("__", "")) for text, times in mix)
        return {
            "specification": self.name,
            **self.cells,
            "better peer": self.peer.name,
            "its CPU µs": f"{self.peer.median(Turn.cpu_us):.2f}",
            "connections": str(self.client.connections),
            "pipeline": str(self.client.pipeline),
            "commands": shorten("; ".join(commands), 2 * MAX_COMMAND_CHARACTERS),
        }


def select(folder: Path, only: Sequence[re.Pattern[str]], sample: int | None) -> list[Path]:
    """Returns the files to run. A sample depends only on the names, and a larger sample contains a smaller one."""
    try:
        paths = [path for path in folder.iterdir() if path.suffix in (".yml", ".yaml")]
    except OSError as error:
        raise BenchError(f"{folder}: {error.strerror}") from error
    if not paths:
        raise BenchError(f"{folder} has no .yml file; name the folder redis_benchmarks_specification/test-suites")
    if only and not (paths := [path for path in paths if any(pattern.search(name_of(path)) for pattern in only)]):
        raise BenchError(f"--only matches no specification in {folder}")
    return sorted(sorted(paths, key=lambda path: hashlib.sha256(bytes(Path(path.name))).digest())[:sample])


def run(options: Options, paths: Sequence[Path], max_keys: int) -> None:
    results: list[Result] = []
    skipped: list[Row] = []
    try:
        for number, path in enumerate(paths, 1):
            name = name_of(path)
            try:
                results.append(measure(options, name, read(path).scaled(max_keys)))
                outcome = " ".join(f"{ratio:.2f}" for ratio in results[-1].ratios.values())
            except MissingError:
                raise
            except (BenchError, ReplyError, OSError) as error:
                outcome = one_line(f"timed out: {error}" if isinstance(error, TimeoutError) else str(error))
                skipped.append({"specification": name, "reason": outcome})
            print(f"{number}/{len(paths)} {name}: {outcome}", file=sys.stderr)
    finally:
        # An interrupted sweep still reports what it has measured.
        report(results, skipped)
    if not results:
        raise BenchError("no specification could be measured")


def measure(options: Options, name: str, specification: Specification) -> Result:
    client = specification.client
    factor = min(max(1, client.cycle / client.pipeline / SHORT_CYCLE_ROUND_TRIPS), MAX_TURN_FACTOR)
    setups = builds(options, 0, 2) + peers(options, *REDIS_AND_VALKEY)
    load = SpecifiedLoad(name, (), (), generator=Generator.MEMTIER, may_miss=True, client=client)
    with ExitStack() as stack:
        bench = Bench(replace(options, turn_seconds=options.turn_seconds * factor), stack)
        for setup in setups:
            bench.servers[setup] = stack.enter_context(start_empty(setup, options.placement.servers))
            prepare(bench.servers[setup], specification, options.placement.load)
        measured = bench.measure(load, setups)
        for server in bench.servers.values():
            server.check_no_errors("the load")
            if client.requests and client.served(server.counters()) > client.requests:
                raise BenchError(f"its data lasts for only {client.requests} requests, fewer than the turns need")
    peer = cheapest(of_kind(measured, *REDIS_AND_VALKEY))
    assert peer
    ratios = {series.setup.name: series.ratio(peer, Turn.cpu_us) for series in of_kind(measured, Kind.BASALT)}
    cells = {series.setup.name: ratio_cell(series, peer, Turn.cpu_us) for series in of_kind(measured, Kind.BASALT)}
    return Result(name, client, peer, ratios, cells)


def prepare(server: Server, specification: Specification, load_cpus: Sequence[int]) -> None:
    for name, value in specification.directives.items():
        try:
            server.connection.ask("CONFIG", "SET", name, value)
        except ReplyError as error:
            raise BenchError(f"{server.setup.name} refuses the directive {name}: {error}") from error
    if specification.preload:
        preload(server, specification.preload, load_cpus)
    server.connection.send_unanswered(encode(*words) for words in specification.init_commands)
    server.check_no_errors("init_commands")
    server.connection.ask("CONFIG", "RESETSTAT")


def preload(server: Server, client: Client, cpus: Sequence[int]) -> None:
    target = f"-s {HOST} -p {server.port} -n {client.requests}".split()
    command = [Generator.MEMTIER.require(), *client.arguments(), *target]
    with (
        tempfile.TemporaryFile("w+", errors="replace") as log,
        running(command, cpus, stderr=log.fileno()) as generator,
    ):

        def has_ended() -> bool:
            time.sleep(PRELOAD_POLL_SECONDS)
            # memtier exits up to a second after its last reply.
            return generator.poll() is not None or client.served(server.counters()) == client.requests

        until(f"{server.setup.name} is preloaded", has_ended)
        log.seek(0)
        if generator.returncode:
            raise BenchError(f"memtier_benchmark has failed in the preload: {log.readline()}")
        server.check_no_errors("the preload", log.read())


def report(results: Sequence[Result], skipped: list[Row]) -> None:
    ranked = sorted(results, key=lambda result: -max(result.ratios.values()))
    print_table("CPU time over the better peer's, worst first", [result.row() for result in ranked])
    print_table("Skipped", skipped)
    means = []
    for server in results[0].ratios if results else ():
        ratios = sorted(((result.ratios[server], result.name) for result in results), reverse=True)
        worst = [{"specification": name, "CPU ratio": f"{ratio:.2f}"} for ratio, name in ratios[:WORST_LOADS]]
        if len(results) > WORST_LOADS:
            print_table(f"The worst loads of {server}", worst)
        mean = geometric_mean(ratio for ratio, _ in ratios)
        means.append({"server": server, "geometric mean": f"{mean:.2f}", "worst": worst[0]["CPU ratio"]})
    print_table(f"{len(results)} measured, {len(skipped)} skipped", means)


def name_of(path: Path) -> str:
    return path.stem.removeprefix("memtier_benchmark-")


def one_line(text: str) -> str:
    """Makes a text fit into a table's cell."""
    return " ".join(text.replace("|", " ").split())


def shorten(text: str, length: int = MAX_COMMAND_CHARACTERS) -> str:
    return text if len(text) <= length else f"{text[: length - 1]}…"
