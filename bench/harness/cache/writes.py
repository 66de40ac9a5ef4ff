"""Writes into a full cache: their CPU time by the size of the value, and their wait when `maxmemory` is halved."""

import subprocess
import time
from argparse import Namespace
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing
from statistics import median

from ..loads import Generator
from ..programs import BenchError, Kind, Program, find_peers
from ..servers import HOST, Connection, Server
from ..tables import Row, print_table
from .common import MIB, node, verdict

POLICY = "--maxmemory-policy", "allkeys-lru"
MANY_SHARDS = 63
MAX_EVICTION_FACTOR = 1.5
# Up to this size, a SET should take half of the better peer's CPU time.
SMALL_BYTES = 1024
MAX_REQUESTS_PER_TURN = 50_000
# The data of a full cache, in turns.
FILLING_TURNS = 3
WATCHED_SECONDS = 2


def peers() -> list[Program]:
    if found := [peer for peer in find_peers() if peer.kind is not Kind.POGOCACHE]:
        return found
    raise BenchError("no peer was found: set REDIS_SERVER or VALKEY_SERVER")


def data_bytes(server: Server) -> int:
    info = server.connection.info("memory")
    return int(info["used_memory"]) - int(info["mem_not_counted_for_evict"])


def cpu_us_per_set(server: Server, size: int) -> float:
    """Writes one turn of new keys."""
    requests = min(MAX_REQUESTS_PER_TURN, 128 * MIB // size)
    clients, pipeline = (16, 16) if size < 32 << 10 else (2, 1)
    shape = f"-h {HOST} -p {server.port} -q -t set -r 2000000000 -d {size} -n {requests} -c {clients} -P {pipeline}"
    calls, before = server.counters()["cmdstat_set"], server.usage()
    subprocess.run([Generator.REDIS.require(), *shape.split()], check=True, capture_output=True)
    server.await_idle()
    return server.usage().since(before).cpu_ns() / 1000 / (server.counters()["cmdstat_set"] - calls)


def measure_size(build: Program, size: int, rounds: int) -> Row:
    with ExitStack() as stack:
        setups = [(build, MANY_SHARDS), (build, MANY_SHARDS), (build, 0), *((peer, 0) for peer in peers())]
        servers = [stack.enter_context(node(program, shards, *POLICY)) for program, shards in setups]
        for server in servers:
            for _ in range(FILLING_TURNS):
                cpu_us_per_set(server, size)
            server.connection.ask("CONFIG", "SET", "maxmemory", data_bytes(server) * (99 if server is servers[0] else 1))
        turns = [[cpu_us_per_set(server, size) for server in servers] for _ in range(rounds)]
    growing, full, ours, *theirs = map(median, zip(*turns))
    ratio = ours / min(theirs)
    return {
        "value, bytes": str(size),
        "CPU µs": f"{ours:.1f}",
        "over the better peer": f"{ratio:.2f}",
        f"{MANY_SHARDS} shards, µs": f"{full:.1f}",
        "over no eviction": f"{full / growing:.2f}",
        "goal": verdict(ratio <= (0.5 if size <= SMALL_BYTES else 1) and full <= MAX_EVICTION_FACTOR * growing),
    }


def sizes(build: Program, options: Namespace) -> list[Row]:
    """CPU time per SET into a full cache, by the size of the value"""
    rows = [measure_size(build, size, options.rounds) for size in options.sizes]
    return print_table(f"SET into a full cache, medians of {options.rounds} turns", rows)


def longest_wait_ms(port: int, words: tuple[str, ...]) -> float:
    with closing(Connection(port)) as link:
        longest, end, key = 0.0, time.monotonic() + WATCHED_SECONDS, 0
        while (began := time.monotonic()) < end:
            key += 1
            link.ask(words[0], f"key:{key % 1000}", *words[1:])
            longest = max(longest, time.monotonic() - began)
            # The clients leave the CPUs to the server.
            time.sleep(0.001)
        return longest * 1000


def waits_after_halving(server: Server, keys: int) -> list[float]:
    server.connection.ask("CONFIG", "SET", "maxmemory", 0)
    server.connection.ask("DEBUG", "POPULATE", keys)
    half = data_bytes(server) // 2
    with ProcessPoolExecutor(2) as pool:
        # Unlike GET, STRLEN has no null reply for an evicted key.
        waits = pool.map(longest_wait_ms, [server.port] * 2, [("STRLEN",), ("SET", "x")])
        time.sleep(0.1)
        server.connection.ask("CONFIG", "SET", "maxmemory", half)
        longest = list(waits)
    server.connection.ask("CONFIG", "SET", "maxmemory", 0)
    return longest


def halving(build: Program, options: Namespace) -> list[Row]:
    """the longest waits of a read and a write after maxmemory is halved"""
    with ExitStack() as stack:
        setups = [(peers()[0], 0), *((build, shards) for shards in options.shards)]
        servers = [stack.enter_context(node(*setup, *POLICY, "--enable-debug-command", "yes")) for setup in setups]
        rounds = [[waits_after_halving(server, options.keys) for server in servers] for _ in range(options.rounds)]
    waits = [list(map(median, zip(*series))) for series in zip(*rounds)]
    rows = [
        {"server": server.setup.name, "read, ms": f"{read:.1f}", "write, ms": f"{write:.1f}"}
        | {"goal": "" if server is servers[0] else verdict(max(read, write) <= max(waits[0]))}
        for server, (read, write) in zip(servers, waits)
    ]
    return print_table(f"{options.keys} keys, medians of {options.rounds} rounds", rows)
