"""The values, writers and replicas that the network scenarios share.

Both nodes, the relay and the writer share all CPUs. The writer overwrites random keys at pipeline 200, with customer
records of 1 KB of JSON unless a table says otherwise. It makes up for at most 50 ms of a stall. A replica has "caught
up" when it is less than 0.25 s behind. After a sync or an absence, Basalt's digests must be equal.
"""

import multiprocessing
import random
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import cache

from ..documents import typical_document
from ..programs import CPUS, BenchError, Kind, Program, ReplyError, forked
from ..servers import Connection, Server, Setup, start_empty

VALUE_BYTES = 1000
KEYS_PER_MEGABYTE = 10**6 // VALUE_BYTES
# Together they are far larger than the window of any server's compression.
DISTINCT_VALUES = 20_011
PIPELINE = 200
POLL_SECONDS = 0.05
# A replica has caught up when it has applied what its primary had this long ago.
MAX_LAG_SECONDS = 0.25
# A writer makes up for no more than this after a stall.
MAX_CREDIT_SECONDS = 0.05
DIGEST_SECONDS = 300


def options(program: Program) -> list[str]:
    """Returns the directives of a node. Basalt keeps its defaults, and the peers get their fastest full sync."""
    if program.kind is Kind.BASALT:
        return ["--enable-debug-command", "yes"]
    channel = "--repl-rdb-channel" if program.kind is Kind.REDIS else "--dual-channel-replication-enabled"
    return [channel, "yes", "--repl-diskless-sync-delay", "0", "--repl-diskless-load", "on-empty-db"]


def start_node(stack: ExitStack, program: Program, *directives: str, launcher: tuple[str, ...] = ()) -> Server:
    return stack.enter_context(start_empty(Setup(program, launcher=launcher), CPUS, *options(program), *directives))


@cache
def bulk_strings(kind: str) -> list[bytes]:
    """Returns encoded values of the kind `JSON` or `random`."""
    numbers = range(DISTINCT_VALUES)
    values = (typical_document(n).encode() if kind == "JSON" else random.randbytes(VALUE_BYTES) for n in numbers)
    return [b"$%d\r\n%b\r\n" % (len(value), value) for value in values]


def write(connection: Connection, keys: Iterable[int], kind: str = "JSON") -> None:
    """Sets `PIPELINE` keys, and awaits the replies."""
    first = random.randrange(DISTINCT_VALUES - PIPELINE)
    pairs = zip(keys, bulk_strings(kind)[first : first + PIPELINE], strict=True)
    connection.socket.sendall(b"".join([b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n%b" % pair for pair in pairs]))
    if (replies := connection.replies.read(5 * PIPELINE)) != b"+OK\r\n" * PIPELINE:
        raise ReplyError(f"a SET has failed: {replies[-80:]!r}")


def random_keys(megabytes: int) -> list[int]:
    return random.choices(range(megabytes * KEYS_PER_MEGABYTE), k=PIPELINE)


def fill(server: Server, megabytes: int) -> None:
    for first in range(0, megabytes * KEYS_PER_MEGABYTE, PIPELINE):
        write(server.connection, range(first, first + PIPELINE))


@contextmanager
def writing(server: Server, megabytes: int, megabytes_per_second: int) -> Iterator[Callable[[], float]]:
    """Overwrites random keys at a fixed rate. Yields a function that returns the share of that rate reached so far."""
    interval = PIPELINE / KEYS_PER_MEGABYTE / megabytes_per_second
    pipelines, began = multiprocessing.RawValue("q", 0), time.monotonic()

    def run() -> None:
        random.seed()
        connection, due = Connection(server.port, server.setup.host), began
        while True:
            write(connection, random_keys(megabytes))
            pipelines.value += 1
            now = time.monotonic()
            due = max(due + interval, now - MAX_CREDIT_SECONDS)
            time.sleep(max(0, due - now))

    with forked(run) as process:
        yield lambda: pipelines.value * interval / (time.monotonic() - began)
        if not process.is_alive():
            raise ReplyError("the writer has failed")


def stream_offset(primary: Server) -> int:
    return int(primary.connection.info("replication")["master_repl_offset"])


def seconds_to_catch_up(primary: Server, replica: Server, max_seconds: float) -> float:
    """Returns infinity after `max_seconds`."""
    began = time.monotonic()
    recent: deque[tuple[float, int]] = deque()
    while time.monotonic() < began + max_seconds:
        applied = replica.applied_offset()
        recent.append((now := time.monotonic(), stream_offset(primary)))
        while recent[0][0] < now - MAX_LAG_SECONDS:
            recent.popleft()
        if applied >= recent[0][1]:
            return now - began
        time.sleep(POLL_SECONDS)
    return float("inf")


def check_digests(primary: Server, replica: Server) -> None:
    """Fails if two Basalt nodes without writers differ."""

    def digest(server: Server) -> list[str]:
        with closing(Connection(server.port, server.setup.host, DIGEST_SECONDS)) as connection:
            return connection.ask("DEBUG", "DIGEST")

    if primary.setup.program.kind is Kind.BASALT:
        time.sleep(MAX_LAG_SECONDS)
        seconds_to_catch_up(primary, replica, DIGEST_SECONDS)
        if digest(replica) != digest(primary):
            raise BenchError("the replica's digest differs from its primary's")
