"""How long a node needs to catch up after a partition.

A packet filter makes the partition, so the time includes the pause before TCP's next retransmission. The deposed
primary has a write that its group lacks.
"""

import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from statistics import median

from ..hosts import PORT, Servers, ask, group, info, partitioned, replicated
from ..programs import BenchError, Kind, Program
from ..servers import Connection, encode, until
from ..tables import Row
from .common import check_digests, fill, options, seconds_to_catch_up, writing

MEGABYTES = 1000
MEGABYTES_PER_SECOND = 5
AWAY_SECONDS = 30
MAX_SECONDS = 120
MIN_WRITER_SHARE = 0.9
# Keeps the primary busy until the partition has begun, and then makes a write that no other member gets.
LATE_WRITE = encode("DEBUG", "SLEEP", 0.3) + encode("SET", "unreplicated", 1)


def leave_and_return(nodes: Servers, megabytes: int, deposes: bool) -> tuple[float, Counter[str]]:
    """Returns the seconds from the end of the partition, and what the primary has counted since its start."""
    old = nodes.primary()
    host = old if deposes else next(host for host in nodes.hosts if host != old)
    absent, others = nodes.server(host), [other for other in nodes.hosts if other != host]
    seconds_to_catch_up(nodes.server(old), nodes.server(others[0]) if deposes else absent, MAX_SECONDS)
    with ExitStack() as stack:
        if deposes:
            stack.enter_context(closing(Connection(PORT, host))).socket.sendall(LATE_WRITE)
        with partitioned(host):
            until("there is a primary", lambda: any(info(other)["role"] == "master" for other in others))
            primary = nodes.server(next(other for other in others if info(other)["role"] == "master"))
            until("the primary takes writes", lambda: ask(primary.setup.host, "SET", "probe", 1) == "OK")
            primary.reconnect()
            before = primary.counters()
            share = stack.enter_context(writing(primary, megabytes, MEGABYTES_PER_SECOND))
            time.sleep(AWAY_SECONDS)
        if share() < MIN_WRITER_SHARE:
            raise BenchError(f"the writer has reached only {share():.0%} of its rate")
        began = time.monotonic()
        if deposes:
            # It reports a replica's role while it is cut off, but closes its clients again when it finds its successor.
            until("the node follows its successor", lambda: info(host).get("master_link_status") == "up")
        absent.reconnect()
        seconds = time.monotonic() - began + seconds_to_catch_up(primary, absent, MAX_SECONDS)
    counted = primary.counters() - before
    check_digests(primary, absent)
    return seconds, counted


def summarise(name: str, rounds: int, run: Callable[[], tuple[float, Counter[str]]]) -> Row:
    times, counts = zip(*(run() for _ in range(rounds)), strict=True)
    total: Counter[str] = sum(counts, Counter())
    syncs = {"full syncs": str(total["sync_full"]), "repairs": str(total["sync_repair"])}
    return {"returning node": name, "seconds": f"{median(times):.1f}"} | syncs


def absence(programs: Sequence[Program], rounds: int, megabytes: int = MEGABYTES) -> list[Row]:
    """1 GB, and a partition of 30 s beside 5 MB/s of writes"""
    rows = []
    for program in programs:
        cases = [(replicated(program, 1, 1, *options(program)), {"replica": False})]
        if program.kind is Kind.BASALT:
            cases.append((group(program, 2, *options(program)), {"member": False, "deposed primary": True}))
        for running, roles in cases:
            with running as nodes:
                fill(nodes.server(nodes.primary()), megabytes)
                for role, deposes in roles.items():
                    run = partial(leave_and_return, nodes, megabytes, deposes)
                    rows.append(summarise(f"{program.name} {role}", rounds, run))
    return rows
