"""Loads servers that run side by side in short alternating turns, and records what each turn cost.

Each server has its own generator, which stays connected and is stopped by a signal between turns. Counters are read
only while the generator is stopped and the server is idle, so the requests and the CPU time of a turn match.

A turn should span many round trips, so raise --seconds for loads below about 100 000 requests per second at 200
connections and pipeline 16. Percentiles, and the split into user and system time, pool all rounds.
"""

import os
import random
import re
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from statistics import median

from .loads import CHANNEL, Load
from .programs import BenchError, Kind, Placement, Program, ReplyError, running
from .servers import FIRST_KEY, KEY_PREFIX, KEYS, Connection, Server, Setup, Usage, start, until

# The part of a turn's length for which the load runs unmeasured first, to refill the CPU's caches.
WARM_UP_SHARE = 1 / 3
PROBE_PAUSE_SECONDS = 0.0005


@dataclass(frozen=True)
class Turn:
    requests: int
    seconds: float
    counted: Counter[str]
    usage: Usage
    replica_usage: Usage | None
    probe_seconds: list[float]

    def rate(self) -> float:
        return self.requests / self.seconds

    def cpu_us(self, thread_pattern: str = "") -> float:
        return self.usage.cpu_ns(thread_pattern) / 1000 / self.requests

    def replica_cpu_us(self, thread_pattern: str = "") -> float:
        return self.replica_usage.cpu_ns(thread_pattern) / 1000 / self.requests if self.replica_usage else 0


Figure = Callable[[Turn], float]


@dataclass(frozen=True)
class Series:
    """One server's turns under one load, one for each round."""

    setup: Setup
    active_shards: int
    turns: list[Turn]

    @property
    def name(self) -> str:
        is_default = self.active_shards and not self.setup.threads
        return f"{self.setup.name}, default ({self.active_shards} active)" if is_default else self.setup.name

    def median(self, figure: Figure) -> float:
        return median(map(figure, self.turns))

    def probe_ms(self, percent: int) -> float:
        probes = sorted(seconds for turn in self.turns for seconds in turn.probe_seconds)
        return probes[len(probes) * percent // 100] * 1000

    def ratio(self, other: "Series", figure: Figure) -> float:
        return median(figure(ours) / figure(theirs) for ours, theirs in zip(self.turns, other.turns, strict=True))


class LoadedServer:
    """A server with its generator."""

    def __init__(self, server: Server, load: Load, generator: subprocess.Popen[bytes], errors: Callable[[], str]):
        self.server, self.load, self.generator, self.errors = server, load, generator, errors
        self.nodes = [server, server.replica] if server.replica else [server]

    def check_generator(self) -> None:
        if self.generator.poll() is not None:
            raise BenchError(f"{self.load.title} on {self.server.setup.name}: the generator ended.\n{self.errors()}")

    def await_connections(self) -> None:
        def is_connected() -> bool:
            self.check_generator()
            return self.server.counters()["connected_clients"] > self.load.connections + self.load.subscribers

        until("the generator connects", is_connected)

    def run(self, seconds: float, wait: Callable[[float], None] = time.sleep) -> float:
        """Lets the generator run, and returns how long the server took to serve its requests."""
        began = time.monotonic()
        self.generator.send_signal(signal.SIGCONT)
        with self.server.suspended_control() if self.server.setup.saturates_control else nullcontext():
            wait(seconds)
            self.generator.send_signal(signal.SIGSTOP)
        self.check_generator()
        os.waitid(os.P_PID, self.generator.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        self.server.connection.ask("PING")
        elapsed = self.server.await_idle() - began
        if self.server.replica:
            self.server.replica.await_idle()
            self.server.await_replica()
        return elapsed

    def take_turn(self, seconds: float, with_probe: bool) -> Turn:
        probes: list[float] = []
        self.run(seconds * WARM_UP_SHARE)
        counters_before = self.server.counters()
        before = [node.usage() for node in self.nodes]
        elapsed = self.run(seconds, (lambda length: probes.extend(self.probe(length))) if with_probe else time.sleep)
        usage, *replica = (node.usage().since(then) for node, then in zip(self.nodes, before, strict=True))
        counted = self.server.counters() - counters_before
        counted.subtract({"cmdstat_get": len(probes), "keyspace_hits": len(probes)})
        if counted["total_error_replies"]:
            self.server.check_no_errors(self.load.title, self.errors())
        requests = self.load.requests(self.server.setup.program.kind, counted)
        self.load.check(self.server.setup.name, requests, counted)
        return Turn(requests, elapsed, counted, usage, replica[0] if replica else None, probes)

    def probe(self, seconds: float) -> Iterator[float]:
        """Yields the latencies of single GETs."""
        end = time.perf_counter() + seconds
        while time.perf_counter() < end:
            time.sleep(PROBE_PAUSE_SECONDS)
            key = f"{KEY_PREFIX}{FIRST_KEY + random.randrange(KEYS)}"
            began = time.perf_counter()
            # A full cache may lack the key. The turn's counters show errors and unexpected misses.
            with suppress(ReplyError):
                self.server.connection.ask("GET", key)
            yield time.perf_counter() - began


@dataclass(frozen=True)
class Options:
    builds: list[Program]
    peers: list[Program]
    placement: Placement
    shard_counts: list[int]
    rounds: int
    turn_seconds: float
    settle_seconds: float
    only: list[re.Pattern[str]]
    skip: list[re.Pattern[str]]

    def selects(self, title: str) -> bool:
        return not self.only or any(pattern.search(title) for pattern in self.only)


class Bench:
    """Measures loads. It starts a server when a load first needs it, and stops all servers when `stack` closes."""

    def __init__(self, options: Options, stack: ExitStack) -> None:
        self.options, self.stack = options, stack
        self.servers: dict[Setup, Server] = {}

    def measure(self, load: Load, setups: Sequence[Setup], with_probe: bool = False) -> list[Series]:
        """Returns a series for each server that is selected and can run the load, or none if the load is left out."""
        options = self.options
        if not options.selects(load.title):
            return []
        if not (generator := load.generator.path()):
            variable, file, _ = load.generator.value
            print(f"Not measured: {load.title} ({file} is not on the path and {variable} is not set)\n")
            return []
        setups = [setup for setup in setups if not any(pattern.search(setup.name) for pattern in options.skip)]
        servers = [self.server(setup) for setup in setups if load.runs_on(setup.program.kind)]
        with ExitStack() as stack:
            pairs = []
            for server in servers:
                loaded = stack.enter_context(self.attach(server, load, generator))
                pairs.append((loaded, Series(server.setup, self.settle(loaded, stack), [])))
            for number in range(options.rounds):
                for loaded, series in pairs[:: -1 if number % 2 else 1]:
                    series.turns.append(loaded.take_turn(options.turn_seconds, with_probe))
        return [series for _, series in pairs]

    def server(self, setup: Setup) -> Server:
        if setup not in self.servers:
            self.servers[setup] = self.stack.enter_context(start(setup, self.options.placement.servers))
        return self.servers[setup]

    @contextmanager
    def attach(self, server: Server, load: Load, generator: str) -> Iterator[LoadedServer]:
        """Connects the load's subscribers and its generator, and stops the generator."""
        cpus = self.options.placement.load
        until("earlier clients have left", lambda: server.counters()["connected_clients"] == 1)
        with ExitStack() as stack:
            for _ in range(load.subscribers):
                subscriber = stack.enter_context(closing(Connection(server.port)))
                subscriber.ask("SUBSCRIBE", CHANNEL)
                subscriber.socket.setblocking(True)
                stack.enter_context(running(["cat"], cpus, stdin=subscriber.socket.fileno()))
            log = stack.enter_context(tempfile.TemporaryFile("w+", errors="replace"))

            def errors() -> str:
                log.seek(0)
                return log.read()[-1000:]

            command = [generator, *load.arguments(server.port)]
            process = stack.enter_context(running(command, cpus, stderr=log.fileno()))
            loaded = LoadedServer(server, load, process, errors)
            loaded.await_connections()
            loaded.run(0)
            yield loaded

    def settle(self, loaded: LoadedServer, stack: ExitStack) -> int:
        """Returns the number of active shards, or 0 for a peer.

        The balancer would take each turn for a new load. So a default Basalt first gets the load without a break, and
        keeps the number that it has chosen until `stack` closes.
        """
        server = loaded.server
        if server.setup.program.kind is not Kind.BASALT or server.setup.threads or not self.options.settle_seconds:
            return server.counters()["active_shards"]
        configured = server.connection.ask("CONFIG", "GET", "shards-active")[1]
        loaded.run(self.options.settle_seconds)
        active = server.counters()["active_shards"]
        server.connection.ask("CONFIG", "SET", "shards-active", active)
        stack.callback(server.connection.ask, "CONFIG", "SET", "shards-active", configured)
        return active
