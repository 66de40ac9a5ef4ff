"""A look-aside load of mixed sizes and types. Every server gets the same lookups, and every hit is compared.

Each node has `tier-collections yes`, 64 MiB of `maxmemory`, a cgroup of 160 MiB, and a file of 514 MiB.

One client looks up eight keys at a time, compares every hit, and stores a new value for every miss. Zipf's exponent
is 0.9. Values are random bytes, log-uniform from 100 B to 1 MB, and add up to four times the file. A fifth are hashes
of eight fields. 28 % of the keys have a TTL of an hour, and 2 % of 5 s. The load ends after five "turnovers": bytes
spilled per byte of the file. It gives up, and shows fewer, after storing 15 times the file or after 1 s per MiB of
the file.
"""

import random
import time
from collections import Counter
from collections.abc import Sequence
from itertools import accumulate

from ..programs import BenchError
from ..servers import Connection, Server, encode
from .common import POOL_BYTES, Size, batches, key, pool

# A file of 514 MiB. The usual headroom would hide a node that grows to several times this maxmemory.
SMALL_SIZE = Size(228, 64, headroom_mib=96)
MIN_VALUE_BYTES, MAX_VALUE_BYTES = 100, 1_000_000
# The values of all keys add up to about four times the file.
KEYS_PER_TIER_MIB = 40
ZIPF_EXPONENT = 0.9
PIPELINE = 8
HASH_ONE_IN, FIELDS = 5, 8
# Percent of the keys by TTL in seconds. Few are short, so that expiry during a stall does not look like eviction.
TTLS = {0: 70, 3600: 28, 5: 2}
TURNOVERS = 5
# These end the load on a tier that stops spilling, or crawls.
MAX_OFFERED_FILES = 3 * TURNOVERS
MAX_SECONDS_PER_TIER_MIB = 1


def is_hash(number: int) -> bool:
    return number % HASH_ONE_IN == HASH_ONE_IN - 1


def stored_bytes(memory: Counter[str]) -> int:
    in_ram = min(memory["used_memory_dataset"], memory["used_memory"] - memory["mem_not_counted_for_evict"])
    return in_ram + memory["tier_values_bytes"]


def turnovers(memory: Counter[str]) -> float:
    return memory["tier_spilled_bytes"] / memory["tier_size_bytes"]


class Load:
    def __init__(self, server: Server, size: Size) -> None:
        self.link = Connection(server.port, server.setup.host)
        self.rng = random.Random(1)
        self.keys = range(size.tier_mib * KEYS_PER_TIER_MIB)
        self.weights = list(accumulate((number + 1) ** -ZIPF_EXPONENT for number in self.keys))
        spread = MAX_VALUE_BYTES / MIN_VALUE_BYTES
        self.lengths = [int(MIN_VALUE_BYTES * spread ** self.rng.random()) for _ in self.keys]
        self.ttls = self.rng.choices(list(TTLS), list(TTLS.values()), k=len(self.keys))
        self.versions: Counter[int] = Counter()
        self.counts: Counter[str] = Counter()
        self.max_offered_bytes = MAX_OFFERED_FILES * size.tier_mib << 20
        self.deadline = time.monotonic() + MAX_SECONDS_PER_TIER_MIB * size.tier_mib

    def close(self) -> None:
        self.link.close()

    def is_done(self, memory: Counter[str]) -> bool:
        has_given_up = self.counts["offered_bytes"] > self.max_offered_bytes or time.monotonic() > self.deadline
        return turnovers(memory) >= TURNOVERS or has_given_up

    def step(self) -> None:
        """Looks up a few distinct keys, and stores new values for the misses."""
        numbers = list(dict.fromkeys(self.rng.choices(self.keys, cum_weights=self.weights, k=PIPELINE)))
        missed = self.look_up(self.link, numbers)
        self.versions.update(missed)
        self.counts.update(lookups=len(numbers), misses=len(missed), offered_bytes=sum(self.lengths[n] for n in missed))
        self.counts["refused"] += self.store(missed)

    def look_up(self, link: Connection, numbers: Sequence[int]) -> list[int]:
        """Returns the missed keys, and fails at a wrong or stale value."""
        link.socket.sendall(b"".join(map(self.request, numbers)))
        missed = []
        for number in numbers:
            if (found := self.receive(link)) is None:
                missed.append(number)
            elif found != self.value(number):
                raise BenchError(f"{link.socket.getpeername()} has a wrong value for {key(number)!r}")
        return missed

    def held_bytes(self) -> int:
        """Returns the length of all present values. EXISTS neither reads the disk nor makes a key hot."""
        total = 0
        for batch in batches(list(self.versions)):
            self.link.socket.sendall(b"".join(encode("EXISTS", key(number)) for number in batch))
            total += sum(self.lengths[number] for number in batch if read_line(self.link) == b":1")
        return total

    def value(self, number: int) -> bytes:
        start = hash((number, self.versions[number])) % (POOL_BYTES - MAX_VALUE_BYTES)
        return pool()[start : start + self.lengths[number]]

    def request(self, number: int) -> bytes:
        return encode("HGETALL" if is_hash(number) else "GET", key(number))

    def receive(self, link: Connection) -> bytes | None:
        """Returns a string, or the values of a hash in the order of its fields."""
        line = read_line(link)
        if line in (b"$-1", b"*0"):
            return None
        if line.startswith(b"$"):
            return read_value(link, int(line[1:]))
        if line != b"*%d" % (2 * FIELDS):
            raise BenchError(f"a lookup was answered with {line!r}")
        words = [self.receive(link) or b"" for _ in range(2 * FIELDS)]
        fields = dict(zip(words[::2], words[1::2], strict=True))
        return b"".join(fields.get(b"%d" % field, b"") for field in range(FIELDS))

    def store(self, numbers: Sequence[int]) -> int:
        """Returns how many writes were refused."""
        commands = [command for number in numbers for command in self.writes(number)]
        self.link.socket.sendall(b"".join(commands))
        return sum(read_line(self.link).startswith(b"-") for _ in commands)

    def writes(self, number: int) -> list[bytes]:
        value, ttl = self.value(number), self.ttls[number]
        if not is_hash(number):
            return [encode("SET", key(number), value, *(("EX", ttl) if ttl else ()))]
        width = len(value) // FIELDS + 1
        words = (word for field in range(FIELDS) for word in (field, value[field * width : (field + 1) * width]))
        return [encode("HSET", key(number), *words), *([encode("EXPIRE", key(number), ttl)] if ttl else [])]


class MemcachedLoad(Load):
    """Stores a hash as one string."""

    def look_up(self, link: Connection, numbers: Sequence[int]) -> list[int]:
        """Sends no pipeline, because memcached's replies get out of step when it lacks the memory for one."""
        look_up = super().look_up
        return [number for number in numbers if look_up(link, [number])]

    def request(self, number: int) -> bytes:
        return b"get %b\r\n" % key(number)

    def receive(self, link: Connection) -> bytes | None:
        value = None
        while (line := read_line(link)).startswith(b"VALUE"):
            value = read_value(link, int(line.split()[3]))
        # memcached needs memory to read a value from its file. Without it, a client sees a miss.
        if not line.startswith((b"END", b"SERVER_ERROR out of memory")):
            raise BenchError(f"memcached has answered a lookup with {line!r}")
        return value

    def store(self, numbers: Sequence[int]) -> int:
        request = b"set %b 0 %d %d\r\n%b\r\n"
        writes = (request % (key(n), self.ttls[n], self.lengths[n], self.value(n)) for n in numbers)
        self.link.socket.sendall(b"".join(writes))
        return sum(read_line(self.link) != b"STORED" for _ in numbers)


def read_line(link: Connection) -> bytes:
    if not (line := link.replies.readline()).endswith(b"\r\n"):
        raise ConnectionError("the load's connection was closed")
    return line[:-2]


def read_value(link: Connection, length: int) -> bytes:
    value = link.replies.read(length)
    read_line(link)
    return value
