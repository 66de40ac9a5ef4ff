"""The latency of small requests to a full cache in a control group, beside clients that read or send slowly."""

import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import product

from ..programs import Program
from ..servers import Connection, encode
from ..tables import Row, print_table
from .bursts import fill
from .cgroups import confined
from .common import shards_name, verdict

GOAL_MS = 50
PATIENCE_SECONDS = 60
# A slow client moves this much in each step, which makes 1 MB/s.
STEP_BYTES = 50_000
STEP_SECONDS = 0.05
PROBE_PAUSE_SECONDS = 0.002
VALUE = "v" * 4000
SMALL_KEYS = [f"small:{number}" for number in range(500)]
PROBES: dict[str, list[bytes]] = {
    "GET": [encode("GET", SMALL_KEYS[0])],
    "MGET": [encode("MGET", *SMALL_KEYS)],
    "DEL": [encode("DEL", *(f"none:{number}" for number in range(3000)))],
    "SET": [encode("SET", "probe", "p" * 5000)],
    "script": [encode("EVAL", "return redis.call('GET', KEYS[1])", 1, SMALL_KEYS[1])],
    "block": [encode("MULTI"), encode("INCR", "counter"), encode("GET", SMALL_KEYS[2]), encode("EXEC")],
}


def one_reader(link: Connection) -> list[bytes]:
    """One client reads an MGET reply of 10 MB."""
    keys = [f"item:{number}" for number in range(2500)]
    link.send_unanswered(encode("SET", key, VALUE) for key in keys)
    return [encode("MGET", *keys)]


def readers(link: Connection) -> list[bytes]:
    """40 clients read a hash of 4 MB."""
    link.send_unanswered(encode("HSET", "hash", field, VALUE) for field in range(1000))
    return [encode("HGETALL", "hash")] * 40


def uploads(_link: Connection) -> list[bytes]:
    """20 clients send a value of 6 MB."""
    return [encode("SET", "upload", VALUE * 1500, "EX", 9999)] * 20


def blocks(_link: Connection) -> list[bytes]:
    """20 clients send a block of 2 MB."""
    commands = b"".join(encode("SET", f"block:{number}", VALUE, "EX", 9999) for number in range(500))
    return [encode("MULTI") + commands + encode("EXEC")] * 20


LOADS: list[Callable[[Connection], list[bytes]]] = [one_reader, readers, uploads, blocks]


@contextmanager
def slow_clients(port: int, requests: list[bytes]) -> Iterator[None]:
    """Sends each request from its own client, and reads the replies, in small steps."""
    is_over = threading.Event()

    def run(clients: list[Connection]) -> None:
        unsent = [memoryview(request) for request in requests]
        while not is_over.wait(STEP_SECONDS):
            for index, client in enumerate(clients):
                with suppress(OSError):
                    unsent[index] = unsent[index][client.socket.send(unsent[index][:STEP_BYTES]) :]
                with suppress(OSError):
                    client.socket.recv(STEP_BYTES)

    with ExitStack() as stack:
        clients = [stack.enter_context(closing(Connection(port))) for _ in requests]
        for client in clients:
            client.socket.setblocking(False)
        thread = threading.Thread(target=run, args=[clients])
        thread.start()
        stack.callback(thread.join)
        stack.callback(is_over.set)
        yield


def probe(link: Connection, seconds: float) -> dict[str, list[float]]:
    """Sends the small requests in turn. Returns the sorted latencies of each in milliseconds."""
    latencies: dict[str, list[float]] = {name: [] for name in PROBES}
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for name, commands in PROBES.items():
            began = time.monotonic()
            link.socket.sendall(b"".join(commands))
            for _ in commands:
                link.read_reply()
            latencies[name].append((time.monotonic() - began) * 1000)
        time.sleep(PROBE_PAUSE_SECONDS)
    return {name: sorted(values) for name, values in latencies.items()}


def trial(build: Program, load: Callable[[Connection], list[bytes]], mib: int, shards: int, seconds: float) -> Row:
    with confined(build, f"{mib}m", shards, "--maxmemory", "75%", "--maxmemory-policy", "volatile-lru") as cache:
        link = cache.server.connection
        link.socket.settimeout(PATIENCE_SECONDS)
        link.send_unanswered(encode("SET", key, "s" * 20) for key in SMALL_KEYS)
        requests = load(link)
        fill(link, len(VALUE), "EX", "9999")
        with slow_clients(cache.server.port, requests):
            latencies = probe(link, seconds)
        p99 = {name: values[len(values) * 99 // 100] for name, values in latencies.items()}
        return {
            "slow clients": load.__name__.replace("_", " "),
            "limit, MiB": str(mib),
            "shards": shards_name(shards),
            **{f"p99 of {name}, ms": f"{ms:.1f}" for name, ms in p99.items()},
            "longest, ms": f"{max(values[-1] for values in latencies.values()):.0f}",
            "closed clients": link.info("stats")["evicted_clients"],
            "goal": verdict(max(p99.values()) < GOAL_MS),
        }


def slow(build: Program, options: Namespace) -> list[Row]:
    """the latency of small requests beside slow readers and senders, in a control group; needs root"""
    cases = product(LOADS, options.limits, options.shards)
    rows = [trial(build, load, mib, shards, options.seconds) for load, mib, shards in cases]
    return print_table("Small requests beside slow clients", rows)
