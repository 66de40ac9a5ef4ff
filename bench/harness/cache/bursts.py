"""A full cache in a control group, under bursts of many small or a few large requests and replies.

In `crowd`, 2000 clients each send 20 KB at once, during a full sync and saves. A node reduces its shards to fit: 63
run with `--limits 1152 --maxmemory 128mb`.
"""

import os
import selectors
import signal
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from itertools import product

from ..programs import BenchError, Program, ReplyError
from ..servers import HOST, Connection, Server, encode
from ..tables import Row, print_table
from .cgroups import IS_VERSION_2, confined
from .common import MIB, node, shards_name, verdict

PATIENCE_SECONDS = 300
# The values of the large requests and replies.
VALUE = "v" * 4000
LAST_REQUEST, LAST_REPLY = encode("PING"), b"+PONG\r\n"


@dataclass
class Exchange:
    """One client's progress in a burst."""

    client: Connection
    unsent: memoryview
    tail: bytes = b""
    has_failed: bool = False

    def advance(self, events: int) -> bool:
        """Sends and receives what the socket allows. Returns whether the exchange is over."""
        try:
            if events & selectors.EVENT_WRITE:
                self.unsent = self.unsent[self.client.socket.send(self.unsent) :]
            if events & selectors.EVENT_READ:
                if not (received := self.client.socket.recv(MIB)):
                    raise ConnectionError
                # No value contains a hyphen, so it is part of an error or a miss.
                self.has_failed |= b"-" in received and b"\n-" in (self.tail or b"\n") + received
                self.tail = (self.tail + received[-len(LAST_REPLY) :])[-len(LAST_REPLY) :]
        except ConnectionError:
            self.has_failed = True
            return True
        return self.tail == LAST_REPLY


def send_together(server: Server, requests: list[bytes]) -> int:
    """Sends each request from its own client, which reads at once. Returns how many were closed or got an error."""
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        exchanges = []
        for request in requests:
            client = stack.enter_context(closing(Connection(server.port)))
            client.ask("PING")
            exchanges.append(Exchange(client, memoryview(request + LAST_REQUEST)))
            selector.register(client.socket, selectors.EVENT_READ | selectors.EVENT_WRITE, exchanges[-1])
        while selector.get_map():
            if not (ready := selector.select(PATIENCE_SECONDS)):
                raise TimeoutError("no client makes progress")
            for key, events in ready:
                if key.data.advance(events):
                    selector.unregister(key.fileobj)
                elif not key.data.unsent:
                    selector.modify(key.fileobj, selectors.EVENT_READ, key.data)
    return sum(exchange.has_failed for exchange in exchanges)


def mgets(link: Connection, _round: int) -> list[bytes]:
    """100 clients each read 2 MB with one MGET."""
    keys = [f"item:{number}" for number in range(500)]
    link.send_unanswered(encode("SET", key, VALUE) for key in keys)
    return [encode("MGET", *keys)] * 100


def blocks(_link: Connection, round_number: int) -> list[bytes]:
    """16 clients each write 2.8 MB in one block."""
    sets = (b"".join(encode("SET", f"{round_number}:{client}:{n}", VALUE) for n in range(700)) for client in range(16))
    return [encode("MULTI") + commands + encode("EXEC") for commands in sets]


def collection(link: Connection, _round: int) -> list[bytes]:
    """100 clients each read the same hash of 4 MB."""
    link.send_unanswered(encode("HSET", "hash", field, VALUE) for field in range(1000))
    return [encode("HGETALL", "hash")] * 100


LARGE_BURSTS: dict[str, Callable[[Connection, int], list[bytes]]] = {
    burst.__name__: burst for burst in (mgets, blocks, collection)
}
BURSTS = ["crowd", *LARGE_BURSTS]


def fill(link: Connection, size: int, *set_options: str) -> None:
    value, key = os.urandom(size // 2).hex(), 0
    while link.info("stats")["evicted_keys"] == "0":
        link.send_unanswered(encode("SET", f"old:{key + number}", value, *set_options) for number in range(1000))
        key += 1000


def crowd(server: Server, replica: Server, options: Namespace, stack: ExitStack) -> int:
    """Each client sends two SETs and two GETs per round. Returns the number of clients that got an error."""
    value, key, link = os.urandom(options.size // 2).hex(), 0, server.connection
    connections = (Connection(server.port, timeout=PATIENCE_SECONDS) for _ in range(options.clients))
    clients = [stack.enter_context(closing(connection)) for connection in connections]
    failed = set()
    replica.connection.ask("REPLICAOF", HOST, server.port)
    for number in range(options.rounds):
        with suppress(ReplyError):
            link.ask("BGSAVE")
        # In every other round, all requests arrive while the node has no CPU.
        os.kill(server.pid, signal.SIGSTOP if number % 2 else signal.SIGCONT)
        for client in clients:
            key += 2
            with suppress(OSError):
                client.socket.sendall(b"".join(encode("SET", k, value) + encode("GET", k) for k in (key, key + 1)))
        os.kill(server.pid, signal.SIGCONT)
        for client in (client for client in clients for _ in range(4)):
            try:
                client.read_reply()
            except (OSError, ReplyError) as error:
                if str(error) != "$-1":
                    failed.add(client)
    return len(failed)


def send_bursts(burst: str, server: Server, options: Namespace) -> int:
    if requests := LARGE_BURSTS.get(burst):
        return sum(send_together(server, requests(server.connection, number)) for number in range(options.rounds))
    with node(server.setup.program, 1) as replica, ExitStack() as stack:
        return crowd(server, replica, options, stack)


def trial(build: Program, burst: str, mib: int, shards: int, options: Namespace) -> Row:
    settings = "--maxmemory", options.maxmemory, "--maxmemory-policy", "allkeys-lru"
    with confined(build, f"{mib}m", shards, *settings) as cache:
        link = cache.server.connection
        link.socket.settimeout(PATIENCE_SECONDS)
        info, before = {}, 0
        try:
            fill(link, options.size)
            before = cache.mib("VmRSS")
            failed = str(send_bursts(burst, cache.server, options))
            time.sleep(options.settle)
            info = link.info("everything")
        except (OSError, ReplyError) as error:
            failed = f"all: {type(error).__name__}"
        data_bytes = int(info.get("used_memory", 0)) - int(info.get("mem_not_counted_for_evict", 0))
        return {
            "burst": burst,
            "limit, MiB": str(mib),
            "shards": shards_name(shards),
            "active": info.get("active_shards", ""),
            "data, MiB": str(data_bytes // MIB or ""),
            "VmRSS before": str(before),
            "VmHWM, MiB": str(cache.mib("VmHWM") or ""),
            "VmRSS after": str(cache.mib("VmRSS") or ""),
            "saves": info.get("rdb_saves", ""),
            "full syncs": info.get("sync_full", ""),
            "kills": str(cache.kills()),
            "closed clients": info.get("evicted_clients", ""),
            "failed clients": failed,
            "goal": verdict(failed == "0" and info["evicted_clients"] == "0"),
        }


def bursts(build: Program, options: Namespace) -> list[Row]:
    """whether a node in a control group survives bursts and keeps its clients; needs root"""
    if not set(options.only) <= set(BURSTS):
        raise BenchError(f"--only takes these names: {','.join(BURSTS)}")
    cases = product(options.only, options.limits, options.shards)
    rows = [trial(build, burst, mib, shards, options) for burst, mib, shards in cases]
    return print_table(f"Bursts under cgroup v{1 + IS_VERSION_2}", rows)
