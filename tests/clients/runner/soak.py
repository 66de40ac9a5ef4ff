"""The parts of the event `soak`: a full cache, a load that checks every value, and the levels that must not rise.

BASALT_SOAK_FAILOVERS and BASALT_SOAK_PERIOD (in seconds) shorten the run.
"""

import hashlib
import os
import random
import statistics
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from group_writers import Connection, ErrorReply

from .deployment import PASSWORD, PRIMARY_PORT, Deployment
from .feeder import REPLY_SECONDS, Feeder

# The run is judged in thirds.
FAILOVERS = max(3, int(os.environ.get("BASALT_SOAK_FAILOVERS", "24")))
PERIOD_SECONDS = float(os.environ.get("BASALT_SOAK_PERIOD", "300"))

MAXMEMORY_BYTES = 256 << 20
# With a mean of 5.7 kB, the keys need four times the memory, so that eviction never ends.
KEYS = 200_000
HOT_KEYS = 16
VALUE_BYTES = [64] * 8 + [256] * 8 + [1024] * 4 + [4096] * 2 + [16384, 106_496]
WRITERS = 4
PAUSE_SECONDS = 0.005
MIN_HIT_RATIO = 0.25
FAILOVER_ERRORS = ("NOQUORUM", "READONLY", "MASTERDOWN", "LOADING")
MAX_GROWTH = 1.1
# The time that a node gets to free deleted values and to shrink its tables.
SHRINK_SECONDS = 10


def value_of(number: int, version: int) -> str:
    """No part of a value repeats, so that misplaced bytes show."""
    source = hashlib.shake_128(f"{number} {version}".encode())
    return f"{version} {source.hexdigest(VALUE_BYTES[source.digest(1)[0] % len(VALUE_BYTES)] // 2)}"


def is_hash(number: int) -> bool:
    return number % 3 == 0


def is_permanent(number: int) -> bool:
    """Such a key has no expiry, so it is never evicted, like the keys that the clients' audit reads."""
    return number % 97 == 0


class LookAside:
    """Writers read their own keys, store those that are missing, and replace some. Readers use every primary port.

    A value must be whole, and its version must lie between the last one acknowledged and the last one sent.
    """

    def __init__(self, servers: Deployment, feeder: Feeder) -> None:
        self.servers = servers
        self.feeder = feeder
        self.acknowledged = [0] * KEYS
        self.sent = [0] * KEYS
        self.wrong: list[str] = []
        self.checked = 0
        self.is_over = threading.Event()
        # The outcomes of each thread's reads since the last check.
        self.reads: dict[threading.Thread, Counter[str]] = {}

    def start(self) -> None:
        """Fills the cache, and starts the threads."""
        for host in self.servers.hosts:
            self.servers.ask(host, f"CONFIG SET maxmemory {MAXMEMORY_BYTES} maxmemory-policy volatile-lru")
        node = self.servers.connect(self.feeder.primary())
        evicted = node.info("stats")["evicted_keys"]
        for number in range(KEYS):
            self.store(node, number)
            if number % 1000 == 0 and node.info("stats")["evicted_keys"] != evicted:
                break
        jobs: list[tuple[Callable[[], Connection], Callable[[Connection], None]]] = []
        jobs += [(self.connect_to_primary, partial(self.write, index)) for index in range(WRITERS)]
        jobs += [(partial(self.connect_to_port, host), self.read_hot_key) for host in self.servers.hosts]
        self.is_over.clear()
        self.reads = {threading.Thread(target=self.repeat, args=job, daemon=True): Counter() for job in jobs}
        for thread in self.reads:
            thread.start()

    def stop(self) -> None:
        self.is_over.set()
        for thread in self.reads:
            thread.join()
        assert not self.wrong, self.wrong[:10]

    def measure_empty(self) -> float:
        """Stops, deletes the cached keys, and returns the MiB that the members still use. Eviction would hide a leak."""
        self.stop()
        node = self.servers.connect(self.feeder.primary())
        for first in range(0, KEYS, 1000):
            node.call("DEL", *(f"soak:{number}" for number in range(first, first + 1000) if not is_permanent(number)))
        time.sleep(SHRINK_SECONDS)
        # The permanent keys change their sizes.
        sizes = (node.call("MEMORY", "USAGE", f"soak:{number}") for number in range(KEYS) if is_permanent(number))
        permanent = sum(int(size or 0) for size in sizes)
        used = [int(self.servers.connect(host).info("memory")["used_memory"]) for host in self.servers.hosts]
        mib = sum(bytes_used - permanent for bytes_used in used) / (1 << 20)
        print(f"without the cached keys, the members use {mib:.1f} MiB", flush=True)
        return mib

    def check(self) -> None:
        assert not self.wrong, self.wrong[:10]
        for thread, reads in self.reads.items():
            assert thread.is_alive() and reads["hit"] > MIN_HIT_RATIO * reads.total(), f"{thread.name} has {reads}"
            self.checked += reads["hit"]
            reads.clear()

    def connect_to_primary(self) -> Connection:
        return self.servers.connect(self.feeder.primary(), REPLY_SECONDS)

    def connect_to_port(self, host: str) -> Connection:
        return Connection(host, PRIMARY_PORT, PASSWORD, self.servers.tls, REPLY_SECONDS)

    def repeat(self, connect: Callable[[], Connection], visit: Callable[[Connection], None]) -> None:
        """Keeps a connection until it fails, so that the replies of a former primary are checked too."""
        while not self.is_over.wait(PAUSE_SECONDS):
            try:
                node = connect()
                while not self.is_over.wait(PAUSE_SECONDS):
                    visit(node)
            except ErrorReply as error:
                if not str(error).startswith(FAILOVER_ERRORS):
                    self.wrong.append(str(error))
            except OSError:
                continue

    def write(self, index: int, node: Connection) -> None:
        # Low numbers are hot.
        number = int(random.random() ** 3 * KEYS / WRITERS) * WRITERS + index
        if not self.read(node, number) or number < HOT_KEYS or random.random() < 0.1:
            self.store(node, number)

    def read_hot_key(self, node: Connection) -> None:
        self.read(node, random.randrange(HOT_KEYS))

    def read(self, node: Connection, number: int) -> bool:
        key = f"soak:{number}"
        oldest = self.acknowledged[number]
        value = node.call("HGET", key, "value") if is_hash(number) else node.call("GET", key)
        versions = range(oldest, self.sent[number] + 1)
        self.reads[threading.current_thread()]["miss" if value is None else "hit"] += 1
        if value is None:
            if is_permanent(number) and oldest > 0:
                self.wrong.append(f"{key} is lost")
        elif not any(value == value_of(number, version) for version in versions):
            self.wrong.append(f"{key} is {value[:40]!r}, and should have a version in {versions}")
        return value is not None

    def store(self, node: Connection, number: int) -> None:
        key = f"soak:{number}"
        self.sent[number] += 1
        value = value_of(number, self.sent[number])
        expiry = [] if is_permanent(number) else ["EX", "3600"]
        if is_hash(number):
            node.call("HSETEX", key, *expiry, "FIELDS", "1", "value", value)
            if expiry:
                node.call("EXPIRE", key, expiry[1])
        else:
            node.call("SET", key, value, *expiry)
        self.acknowledged[number] = self.sent[number]


@dataclass
class Level:
    """Sums over the members, whose roles change."""

    resident_mib: float
    descriptors: float
    cpu_us_per_request: float


class Levels:
    def __init__(self, servers: Deployment) -> None:
        self.servers = servers
        self.periods: list[Level] = []

    def totals(self, primary: str) -> Counter[str]:
        totals: Counter[str] = Counter()
        for host in self.servers.hosts:
            info = self.servers.connect(host).info("default")
            totals["resident"] += int(info["used_memory_rss"])
            totals["descriptors"] += len(os.listdir(f"/proc/{info['process_id']}/fd"))
            totals["cpu_us"] += int((float(info["used_cpu_user"]) + float(info["used_cpu_sys"])) * 1e6)
            if host == primary:
                totals["requests"] = int(info["total_commands_processed"])
                totals["evicted"] = int(info["evicted_keys"])
        return totals

    def measure(self, primary: str, seconds: float) -> None:
        before = self.totals(primary)
        time.sleep(seconds)
        after = self.totals(primary)
        change = after - before
        assert change["evicted"] > 0, "the cache is not full"
        level = Level(after["resident"] / (1 << 20), after["descriptors"], change["cpu_us"] / change["requests"])
        self.periods.append(level)
        print(
            f"period {len(self.periods)}: {level.resident_mib:.0f} MiB resident, {level.descriptors} descriptors, "
            f"{change['requests'] / seconds:.0f} requests/s, {level.cpu_us_per_request:.0f} µs of CPU per request",
            flush=True,
        )

    def check(self) -> None:
        """Compares the last third of the run with the second. The first is the warm-up."""
        third = len(self.periods) // 3
        growth = {}
        for name in ("resident_mib", "descriptors", "cpu_us_per_request"):
            series = [getattr(level, name) for level in self.periods]
            growth[name] = statistics.median(series[-third:]) / statistics.median(series[-2 * third : -third])
            print(f"{name}: the last third has {growth[name]:.3f} times the median of the second")
        assert max(growth["resident_mib"], growth["descriptors"]) <= MAX_GROWTH, "memory or descriptors grow"
