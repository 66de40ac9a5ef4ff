"""The clients' counterpart: publishes to their channels, fills their queues and changes the value that they cache.

It finds a new primary at once, so a client that receives nothing is itself at fault. Its first write on a primary
defines the moment from which that primary serves.
"""

import itertools
import threading
import time
from contextlib import suppress

from group_writers import Connection, ErrorReply, wait

from .deployment import Deployment

TICK_SECONDS = 0.2
SEARCH_SECONDS = 0.01
REPLY_SECONDS = 1
# The value changes rarely enough that most reads come from the client's cache.
TICKS_PER_VERSION = 4
# KEYS are the cached value, the shard channel and the queues. ARGV are the version, the tick and the channel.
SCRIPT = """#!lua
if redis.call('GET', KEYS[1]) ~= ARGV[1] then redis.call('SET', KEYS[1], ARGV[1]) end
redis.call('SPUBLISH', KEYS[2], ARGV[2])
redis.call('PUBLISH', ARGV[3], ARGV[2])
for i = 3, #KEYS do redis.call('RPUSH', KEYS[i], ARGV[2]) end
"""


class Feeder(threading.Thread):
    def __init__(self, servers: Deployment, prefix: str, queues: list[str]) -> None:
        super().__init__(daemon=True)
        self.servers = servers
        self.channel = prefix + "news"
        self.keys = [prefix + name for name in ("version", "shard-news", *queues)]
        self.acknowledged: list[tuple[float, int, str]] = []
        # An old primary may hang, forward writes or take writes that it will lose.
        self.avoided: str | None = None
        self.is_over = threading.Event()
        self.start()

    def run(self) -> None:
        ticks = itertools.count()
        while not self.is_over.is_set():
            for host in self.servers.hosts:
                if self.is_over.wait(SEARCH_SECONDS) or host == self.avoided:
                    continue
                with suppress(OSError, ErrorReply):
                    node = self.servers.connect(host, REPLY_SECONDS)
                    while host != self.avoided and not self.is_over.is_set() and node.call("ROLE")[0] == "master":
                        self.feed(node, host, next(ticks))
                        time.sleep(TICK_SECONDS)

    def feed(self, node: Connection, host: str, tick: int) -> None:
        version = tick // TICKS_PER_VERSION
        node.call("EVAL", SCRIPT, str(len(self.keys)), *self.keys, str(version), str(tick), self.channel)
        self.acknowledged.append((time.monotonic(), tick, host))

    def await_primary(self, since: float, other_than: str | None = None) -> float:
        """Returns the moment of the first write that a primary has acknowledged after `since`."""

        def moments() -> list[float]:
            return [moment for moment, _, host in self.acknowledged if moment > since and host != other_than]

        wait("a primary serves", moments)
        return moments()[0]

    def primary(self) -> str:
        self.await_primary(time.monotonic())
        return self.acknowledged[-1][2]

    def version_at(self, moment: float) -> int:
        return next((tick for at, tick, _ in reversed(self.acknowledged) if at <= moment), 0) // TICKS_PER_VERSION
