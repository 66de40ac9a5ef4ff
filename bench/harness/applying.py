"""The scenario that measures how fast a replica applies a stream that has piled up.

The script is the primary, so every replica gets the same bytes and none waits for them.

The stream has no frames that shards could parse. A turn ends when the replica acknowledges the last of them. Rates
and CPU times are per command or block, and "serial CPU" is the part of the control executor. `COPY` stands for the
commands that may need keys of two shards together.
"""

import random
import socket
import time
from collections import Counter
from collections.abc import Callable

from .comparisons import REDIS_AND_VALKEY, builds, fastest, of_kind, peers, ratio
from .programs import BenchError
from .servers import (
    CONTROL,
    FIRST_KEY,
    HOST,
    KEY_PREFIX,
    KEYS,
    REPLY_TIMEOUT_SECONDS,
    VALUE,
    Setup,
    encode,
    preload_writes,
    start_empty,
    until,
)
from .tables import Row, print_table
from .turns import Bench, Series, Turn

SHARD_COUNTS = 1, 2
# A turn sends a stream of this size several times. One pass has about as many writes as there are keys.
STREAM_BYTES = 12 << 20
PASSES = 4
# A checksum of zero is not verified.
EMPTY_SNAPSHOT = b"REDIS0009\xff" + bytes(8)
GETACK = encode("REPLCONF", "GETACK", "*")


def random_key() -> str:
    return f"{KEY_PREFIX}{FIRST_KEY + random.randrange(KEYS)}"


def set_one() -> bytes:
    return encode("SET", random_key(), VALUE)


def block() -> bytes:
    return encode("MULTI") + set_one() + set_one() + set_one() + encode("EXEC")


def copy() -> bytes:
    source, destination = (f"{KEY_PREFIX}{FIRST_KEY + number}" for number in random.sample(range(KEYS), 2))
    return encode("COPY", source, destination, "REPLACE")


STREAMS: dict[str, Callable[[], bytes]] = {
    "SET": set_one,
    "MSET of 8 keys": lambda: encode("MSET", *(word for _ in range(8) for word in (random_key(), VALUE))),
    "MULTI with 3 SETs": block,
    "80 % SET, 20 % MULTI with 3 SETs": lambda: set_one() if random.randrange(5) else block(),
    "80 % SET, 20 % COPY": lambda: set_one() if random.randrange(5) else copy(),
}


class Replica:
    """A server that follows this script and holds all keys."""

    def __init__(self, bench: Bench, setup: Setup) -> None:
        stack = bench.stack
        with socket.create_server((HOST, 0)) as listener:
            listener.settimeout(REPLY_TIMEOUT_SECONDS)
            # The link is silent during the other servers' turns.
            options = "--replicaof", HOST, str(listener.getsockname()[1]), "--repl-timeout", "3600"
            self.server = stack.enter_context(start_empty(setup, bench.options.placement.servers, *options))
            self.link = stack.enter_context(listener.accept()[0])
        bench.servers[setup] = self.server
        self.link.settimeout(REPLY_TIMEOUT_SECONDS)
        self.link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input, self.offset = stack.enter_context(self.link.makefile("rb")), 0
        while (name := self.read_command()[0]) != b"PSYNC":
            self.link.sendall(b"+PONG\r\n" if name == b"PING" else b"+OK\r\n")
        self.link.sendall(b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (b"1" * 40, len(EMPTY_SNAPSHOT), EMPTY_SNAPSHOT))
        until("the replica is in sync", lambda: self.server.connection.info()["master_link_status"] == "up")
        self.apply(preload_writes())

    def read_command(self) -> list[bytes]:
        for line in self.input:
            if line.startswith(b"*"):
                return [self.input.read(int(self.input.readline()[1:]) + 2)[:-2] for _ in range(int(line[1:]))]
        raise BenchError(f"{self.server.setup.name} has closed the link to its primary")

    def apply(self, pieces: list[bytes]) -> None:
        """Sends a part of the stream, and waits until the replica has applied it."""
        for piece in *pieces, GETACK:
            self.link.sendall(piece)
            self.offset += len(piece)
        while int(self.read_command()[2]) < self.offset - len(GETACK):
            pass

    def take_turn(self, stream: bytes, units: int) -> Turn:
        before, began = self.server.usage(), time.monotonic()
        self.apply([stream] * PASSES)
        seconds, usage = time.monotonic() - began, self.server.usage().since(before)
        self.server.check_no_errors("its primary")
        return Turn(units * PASSES, seconds, Counter(), usage, None, [])


def apply(bench: Bench) -> None:
    """the rate at which a replica applies a stream that has piled up"""
    rates(bench, peers(bench.options, *REDIS_AND_VALKEY))


def rates(bench: Bench, others: list[Setup]) -> list[Row]:
    options, rows = bench.options, []
    titles = [title for title in STREAMS if options.selects(title)]
    setups = [*builds(options, *SHARD_COUNTS), *others] if titles else []
    replicas = [Replica(bench, setup) for setup in setups if not any(skip.search(setup.name) for skip in options.skip)]
    for title in titles:
        stream, units = generate(STREAMS[title])
        results = [Series(replica.server.setup, replica.server.setup.threads, []) for replica in replicas]
        for number in range(options.rounds):
            for replica, series in list(zip(replicas, results, strict=True))[:: -1 if number % 2 else 1]:
                series.turns.append(replica.take_turn(stream, units))
        reference = fastest(of_kind(results, *REDIS_AND_VALKEY))
        rows += [{"stream": title} | figures(series, reference) for series in results]
    return print_table("Commands or blocks that a replica applies", rows)


def generate(unit: Callable[[], bytes]) -> tuple[bytes, int]:
    stream, units = bytearray(), 0
    while len(stream) < STREAM_BYTES:
        stream += unit()
        units += 1
    return bytes(stream), units


def figures(series: Series, reference: Series | None) -> Row:
    return {
        "replica": series.name,
        "thousand/s": f"{series.median(Turn.rate) / 1000:.0f}",
        "rate ratio": ratio(series, reference, Turn.rate),
        "CPU µs": f"{series.median(Turn.cpu_us):.2f}",
        "serial CPU µs": f"{series.median(lambda turn: turn.cpu_us(CONTROL)):.3f}" if series.active_shards else "",
    }
