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
from contextlib import suppress
from dataclasses import dataclass

from group_writers import Connection, ErrorReply

from .deployment import Deployment
from .feeder import REPLY_SECONDS, Feeder

FAILOVERS = int(os.environ.get("BASALT_SOAK_FAILOVERS", "24"))
PERIOD_SECONDS = float(os.environ.get("BASALT_SOAK_PERIOD", "300"))

MAXMEMORY_BYTES = 256 << 20
# With a mean of 5.7 kB, the keys need four times the memory, so that eviction never ends.
KEYS = 200_000
VALUE_BYTES = [64] * 8 + [256] * 8 + [1024] * 4 + [4096] * 2 + [16384, 106_496]
THREADS = 4
PAUSE_SECONDS = 0.005
# Only keys with an expiry are evicted, which spares those that the clients' audit reads.
TTL_SECONDS = "3600"
MAX_GROWTH = 1.1


def value_of(number: int, version: int) -> str:
    digest = hashlib.sha256(f"{number} {version}".encode()).hexdigest()
    return f"{version} {digest * (VALUE_BYTES[int(digest, 16) % len(VALUE_BYTES)] // len(digest))}"


def store(node: Connection, number: int, version: int) -> None:
    """Every third key is a hash."""
    key = f"soak:{number}"
    if number % 3 == 0:
        node.call("HSETEX", key, "EX", TTL_SECONDS, "FIELDS", "1", "value", value_of(number, version))
        node.call("EXPIRE", key, TTL_SECONDS)
    else:
        node.call("SET", key, value_of(number, version), "EX", TTL_SECONDS)


def fetch(node: Connection, number: int) -> str | None:
    key = f"soak:{number}"
    value: str | None = node.call("HGET", key, "value") if number % 3 == 0 else node.call("GET", key)
    return value


def fill_cache(servers: Deployment, primary: str) -> None:
    for host in servers.hosts:
        servers.ask(host, f"CONFIG SET maxmemory {MAXMEMORY_BYTES} maxmemory-policy volatile-lru")
    node = servers.connect(primary)
    for number in range(KEYS):
        store(node, number, 0)
        if number % 1000 == 0 and node.info("stats")["evicted_keys"] != "0":
            return
    raise AssertionError("the cache does not fill up")


class LookAside:
    """Reads keys, stores those that are missing, and replaces some. Each key belongs to one thread.

    A value must be whole, and its version must lie between the last acknowledged one and the last one sent.
    """

    def __init__(self, servers: Deployment, feeder: Feeder) -> None:
        self.servers = servers
        self.feeder = feeder
        self.acknowledged = [0] * KEYS
        self.sent = [0] * KEYS
        self.hits = [0] * THREADS
        self.wrong: list[str] = []
        self.is_over = threading.Event()
        self.threads = [threading.Thread(target=self.run, args=(index,), daemon=True) for index in range(THREADS)]
        for thread in self.threads:
            thread.start()

    def run(self, index: int) -> None:
        rng = random.Random(index)
        while not self.is_over.wait(PAUSE_SECONDS):
            with suppress(OSError, ErrorReply):
                # The old primary keeps this connection for as long as it answers, so its replies are checked too.
                node = self.servers.connect(self.feeder.primary(), REPLY_SECONDS)
                while not self.is_over.wait(PAUSE_SECONDS):
                    # Low numbers are hot.
                    self.visit(node, int(rng.random() ** 3 * KEYS / THREADS) * THREADS + index, rng)

    def visit(self, node: Connection, number: int, rng: random.Random) -> None:
        value = fetch(node, number)
        if value is not None:
            self.hits[number % THREADS] += 1
            versions = range(self.acknowledged[number], self.sent[number] + 1)
            if not any(value == value_of(number, version) for version in versions):
                self.wrong.append(f"soak:{number} is {value[:40]!r}, and should have a version in {versions}")
        if value is None or rng.random() < 0.1:
            self.sent[number] += 1
            store(node, number, self.sent[number])
            self.acknowledged[number] = self.sent[number]

    def check(self) -> None:
        assert not self.wrong, self.wrong[:10]
        assert all(thread.is_alive() for thread in self.threads) and all(self.hits), "the load has ended"

    def stop(self) -> None:
        self.is_over.set()
        print(f"{sum(self.hits)} values were checked, and {len(self.wrong)} were wrong", flush=True)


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
