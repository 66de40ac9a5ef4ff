"""What scripts, MULTI blocks and edits of cold keys cost the clients of hot keys, while the disk is slow.

The hot GETs and the disk delay are those of `tier-costs`, and a third of the 2 KiB values are hashes. Eight other
clients together send up to 160 batches per second, on random keys from the oldest two thirds. A batch is a script
that reads a declared string and hash, a `MULTI` block that edits one of each, one edit, or a pipeline of eight edits.
Disk reads near the rate of keys show that the keys were cold. Pipelined APPENDs to warm keys are the control. Each
ratio is the median of the rounds' ratios.
"""

import random
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, nullcontext
from functools import partial
from itertools import cycle
from statistics import median

from ..programs import BenchError, Program, forked
from ..servers import Connection, Server, encode
from ..tables import Row
from .common import VALUE_BYTES, Nodes, Size, key, memory, value, write
from .costs import DELAY_US, HOT_KEYS, WARM_UP_SECONDS, Turn, probe_ms, summarise

CLIENTS = 8
# If each batch stops a shard, far more than 1 % of the probes wait. Yet the batches need little CPU time.
BATCHES_PER_SECOND = 160
PIPELINE = 8
# Keeps the listpack encoding.
FIELD_BYTES = 64
SCRIPT = "return #redis.call('GET', KEYS[1]) + #redis.call('HGET', KEYS[2], '0')"
# Returns the commands that a client sends at once.
Batch = Callable[[], list[bytes]]


def loads(strings: range, hashes: range) -> dict[str, Batch | None]:
    def pick(numbers: range) -> bytes:
        return key(random.choice(numbers))

    def append() -> bytes:
        return encode("APPEND", pick(strings), "x")

    def hset() -> bytes:
        return encode("HSET", pick(hashes), "edited", "x")

    return {
        "alone": None,
        "beside warm edits": lambda: [encode("APPEND", f"warm:{n}", "x") for n in range(PIPELINE)],
        "beside scripts": lambda: [encode("EVAL", SCRIPT, 2, pick(strings), pick(hashes))],
        "beside MULTI blocks": lambda: [encode("MULTI"), append(), hset(), encode("EXEC")],
        "beside APPEND": lambda: [append()],
        "beside pipelined APPEND": lambda: [append() for _ in range(PIPELINE)],
        "beside HSET": lambda: [hset()],
        "beside pipelined HSET": lambda: [hset() for _ in range(PIPELINE)],
    }


def new_hash(number: int) -> bytes:
    whole = value(number)
    fields = enumerate(whole[start : start + FIELD_BYTES] for start in range(0, VALUE_BYTES, FIELD_BYTES))
    return encode("HSET", key(number), *(word for field in fields for word in field))


def run_clients(server: Server, batch: Batch) -> None:
    sent: dict[Connection, list[bytes]] = {Connection(server.port, server.setup.host): [] for _ in range(CLIENTS)}
    for link in cycle(sent):
        for _ in sent[link]:
            link.read_reply()
        sent[link] = batch()
        link.socket.sendall(b"".join(sent[link]))
        time.sleep(1 / BATCHES_PER_SECOND)


def take_turn(server: Server, hot: range, batch: Batch | None, seconds: int) -> Turn:
    with forked(partial(run_clients, server, batch)) if batch else nullcontext() as clients:
        probe_ms(server, hot, WARM_UP_SECONDS)
        began = time.monotonic()
        before = memory(server) + server.counters()
        waits = sorted(probe_ms(server, hot, seconds))
        counted = memory(server) + server.counters() - before
        elapsed = time.monotonic() - began
        if clients and not clients.is_alive():
            raise BenchError("the other clients have failed")
    # The commands in flight must not reach into the next turn.
    reads = -1
    while reads != (reads := memory(server)["tier_reads"]) and time.monotonic() < began + elapsed + seconds:
        time.sleep(3 * DELAY_US / 1e6)
    keys = sum(counted[f"cmdstat_{name}"] for name in ("get", "hget", "append", "hset")) - len(waits)
    # A stopped shard leaves too few probes for `quantiles`.
    return Turn(median(waits), waits[len(waits) * 99 // 100], keys / elapsed, counted["tier_reads"] / elapsed)


def edits(program: Program, size: Size, rounds: int, seconds: int) -> Iterator[Row]:
    third = len(size.keys) // 3
    hashes, strings, hot = size.keys[:third], size.keys[third:], size.keys[-HOT_KEYS:]
    with ExitStack() as stack:
        server = Nodes(stack, program, size, 1).start_first("--tier-collections", "yes")
        server.connection.send_unanswered(map(new_hash, hashes))
        write(server, strings)
        probe_ms(server, hot, seconds)
        if memory(server)["tier_values"] < 2 * third:
            raise BenchError("less than two thirds of the values are cold; raise --megabytes")
        server.connection.ask("DEBUG", "TIER-FAULTS", DELAY_US, 0, 0)
        batches = loads(strings[:third], hashes)
        turns: dict[str, list[Turn]] = {name: [] for name in batches}
        for number in range(rounds):
            for name in list(batches)[:: -1 if number % 2 else 1]:
                turns[name].append(take_turn(server, hot, batches[name], seconds))
        server.check_no_errors("the edits")
    return summarise(turns, "others' keys/s", "disk reads/s")
