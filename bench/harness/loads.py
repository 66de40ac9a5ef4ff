"""The loads: the generator that sends each one, and what a server must have counted for it."""

import os
from collections import Counter
from dataclasses import dataclass, field, replace
from enum import Enum

from .programs import BenchError, Kind, MissingError, find
from .servers import FIRST_KEY, HOST, KEY_PREFIX, KEYS, VALUE

KEY = f"{KEY_PREFIX}1__rand_int__"
CHANNEL = "news"
# Generators run until they are killed. redis-benchmark takes no duration, and its count is a 32-bit integer.
ENDLESS_REQUESTS = 2_000_000_000
ENDLESS_SECONDS = 86_400


class Generator(Enum):
    """The variable that names a generator, its file, and the variable of the server that it is installed beside."""

    REDIS = "REDIS_BENCHMARK", "redis-benchmark", "REDIS_SERVER"
    # Only this generator sends a sequence of commands at once and waits for all its replies.
    VALKEY = "VALKEY_BENCHMARK", "valkey-benchmark", "VALKEY_SERVER"
    MEMTIER = "MEMTIER", "memtier_benchmark", ""

    def path(self) -> str | None:
        variable, file, server = self.value
        return find(variable, file, os.environ.get(server))

    def require(self) -> str:
        variable, file, _ = self.value
        if not (path := self.path()):
            raise MissingError(f"{file} is not on the path and {variable} is not set")
        return path


@dataclass(frozen=True)
class Load:
    name: str
    # The command with placeholders. Empty for memtier's own mix of one SET to ten GETs.
    words: tuple[str, ...]
    # The commands whose calls add up to the number of requests.
    counted: tuple[str, ...]
    pipeline: int = 16
    generator: Generator = Generator.REDIS
    threads: int = 1
    connections_per_thread: int = 50
    # The keys that one request reads, if that number is fixed.
    reads: int = 0
    # The other commands that each request consists of.
    parts: dict[str, int] = field(default_factory=dict)
    # Connections that receive the messages of CHANNEL.
    subscribers: int = 0
    may_miss: bool = False
    # Further options of the generator. They override the usual ones.
    overrides: tuple[str, ...] = ()
    # The number of keys from which requests pick at random.
    keys: int = KEYS

    @property
    def connections(self) -> int:
        return self.threads * self.connections_per_thread

    @property
    def title(self) -> str:
        return f"{self.name}, pipeline {self.pipeline}"

    def runs_on(self, kind: Kind) -> bool:
        return kind is not Kind.POGOCACHE or set(self.counted) <= {"get", "set", "mget"}

    def with_memtier(self, threads: int) -> "Load":
        return replace(self, generator=Generator.MEMTIER, threads=threads)

    def arguments(self, port: int) -> list[str]:
        if self.generator is not Generator.MEMTIER:
            shape = f"-c {self.connections} -P {self.pipeline} -r {self.keys} -n {ENDLESS_REQUESTS}"
            return [*f"-h {HOST} -p {port} -q {shape}".split(), *self.overrides, *self.words]
        shape = f"-t {self.threads} -c {self.connections_per_thread} --pipeline {self.pipeline} -d {len(VALUE)}"
        keys = f"--key-prefix {KEY_PREFIX} --key-minimum {FIRST_KEY} --key-maximum {FIRST_KEY + self.keys - 1}"
        options = f"-s {HOST} -p {port} {shape} {keys} --distinct-client-seed --test-time={ENDLESS_SECONDS}".split()
        options += self.overrides
        return [*options, "--command", " ".join(self.words).replace(KEY, "__key__")] if self.words else options

    def requests(self, kind: Kind, counted: Counter[str]) -> int:
        if kind is Kind.POGOCACHE:
            return counted["keyspace_hits"] // max(self.reads, 1) + counted["cmdstat_set"]
        return sum(counted[f"cmdstat_{command}"] for command in self.counted)

    def check(self, server: str, requests: int, counted: Counter[str]) -> None:
        """Fails unless the server has served whole requests, without an unexpected miss."""
        if counted["keyspace_misses"] and not self.may_miss:
            raise BenchError(f"{self.title} on {server}: keyspace_misses has grown by {counted['keyspace_misses']}")
        if not requests:
            raise BenchError(f"{self.title} on {server}: no request was served in a turn; raise --seconds")
        expected = {f"cmdstat_{command}": calls for command, calls in self.parts.items()}
        if self.reads:
            expected["keyspace_hits"] = self.reads
        for counter, per_request in expected.items():
            # A generator may be stopped in the middle of a pipeline.
            if abs(counted[counter] / per_request - requests) > self.connections * self.pipeline:
                found = f"{counter} has grown by {counted[counter]} in {requests} requests"
                raise BenchError(f"{self.title} on {server}: {found}, not by {per_request} for each")


GET = Load("GET", ("get", KEY), ("get",), reads=1)
SET = Load("SET", ("set", KEY, VALUE), ("set",))
SINGLE_SET = replace(SET, pipeline=1)
REPLICATED_SET = replace(SINGLE_SET, name="SET with one replica")
SYNCED_SET = replace(SINGLE_SET, name="SET with appendfsync always")
MGET_8 = Load("MGET of 8 keys", ("mget", *[KEY] * 8), ("mget",), reads=8)
MGET_100 = Load("MGET of 100 keys", ("mget", *[KEY] * 100), ("mget",), pipeline=1, reads=100)
MSET_8 = Load("MSET of 8 keys", ("mset", *[KEY, VALUE] * 8), ("mset",))
EVAL = Load("EVAL of one GET", ("eval", "return redis.call('get', KEYS[1])", "1", KEY), ("eval",), reads=1)
MULTI = Load(
    "MULTI with 10 commands",
    ("--", "multi", ";", *[*SET.words, ";", *GET.words, ";"] * 5, "exec"),
    ("exec",),
    pipeline=1,
    generator=Generator.VALKEY,
    reads=5,
    parts={"multi": 1, "set": 5, "get": 5},
)
MIXED = Load("1 SET to 10 GETs", (), ("get", "set"), generator=Generator.MEMTIER, threads=4)
DBSIZE = Load("DBSIZE", ("dbsize",), ("dbsize",))
PUBLISH = Load("PUBLISH", ("publish", CHANNEL, VALUE), ("publish",))
# Adds a job under a key that it derives from a counter, as BullMQ does. Job numbers repeat, which bounds the data.
QUEUE_SCRIPT = """
local id = redis.call('incr', KEYS[1]) % 10000
redis.call('hset', ARGV[1] .. id, 'data', ARGV[2])
redis.call('lpush', KEYS[2], id)
redis.call('zadd', KEYS[3], id, redis.call('rpop', KEYS[2]))
return redis.call('hincrby', KEYS[4], 'jobs', 1)
"""
QUEUE_KEYS = "jobs:id", "jobs:wait", "jobs:active", "jobs:meta"
TWO_KEY_SCRIPT = "return redis.call('set', KEYS[2], redis.call('get', KEYS[1]))"
CROSSING_LOADS = (
    Load("EVAL of a queue script", ("eval", QUEUE_SCRIPT, "4", *QUEUE_KEYS, "jobs:", VALUE), ("eval",), pipeline=1),
    Load("EVAL on two keys", ("eval", TWO_KEY_SCRIPT, "2", KEY, KEY), ("eval",)),
    # Copying a key to itself is an error, so the destinations have their own prefix.
    Load("COPY", ("copy", KEY, "copy:__rand_int__", "replace"), ("copy",)),
    EVAL,
)
