"""The load that fragments memory: values of shifting sizes under eviction, some hot keys, and slow readers.

Four pipelining writers replace the data again and again, with values from 30 bytes to 300 KB. A twentieth of the keys
is read and so stays, and twelve clients read large replies slowly.
"""

import random
import time
from collections import deque
from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing, suppress
from itertools import cycle

from ..servers import Connection, encode
from .common import BYTES_PER_WRITE, NUMBER, numbered

# Each phase writes values within a quarter of one of these sizes. The order has small and large steps both ways.
PHASE_VALUE_BYTES = (300, 1000, 3000, 10_000, 40, 100_000, 120, 30_000, 600, 240_000, 2000, 70)
SIZES_PER_PHASE = 8
# A key's cost beyond its value, roughly.
KEY_BYTES = 50
WRITERS = 4
HOT_EVERY = 20
# The hot keys of this many phases are read again, so that they keep the pages of their sizes in use.
HOT_PHASES = 6
# A slow reader asks for 10 MB, takes this much of it at a time, and gives way to a new reader after some seconds.
READER_KEYS = 1000
READER_VALUE = "r" * 1000
READER_REQUESTS = 10
READER_BYTES = 16 << 10
READER_PAUSE_SECONDS = 0.1
READER_LIFE_SECONDS = 5


class SlowReaders:
    def __init__(self, port: int, count: int) -> None:
        self.port, self.count = port, count
        self.connections: list[Connection] = []
        self.next_read = self.next_renewal = 0.0

    def close(self) -> None:
        while self.connections:
            self.connections.pop().close()

    def advance(self, control: Connection) -> None:
        now = time.monotonic()
        if self.count and now >= self.next_renewal:
            self.next_renewal = now + READER_LIFE_SECONDS
            self.close()
            keys = [f"slow:{number}" for number in range(READER_KEYS)]
            control.send_unanswered([b"".join(encode("SET", key, READER_VALUE) for key in keys)])
            self.connections = [Connection(self.port) for _ in range(self.count)]
            for reader in self.connections:
                reader.socket.sendall(encode("MGET", *keys) * READER_REQUESTS)
                reader.socket.setblocking(False)
        if now >= self.next_read:
            self.next_read = now + READER_PAUSE_SECONDS
            for reader in self.connections:
                # With `maxmemory-clients`, the node may close a reader.
                with suppress(BlockingIOError, ConnectionError):
                    reader.socket.recv(READER_BYTES)


def phase_writes(phase: int, value_bytes: int, total_bytes: int, hot: deque[tuple[int, int]]) -> Iterator[bytes]:
    """Yields the writes of one phase. `hot` has the number and the count of keys of earlier phases."""
    sizes = [random.randint(value_bytes * 3 // 4, value_bytes * 5 // 4) for _ in range(SIZES_PER_PHASE)]
    writes = [numbered("SET", f"{phase}:{NUMBER}", "v" * size) for size in sizes]
    # TOUCH counts as a use like GET, but the node does not copy a value for a reply that is turned off.
    touch = numbered("TOUCH", f"{phase}:{NUMBER}")
    keys, step = total_bytes // (value_bytes + KEY_BYTES), max(1, BYTES_PER_WRITE // (value_bytes + KEY_BYTES))
    earlier = [(numbered("TOUCH", f"{number}:{NUMBER}"), count // HOT_EVERY) for number, count in hot]
    for first in range(0, keys, step):
        last = min(first + step, keys)
        commands = [writes[key % SIZES_PER_PHASE] % key for key in range(first, last)]
        commands += [touch % key * 2 for key in range(first + -first % HOT_EVERY, last, HOT_EVERY)]
        for template, count in earlier:
            # Two passes over each earlier phase's hot keys.
            turns = range(2 * count * first // keys, 2 * count * last // keys)
            commands += [template % (turn % count * HOT_EVERY) for turn in turns]
        yield b"".join(commands)
    hot.append((phase, keys))


def churn(control: Connection, port: int, readers: int) -> Generator[int, None, None]:
    """Loads a node without end. Yields the current value size after each write, so that the caller can measure."""
    maxmemory = int(control.info("memory")["maxmemory"])
    hot: deque[tuple[int, int]] = deque(maxlen=HOT_PHASES)
    with ExitStack() as stack:
        writers = [stack.enter_context(closing(Connection(port))) for _ in range(WRITERS)]
        slow = stack.enter_context(closing(SlowReaders(port, readers)))
        for phase, value_bytes in enumerate(cycle(PHASE_VALUE_BYTES)):
            for writer in writers:
                writer.socket.sendall(encode("CLIENT", "REPLY", "OFF"))
            for requests, writer in zip(phase_writes(phase, value_bytes, maxmemory, hot), cycle(writers)):
                writer.socket.sendall(requests)
                slow.advance(control)
                yield value_bytes
            for writer in writers:
                writer.ask("CLIENT", "REPLY", "ON")
