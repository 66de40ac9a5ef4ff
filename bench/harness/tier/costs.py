"""What the tier costs the clients of hot keys, and how much it writes.

One client pauses 0.5 ms between GETs of 100 hot keys, while `DEBUG TIER-FAULTS` delays the disk by 10 ms. The other
readers send evenly spaced GETs at idle priority; those of hot keys are the control. Percentiles are medians over the
rounds. Written bytes are counted without the delay, after the file has filled once.
"""

import os
import random
import time
from collections.abc import Iterator
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from statistics import median, quantiles

from ..programs import BenchError, Program, forked
from ..ratios import format_ratio
from ..servers import Connection, Server, encode
from ..tables import Row
from ..turns import PROBE_PAUSE_SECONDS
from .common import VALUE_BYTES, Nodes, Size, key, memory, write

COSTS_SIZE = Size(1000, 128)
HOT_KEYS = 100
CLIENTS = 50
DELAY_US = 10_000
# Longer than the delay, so that clients of hot and of cold keys reach the same rate.
CLIENT_PERIOD_SECONDS = 0.0125
WARM_UP_SECONDS = 0.2


@dataclass(frozen=True)
class Turn:
    p50_ms: float
    p99_ms: float
    others_rate: float
    cold_rate: float


def request(link: Connection, keys: range) -> None:
    link.socket.sendall(encode("GET", key(random.choice(keys))))


def receive(link: Connection) -> None:
    if (line := link.replies.readline()) != b"$%d\r\n" % VALUE_BYTES:
        raise BenchError(f"a GET was answered with {line!r}")
    link.replies.read(VALUE_BYTES + 2)


def run_clients(server: Server, keys: range) -> None:
    """Sends evenly spaced GETs, and yields the CPU to any other thread. memtier's rate limit would send bursts."""
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    links = [Connection(server.port, server.setup.host) for _ in range(CLIENTS)]
    for link in links:
        request(link, keys)
    due = time.monotonic()
    for link in cycle(links):
        receive(link)
        request(link, keys)
        now = time.monotonic()
        due = max(due + CLIENT_PERIOD_SECONDS / CLIENTS, now)
        time.sleep(due - now)


def probe_ms(server: Server, keys: range, seconds: float) -> list[float]:
    end, waits = time.perf_counter() + seconds, []
    while (began := time.perf_counter()) < end:
        request(server.connection, keys)
        receive(server.connection)
        waits.append((time.perf_counter() - began) * 1000)
        time.sleep(PROBE_PAUSE_SECONDS)
    return waits


def take_turn(server: Server, hot: range, others: range, seconds: int) -> Turn:
    with forked(partial(run_clients, server, others)) if others else nullcontext() as clients:
        probe_ms(server, hot, WARM_UP_SECONDS)
        before = server.counters() + memory(server)
        waits = probe_ms(server, hot, seconds)
        counted = server.counters() + memory(server) - before
        if clients and not clients.is_alive():
            raise BenchError("the other clients have failed")
    others_rate = (counted["cmdstat_get"] - len(waits)) / seconds
    return Turn(median(waits), quantiles(waits, n=100)[-1], others_rate, counted["tier_hits"] / seconds)


def latencies(server: Server, size: Size, rounds: int, seconds: int) -> Iterator[Row]:
    hot, cold = size.keys[-HOT_KEYS:], size.keys[:-HOT_KEYS]
    loads = {"alone": range(0), f"beside {CLIENTS} hot readers": hot, f"beside {CLIENTS} cold readers": cold}
    turns: dict[str, list[Turn]] = {name: [] for name in loads}
    probe_ms(server, hot, seconds)
    server.connection.ask("DEBUG", "TIER-FAULTS", DELAY_US, 0, 0)
    for number in range(rounds):
        for name in list(loads)[:: -1 if number % 2 else 1]:
            turns[name].append(take_turn(server, hot, loads[name], seconds))
    server.connection.ask("DEBUG", "TIER-FAULTS", 0, 0, 0)
    return summarise(turns, "others' GETs/s", "cold GETs/s")


def summarise(turns: dict[str, list[Turn]], others_heading: str, cold_heading: str) -> Iterator[Row]:
    for name, own in turns.items():
        ratio = format_ratio((turn.p99_ms for turn in own), (turn.p99_ms for turn in turns["alone"]))
        yield {
            "load": f"hot GETs {name}",
            others_heading: f"{median(turn.others_rate for turn in own):.0f}",
            cold_heading: f"{median(turn.cold_rate for turn in own):.0f}",
            "p50 ms": f"{median(turn.p50_ms for turn in own):.3f}",
            "p99 ms": f"{median(turn.p99_ms for turn in own):.3f}",
            "p99: loaded / idle node": ratio,
        }


def amplification(server: Server, size: Size) -> Row:
    def overwrite_file() -> float:
        before = memory(server)
        while (grown := memory(server) - before)["tier_written_bytes"] < before["tier_size_bytes"]:
            write(server, random.choices(size.keys, k=len(size.keys) // 10))
        return grown["tier_written_bytes"] / grown["tier_spilled_bytes"]

    # Nothing needs reclaiming until the file has filled once.
    overwrite_file()
    return {"load": "random overwriting", "bytes written per byte spilled": f"{overwrite_file():.2f}"}


def costs(program: Program, size: Size, rounds: int, seconds: int, *, counts_writes: bool = True) -> Iterator[Row]:
    with ExitStack() as stack:
        server = Nodes(stack, program, size, 1).start_first()
        write(server, size.keys)
        if not memory(server)["tier_values"]:
            raise BenchError("the data fits in maxmemory")
        yield from latencies(server, size, rounds, seconds)
        if counts_writes:
            yield amplification(server, size)
