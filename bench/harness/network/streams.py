"""What `repl-compression` gains on a slow link, and what it costs on a fast one."""

import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from statistics import median

from ..programs import Kind, Program
from ..ratios import format_ratio
from ..servers import HOST, Server, until
from ..tables import Row
from .common import PIPELINE, random_keys, start_node, stream_offset, write
from .relay import STEP_SECONDS, Link, Relay, relayed

LINK = Link(100, 0.002)
KINDS = "JSON", "random"
MEGABYTES = 20
TURN_SECONDS = 2
# The writer stays this far ahead of the replica, which keeps the link busy and every output buffer within its limit.
LEAD_BYTES = 4 << 20
PIPELINES_PER_TURN = 100


def attach_replica(stack: ExitStack, primary: Server, port: int) -> Server:
    replica = primary.replica = start_node(stack, primary.setup.program)
    replica.connection.ask("REPLICAOF", HOST, port)
    until("the replica is in sync", lambda: replica.applied_offset() >= 0)
    write(primary.connection, range(PIPELINE))
    primary.await_replica()
    return replica


def saturate(primary: Server, replica: Server, relay: Relay, kind: str) -> tuple[float, float]:
    """Returns the stream's bytes per second, and the share of them that the link has carried."""
    began, first, carried = time.monotonic(), stream_offset(primary), relay.bytes_from_server.value
    while time.monotonic() < began + TURN_SECONDS:
        if stream_offset(primary) - replica.applied_offset() < LEAD_BYTES:
            write(primary.connection, random_keys(MEGABYTES), kind)
        else:
            time.sleep(STEP_SECONDS)
    primary.await_replica()
    written = stream_offset(primary) - first
    return written / (time.monotonic() - began), (relay.bytes_from_server.value - carried) / written


def slow_link(programs: Sequence[Program], rounds: int) -> list[Row]:
    """sustained writes over 100 Mbit/s"""
    compressing = [
        replace(build, name=f"{build.name}, compressing", options=(*build.options, "--repl-compression", "yes"))
        for build in programs
        if build.kind is Kind.BASALT
    ]
    turns: dict[tuple[str, str], list[tuple[float, float]]] = defaultdict(list)
    with ExitStack() as stack:
        pairs = {}
        for program in *compressing, *programs:
            primary = start_node(stack, program)
            relay = stack.enter_context(relayed(primary.port, LINK))
            pairs[program.name] = primary, attach_replica(stack, primary, relay.port), relay
        for kind in KINDS * rounds:
            for name, pair in pairs.items():
                turns[kind, name].append(saturate(*pair, kind))
    return [
        {
            "values": kind,
            "server": name,
            "MB/s": f"{median(rate for rate, _ in own) / 1e6:.1f}",
            "bytes sent per byte": f"{median(share for _, share in own):.3f}",
        }
        for (kind, name), own in turns.items()
    ]


def cpu_us_per_write(primary: Server, replica: Server, kind: str) -> float:
    before = primary.usage().cpu_ns() + replica.usage().cpu_ns()
    for _ in range(PIPELINES_PER_TURN):
        write(primary.connection, random_keys(MEGABYTES), kind)
    primary.await_replica()
    return (primary.usage().cpu_ns() + replica.usage().cpu_ns() - before) / (PIPELINES_PER_TURN * PIPELINE) / 1000


def stream_cost(programs: Sequence[Program], rounds: int) -> list[Row]:
    """CPU time of the first build and its replica, with and without compression"""
    rows = []
    with ExitStack() as stack:
        primary = start_node(stack, programs[0])
        replica = attach_replica(stack, primary, primary.port)
        for kind in KINDS:
            costs: dict[str, list[float]] = {"no": [], "yes": []}
            for turn in range(rounds):
                for setting in sorted(costs, reverse=turn % 2 == 1):
                    primary.connection.ask("CONFIG", "SET", "repl-compression", setting)
                    costs[setting].append(cpu_us_per_write(primary, replica, kind))
            cells = {f"CPU µs with {setting}": f"{median(own):.2f}" for setting, own in costs.items()}
            ratio = format_ratio(costs["yes"], costs["no"])
            rows.append({"values": kind, **cells, "CPU: yes / no": ratio})
    return rows
