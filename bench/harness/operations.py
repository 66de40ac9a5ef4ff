"""What compare.py, replication.py and persistence.py share: options, data, and clients that run beside an operation."""

import argparse
import multiprocessing
import os
import shlex
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache, partial

from .loads import Load
from .programs import CPUS, BenchError, Program, forked, parse_build, running
from .ratios import P99, Sample, alternate, summarize
from .runs import percentiles
from .servers import KEY_PREFIX, VALUE, Connection, Server, Setup, encode, until
from .tables import Row, print_table

# The command for `fill` that writes the keys which the loads request.
STRINGS = f"SET {KEY_PREFIX}1%(n)012d {VALUE}"
COMMANDS_PER_WRITE = 200
# The `patience` for an operation on much data.
PATIENCE = 10
WORST = "worst µs"

Scenario = Callable[[argparse.Namespace], None]


def create_parser(description: str, scenarios: Sequence[Scenario]) -> argparse.ArgumentParser:
    """Returns a parser with a flag for each scenario, which adds it to `scenarios`."""

    def build(path: str) -> Program:
        return parse_build("Basalt", shlex.quote(path))

    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build", metavar="BINARY", type=build)
    add = parser.add_argument_group("scenarios").add_argument
    for it in scenarios:
        add(f"--{it.__name__.replace('_', '-')}", dest="scenarios", action="append_const", const=it, help=it.__doc__)
    return parser


def tabulate(title: str, rounds: int, measures: Mapping[str, Callable[[], Sample]]) -> list[Row]:
    return print_table(title, summarize(alternate(rounds, measures)))


def for_each(setups: Sequence[Setup], measure: Callable[[Setup], Sample]) -> dict[str, Callable[[], Sample]]:
    return {setup.name: partial(measure, setup) for setup in setups}


@contextmanager
def pinned(cpus: Sequence[int]) -> Iterator[None]:
    os.sched_setaffinity(0, cpus)
    try:
        yield
    finally:
        os.sched_setaffinity(0, CPUS)


def send_all(server: Server, count: int, command: Callable[[int], bytes]) -> None:
    for first in range(0, count, COMMANDS_PER_WRITE):
        numbers = range(first, min(count, first + COMMANDS_PER_WRITE))
        server.connection.socket.sendall(b"".join(map(command, numbers)))
        for _ in numbers:
            server.connection.read_reply()


def fill(server: Server, template: str, count: int) -> None:
    """Sends a command for each number `n` below `count`. In the template, `scattered` is a permutation of six digits."""
    words = template.encode().split()

    def fields(number: int) -> dict[bytes, int]:
        return {b"n": number, b"scattered": number * 618_033 % 10**6}

    @cache
    def encoded(digits: int) -> bytes:
        example = fields(10**digits - 1)
        return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word % example), word) for word in words)

    send_all(server, count, lambda number: encoded(len(str(number))) % fields(number))


def follow(replica: Server, primary: Server) -> None:
    """Waits for the end of a full sync."""
    replica.connection.ask("REPLICAOF", primary.setup.host, primary.port)
    until("the link is up", lambda: replica.connection.info("replication")["master_link_status"] == "up", PATIENCE)


@contextmanager
def loaded(server: Server, load: Load) -> Iterator[None]:
    before = server.counters()
    with running([load.generator.require(), *load.arguments(server.port)], CPUS):
        until("the load runs", lambda: load.requests(server.setup.program.kind, server.counters() - before) > 0)
        yield


def observe(server: Server, operation: Callable[[], object], *words: str) -> Sample:
    """Times an operation, while another client repeats the command `words` with pauses of 1 ms."""
    ours, theirs = multiprocessing.Pipe()

    def probe() -> None:
        link = Connection(server.port)
        request = encode(*words)
        waits: list[float] = []
        theirs.send("connected")
        while not theirs.poll(0.001) or not waits:
            began = time.perf_counter()
            link.socket.sendall(request)
            link.read_reply()
            waits.append(time.perf_counter() - began)
        theirs.send(percentiles(waits) | {WORST: max(waits) * 1e6})

    with forked(probe):
        theirs.close()
        try:
            ours.recv()
            began = time.monotonic()
            operation()
            seconds = time.monotonic() - began
            ours.send("stop")
            return {"seconds": seconds, **ours.recv()}
        except EOFError as error:
            raise BenchError(f"{server.setup.name} has not answered {words[0]}") from error


def observe_snapshot(server: Server, writers: Load, operation: Callable[[], object]) -> Sample:
    """Compares writes and memory during an operation with the second before. Memory includes a fork's copied pages."""

    def measure(work: Callable[[], object]) -> tuple[Sample, float]:
        sets = server.counters()["cmdstat_set"]
        sample = observe(server, work, "SET", "probe", VALUE)
        return sample, (server.counters()["cmdstat_set"] - sets) / sample["seconds"]

    with loaded(server, writers):
        before, usual_rate = measure(partial(time.sleep, 1))
        resident = server.status_bytes("VmRSS")
        # Resets VmHWM.
        (server.proc / "clear_refs").write_text("5")
        during, rate = measure(operation)
    peak = server.status_bytes("VmHWM") + int(server.connection.info()["rdb_last_cow_size"])
    return during | {
        "p99 before, µs": before[P99],
        "SETs / before": rate / usual_rate,
        "memory / before": peak / resident,
    }
