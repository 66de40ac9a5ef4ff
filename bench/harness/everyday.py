"""The loads of ordinary applications, on any number of builds beside Redis and Valkey.

Each scenario prints a table per load as soon as it is measured, and yields the builds' rows.
"""

import os
import signal
import socket
import ssl
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from statistics import median

from .comparisons import REDIS_AND_VALKEY, builds, peers
from .delays import distant_hosts, slow_syncs
from .hosts import group, replicated
from .loads import GET, KEY, MGET_8, MIXED, REPLICATED_SET, SET, SINGLE_SET, SYNCED_SET, Generator, Load
from .programs import BenchError, Kind
from .ratios import CPU, RATE, Results, Sample, alternate, is_reference, summarize
from .regressions.cases import make_certificate
from .runs import Outcome, run_benchmark, run_one_client, with_cpu
from .servers import HOST, VALUE, Server, Setup, free_port
from .tables import Row, print_table
from .turns import Bench, Turn

SINGLE_GET = replace(GET, pipeline=1)
SINGLE_MIX = replace(MIXED, pipeline=1, threads=1)
# Shares of the slowest server's peak.
SHARES = {"80 % of the peak": 0.8, "40 % of the peak": 0.4}
PEAK, ONE_CLIENT = "peak", "one client"
PACES = *SHARES, ONE_CLIENT
# The size of the first run, whose rate decides the size of the others.
TRIAL_REQUESTS = 2000
PEAK_ROUNDS = 3
# A run opens new connections. With fewer requests, their first ones would decide p99 and add to the CPU time.
MIN_REQUESTS_PER_CONNECTION = 200
KEYS_PER_FILL = 100
VALUE_SIZES = {"16 KB": 16_000, "64 KB": 64_000, "300 KB": 300_000, "1 MB": 1_000_000, "6 MB": 6_000_000}
# Fewer than a listener's backlog holds.
TLS_CLIENTS = 100
HANDSHAKE_RECORD = b"\x16"
# A ServerHello with this in place of its random bytes only asks for another hello.
RETRY_REQUEST = sha256(b"HelloRetryRequest").digest()


@dataclass(frozen=True)
class Target:
    """A primary, the other nodes whose CPU time counts, and the load that it gets."""

    server: Server
    load: Load
    others: Sequence[Server] = ()

    def run(self, bench: Bench, requests: float, rate: int = 0) -> Sample:
        load = replace(self.load, generator=Generator.VALKEY)
        count = max(load.connections, round(requests))
        run = partial(run_benchmark, self.server, load, bench.options.placement.load, count, rate)
        return with_cpu([self.server, *self.others], run)

    def run_alone(self, bench: Bench) -> Sample:
        run = partial(run_one_client, self.server, self.load, bench.options.turn_seconds)
        return with_cpu([self.server, *self.others], run)


def contenders(bench: Bench, threads: int = 0) -> list[Setup]:
    setups = builds(bench.options, threads) + peers(bench.options, *REDIS_AND_VALKEY, threads=threads)
    return [setup for setup in setups if not any(skip.search(setup.name) for skip in bench.options.skip)]


def report(title: str, results: Results) -> list[Row]:
    baseline = next((name for name in results if not is_reference(name)), "")
    rows = print_table(title, summarize(results, baseline))
    return [{"load": title} | row for row in rows if not is_reference(row["server"])]


def in_turns(bench: Bench, load: Load, setups: Sequence[Setup]) -> list[Row]:
    def sample(turn: Turn, shards: int) -> Sample:
        optional = {"replica's CPU µs": turn.replica_cpu_us(), "active shards": shards}
        return {CPU: turn.cpu_us(), RATE: turn.rate() / 1000} | {name: it for name, it in optional.items() if it}

    measured = bench.measure(load, setups)
    results = {own.setup.name: [sample(turn, own.active_shards) for turn in own.turns] for own in measured}
    return report(load.title, results)


def selected(bench: Bench, load: Load, paces: Sequence[str]) -> list[str]:
    return [pace for pace in paces if bench.options.selects(f"{load.title}, {pace}")]


def in_runs(bench: Bench, load: Load, targets: Sequence[Target], paces: Sequence[str]) -> Iterator[Row]:
    """Gives every target the same number of requests, at each pace."""
    rounds, seconds = bench.options.rounds, bench.options.turn_seconds

    def run_all(rounds: int, requests: float, rate: int = 0) -> Results:
        return alternate(rounds, {it.server.setup.name: partial(it.run, bench, requests, rate) for it in targets})

    def slowest(results: Results) -> float:
        return min((median(sample[RATE] for sample in own) * 1000 for own in results.values()), default=0)

    def size(rate: float) -> float:
        return max(rate * seconds, MIN_REQUESTS_PER_CONNECTION * load.connections)

    trial = slowest(run_all(1, TRIAL_REQUESTS))
    peaks = run_all(rounds if PEAK in paces else min(rounds, PEAK_ROUNDS), size(trial))
    for pace in paces:
        if pace == PEAK:
            results = peaks
        elif pace == ONE_CLIENT:
            results = alternate(rounds, {it.server.setup.name: partial(it.run_alone, bench) for it in targets})
        else:
            rate = round(SHARES[pace] * slowest(peaks))
            results = run_all(rounds, size(rate), rate)
        yield from report(f"{load.title}, {pace}", results)


def at_all_paces(bench: Bench, load: Load, setups: Sequence[Setup]) -> Iterator[Row]:
    yield from in_turns(bench, load, setups)
    if paces := selected(bench, load, PACES):
        yield from in_runs(bench, load, [Target(bench.server(setup), load) for setup in setups], paces)


def unpipelined(bench: Bench, *directives: str) -> Iterator[Row]:
    """Only the builds get the directives."""
    setups = [it.with_options(*directives) if it.program.kind is Kind.BASALT else it for it in contenders(bench)]
    yield from in_turns(bench, SINGLE_MIX, setups)
    for load in SINGLE_GET, SINGLE_SET:
        yield from at_all_paces(bench, load, setups)


def many_keys(bench: Bench, keys: int) -> Iterator[Row]:
    setups = contenders(bench)
    for server in map(bench.server, setups):
        # The reads complete a peer's incremental rehashing, which would otherwise count towards the load.
        for command, words in ("mset", (KEY, VALUE)), ("exists", (KEY,)):
            fill = Load("filling", (command, *words * KEYS_PER_FILL), (command,), 4, Generator.VALKEY)
            fill = replace(fill, connections_per_thread=1, keys=keys, overrides=("--sequential",))
            run_benchmark(server, fill, bench.options.placement.load, keys // KEYS_PER_FILL + 1)
        if int(server.connection.ask("DBSIZE")[0]) < keys:
            raise BenchError(f"{server.setup.name} holds fewer than {keys} keys")
    for load in SINGLE_GET, SINGLE_SET:
        yield from at_all_paces(bench, replace(load, keys=keys), setups)
    for load in GET, SET:
        yield from in_turns(bench, replace(load, keys=keys), setups)


def replica(bench: Bench) -> Iterator[Row]:
    setups = [replace(setup, has_replica=True) for setup in contenders(bench)]
    yield from at_all_paces(bench, REPLICATED_SET, setups)
    two_shards = [replace(it, threads=2) if it.program.kind is Kind.BASALT else it for it in setups]
    yield from in_turns(bench, replace(REPLICATED_SET, name="SET on two shards with one replica"), two_shards)


def always(bench: Bench) -> Iterator[Row]:
    launcher = bench.stack.enter_context(slow_syncs(2000))
    setups = [replace(setup, appendfsync="always") for setup in contenders(bench)]
    yield from at_all_paces(bench, SYNCED_SET, setups)
    slow = replace(SYNCED_SET, name="SET with 2 ms more per sync")
    yield from at_all_paces(bench, slow, [replace(setup, launcher=launcher) for setup in setups])


def quorum(bench: Bench) -> Iterator[Row]:
    """A peer has two replicas, and gets WAIT 1 in the same packet as each SET. CPU time is that of all three nodes."""
    setups = contenders(bench)
    nets = range(1, len(setups) + 1)
    for name, round_trip_seconds in ("SET in a group", 0), ("SET in a group with 1 ms of delay", 0.001):
        load = replace(SINGLE_SET, name=name)
        if paces := selected(bench, load, (PEAK, *PACES)):
            with ExitStack() as stack:
                if round_trip_seconds:
                    stack.enter_context(distant_hosts(nets, round_trip_seconds))
                targets = [start_three(stack, setup, net, load) for setup, net in zip(setups, nets, strict=True)]
                yield from in_runs(bench, load, targets, paces)


def start_three(stack: ExitStack, setup: Setup, net: int, load: Load) -> Target:
    if setup.program.kind is Kind.BASALT:
        nodes = stack.enter_context(group(setup.program, net))
    else:
        nodes = stack.enter_context(replicated(setup.program, net, 2))
        load = replace(load, words=(*load.words, ";", "wait", "1", "0"))
    primary = nodes.server(nodes.primary())
    # A member closes its clients when its role changes.
    primary.reconnect()
    primary.preload()
    primary.connection.ask("WAIT", 2, 0)
    return Target(primary, load, [server for server in map(nodes.server, nodes.hosts) if server is not primary])


def large_values(bench: Bench, data_bytes: int) -> Iterator[Row]:
    """Eight clients overwrite `data_bytes` of values, or add keys to a full cache of that size.

    Each round writes that amount. A turn of a fixed time would end in the middle of the values.
    """
    evicting = "--maxmemory", str(data_bytes), "--maxmemory-policy", "allkeys-lru"
    for name, size in VALUE_SIZES.items():
        for suffix, keys, directives in ("", data_bytes // size, ()), (" into a full cache", 2 * 10**9, evicting):
            shape = "-t", "set", "-d", str(size), "-r", str(keys)
            load = Load(f"SET of {name}{suffix}", (), ("set",), 1, connections_per_thread=8, overrides=shape)
            if not bench.options.selects(load.title):
                continue
            with ExitStack() as stack:
                fresh = Bench(bench.options, stack)
                setups = [setup.with_options(*directives) for setup in contenders(bench)]
                measures = {}
                for server in map(fresh.server, setups):
                    server.connection.ask("FLUSHALL")
                    target = Target(server, load)
                    target.run(bench, 3 * data_bytes / size)
                    measures[server.setup.name] = partial(target.run, bench, data_bytes / size)
                yield from report(load.title, alternate(bench.options.rounds, measures))


def connections(bench: Bench) -> Iterator[Row]:
    """Needs a private network namespace, where it turns off TIME_WAIT so that the generator does not run out of ports."""
    Path("/proc/sys/net/ipv4/tcp_max_tw_buckets").write_text("0")
    load = replace(SINGLE_GET, name="GET on a new connection", overrides=("-k", "0"))
    if paces := selected(bench, load, [PEAK]):
        yield from in_runs(bench, load, [Target(bench.server(setup), load) for setup in contenders(bench)], paces)
    certificate = make_certificate(bench.stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
    for title, leaves in ("TLS hello of a client that waits", False), ("TLS hello of a client that has left", True):
        measures = {}
        for setup in contenders(bench) if bench.options.selects(title) else ():
            port = free_port()
            server = bench.server(setup.with_options("--tls-port", str(port), "--tls-auth-clients", "no", *certificate))
            measures[setup.name] = partial(with_cpu, [server], partial(send_hellos, server, port, leaves))
        yield from report(title, alternate(bench.options.rounds, measures))


def send_hellos(server: Server, port: int, leaves: bool) -> Outcome:
    """The clients connect while the server is stopped, as if it were overloaded."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The default key share depends on OpenSSL's configuration. A server that wants another one signs nothing.
    context.set_ecdh_curve("prime256v1")
    output = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), output, server_hostname="bench").do_handshake()
    hello = output.read()
    with ExitStack() as stack:
        os.kill(server.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, server.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        clients = [stack.enter_context(socket.create_connection((HOST, port), 30)) for _ in range(TLS_CLIENTS)]
        for client in clients:
            client.sendall(hello)
        # The last client always waits. Its reply shows that the server has accepted all others.
        leaving = TLS_CLIENTS - 1 if leaves else 0
        for client in clients[:leaving]:
            client.close()
        os.kill(server.pid, signal.SIGCONT)
        for client in clients[leaving:]:
            answer = client.recv(64)
            if not answer.startswith(HANDSHAKE_RECORD) or RETRY_REQUEST in answer:
                raise BenchError(f"{server.setup.name} has not accepted the TLS hello")
    server.await_idle()
    return TLS_CLIENTS, {}


def two_threads(bench: Bench) -> Iterator[Row]:
    for load in SINGLE_GET, SINGLE_SET, GET, SET, MGET_8:
        yield from in_turns(bench, load, contenders(bench, 2))
