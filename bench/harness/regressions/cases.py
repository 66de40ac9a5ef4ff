"""The cases in which two builds are compared, and how a server is prepared for each."""

import shutil
import subprocess
import tempfile
from contextlib import closing
from dataclasses import dataclass, replace
from enum import Enum
from functools import cache

from ..cache.evicting import NEW_KEYS, fill
from ..loads import EVAL, GET, MGET_8, MIXED, SET, Load
from ..programs import MissingError, Program, running
from ..servers import FIRST_KEY, KEY_PREFIX, KEYS, VALUE, Connection, Server, Setup, encode, free_port, start, until
from ..turns import Bench, LoadedServer

COLLECTIONS = 200
ELEMENTS = 10
MAXMEMORY = "16mb"
KEYS_PER_MSET = 1000


class Feature(Enum):
    NONE = ""
    FULL_CACHE = "full cache"
    TRACKING = "tracking client"
    REPLICA = "replica"
    TLS = "TLS"
    EPOLL = "epoll"


@dataclass(frozen=True)
class Case:
    load: Load
    shards: int
    feature: Feature = Feature.NONE

    @property
    def title(self) -> str:
        shards = f"{self.shards} shard{'s' * (self.shards > 1)}"
        return ", ".join(filter(None, (self.load.title, shards, self.feature.value)))


def collection_read(command: str, kind: str, *arguments: str) -> Load:
    words = command, f"{kind}:__rand_int__", *arguments
    return Load(command.upper(), words, (command,), reads=1, overrides=("-r", str(COLLECTIONS)))


MIX = MIXED.with_memtier(1)
SINGLE_MIX = replace(MIX, pipeline=1)
EVICTING_SET = replace(NEW_KEYS, name="SET", may_miss=True)
XRANGE = collection_read("xrange", "stream", "-", "+")
LRANGE = collection_read("lrange", "list", "0", "-1")
HGETALL = collection_read("hgetall", "hash")
CASES = (
    *(Case(load, shards) for load in (SINGLE_MIX, MIX, MGET_8) for shards in (1, 4, 63)),
    Case(XRANGE, 1),
    Case(XRANGE, 4),
    Case(LRANGE, 1),
    Case(HGETALL, 4),
    Case(EVAL, 1),
    Case(replace(EVAL, pipeline=1), 4),
    Case(replace(EVICTING_SET, pipeline=1), 1, Feature.FULL_CACHE),
    Case(EVICTING_SET, 4, Feature.FULL_CACHE),
    Case(SINGLE_MIX, 1, Feature.TRACKING),
    Case(MIX, 4, Feature.TRACKING),
    Case(replace(SET, pipeline=1), 1, Feature.REPLICA),
    Case(SET, 4, Feature.REPLICA),
    Case(SINGLE_MIX, 1, Feature.TLS),
    Case(MIX, 4, Feature.TLS),
    Case(replace(GET, pipeline=1), 1, Feature.EPOLL),
    Case(GET, 4, Feature.EPOLL),
)


def prepare(bench: Bench, case: Case, build: Program) -> LoadedServer:
    """Starts and fills a server, and connects its clients. They all run until the bench's stack closes."""
    load, options = case.load, list(build.options)
    if case.feature is Feature.FULL_CACHE:
        options += ["--maxmemory", MAXMEMORY, "--maxmemory-policy", "allkeys-lru"]
    elif case.feature is Feature.EPOLL:
        options += ["--io-driver", "epoll"]
    elif case.feature is Feature.TLS:
        port, folder = str(free_port()), bench.stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-"))
        options += ["--tls-port", port, "--tls-auth-clients", "no", *make_certificate(folder)]
        load = replace(load, overrides=("-p", port, "--tls", "--tls-skip-verify"))
    setup = Setup(replace(build, options=tuple(options)), case.shards, has_replica=case.feature is Feature.REPLICA)
    server = bench.stack.enter_context(start(setup, bench.options.placement.servers, preload))
    if case.feature is Feature.FULL_CACHE:
        fill(server.connection)
    if load in (XRANGE, LRANGE, HGETALL):
        server.connection.send_unanswered(map(collection_writes, range(COLLECTIONS)))
    loaded = bench.stack.enter_context(bench.attach(server, load, load.generator.require()))
    if case.feature is Feature.TRACKING:
        track_all_keys(bench, server)

    def is_served() -> bool:
        before = server.counters()
        loaded.run(bench.options.turn_seconds / 2)
        return load.requests(build.kind, server.counters() - before) > 0

    # A client counts as connected before its TLS handshake ends.
    until(f"{build.name} serves {case.title}", is_served)
    return loaded


def preload(server: Server) -> None:
    """Uses MSET, because one pipeline of SETs takes seconds when 63 shards share a few CPUs."""
    for first in range(FIRST_KEY, FIRST_KEY + KEYS, KEYS_PER_MSET):
        server.connection.socket.sendall(encode_mset(first))
        server.connection.read_reply()


@cache
def encode_mset(first: int) -> bytes:
    keys = range(first, first + KEYS_PER_MSET)
    return encode("MSET", *(word for key in keys for word in (f"{KEY_PREFIX}{key}", VALUE)))


def make_certificate(folder: str) -> list[str]:
    """Writes a self-signed certificate, and returns the options with which a server uses it."""
    if not shutil.which("openssl"):
        raise MissingError("openssl is not on the path")
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench"
    subprocess.run([*request.split(), "-keyout", "key", "-out", "cert"], cwd=folder, capture_output=True, check=True)
    return ["--tls-cert-file", f"{folder}/cert", "--tls-key-file", f"{folder}/key"]


def collection_writes(number: int) -> bytes:
    return b"".join(
        encode("XADD", f"stream:{number:012}", f"{element}-1", "field", VALUE)
        + encode("RPUSH", f"list:{number:012}", VALUE)
        + encode("HSET", f"hash:{number:012}", f"field{element}", VALUE)
        for element in range(ELEMENTS)
    )


def track_all_keys(bench: Bench, server: Server) -> None:
    """Connects a client that receives an invalidation for every write, and waits for the first."""
    client = bench.stack.enter_context(closing(Connection(server.port)))
    client.ask("CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", *client.ask("CLIENT", "ID"))
    client.ask("SUBSCRIBE", "__redis__:invalidate")
    server.connection.ask("SET", f"{KEY_PREFIX}{FIRST_KEY}", VALUE)
    client.read_reply()
    client.socket.setblocking(True)
    bench.stack.enter_context(running(["cat"], bench.options.placement.load, stdin=client.socket.fileno()))
