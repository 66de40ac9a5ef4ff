"""Runs the look-aside load beside a replica, saves, slow readers and a frozen disk, and watches the stored bytes.

At the end, all values on the replica are compared too. A node that dies, closes the load's connection or is silent
for 30 s stops the run, and the table says so.

Phase "saves" (12 s): Both nodes save every 5 s. From here on, four clients each request 200 keys, read 160 KiB/s, and
reconnect every 12 s.

Phase "freeze" (12 s): `DEBUG TIER-FAULTS` holds both tiers' I/O until the phase ends. That stalls the load, so
another client offers up to `maxmemory` of new keys.

Phase "recovery" (until the load ends, and at least 12 s): The saves resume.

A warm-up first stores 1.5 times the file. "Stored" bytes are the data in RAM plus `tier_values_bytes`, sampled ten
times per second. A "fall" is measured from the highest earlier sample, so a second full sync counts as one on the
replica.
"""

import random
import signal
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from threading import Event

from ..cache.common import MIB
from ..hosts import PORT
from ..programs import Program, ReplyError
from ..servers import Connection, Server, stat_fields
from ..tables import Row
from .common import Nodes, Size, pool
from .data import await_sync
from .look_aside import PIPELINE, Load, stored_bytes, turnovers

POLL_SECONDS = 0.1
# The disturbances start when the load has stored this many times the file.
WARM_UP_FILES = 1.5
PHASE_SECONDS = 12
SAVE_PERIOD_SECONDS = 5
SLOW_READERS, SLOW_LOOKUPS, SLOW_READ_BYTES = 4, 200, 16 << 10
NEW_VALUE_BYTES = 100_000


class Watched:
    """A node's figures, which outlast the node."""

    def __init__(self, name: str, server: Server) -> None:
        self.name, self.server = name, server
        self.info: Counter[str] = Counter()
        self.peak_resident = self.peak_stored = self.saves = 0
        self.fall, self.fall_phase = 0.0, ""
        self.save_due = 0.0

    def sample(self, phase: str) -> None:
        # A process that has ended lacks the field.
        with suppress(IndexError):
            self.peak_resident = self.server.status_bytes("VmHWM")
        self.info = Counter({name: int(text) for name, text in self.server.connection.info().items() if text.isdigit()})
        stored = stored_bytes(self.info)
        self.peak_stored = max(self.peak_stored, stored)
        if self.peak_stored > self.info["maxmemory"] and (fall := 1 - stored / self.peak_stored) > self.fall:
            self.fall, self.fall_phase = fall, phase

    def save_if_due(self) -> None:
        if self.info["rdb_bgsave_in_progress"] or time.monotonic() < self.save_due:
            return
        # A node refuses during a full sync.
        with suppress(ReplyError):
            self.server.connection.ask("BGSAVE")
            self.saves += 1
            self.save_due = time.monotonic() + SAVE_PERIOD_SECONDS

    def row(self) -> Row:
        state, *_, exit_code = stat_fields(self.server.proc)
        return {
            "node": self.name,
            "killed": "no" if state != "Z" else "yes" if int(exit_code) == signal.SIGKILL else "has ended",
            "VmHWM, MiB": str(self.peak_resident // MIB),
            "peak stored, MiB": str(self.peak_stored // MIB),
            "largest fall": f"{self.fall:.1%}",
            "phase of that fall": self.fall_phase,
            "turnovers": f"{turnovers(self.info):.1f}" if self.info else "",
            "saves": str(self.saves),
        }


@contextmanager
def repeating(work: Callable[[], object], stop: Event) -> Iterator[None]:
    """Repeats `work` on a thread until the block ends or `stop` is set. A failure sets it, and is raised at the end."""

    def run() -> None:
        try:
            while not stop.is_set():
                work()
        finally:
            stop.set()

    with ThreadPoolExecutor(1) as executor:
        result = executor.submit(run)
        try:
            yield
        finally:
            stop.set()
        result.result()


def read_slowly(host: str, load: Load, stop: Event) -> None:
    """Requests more than the sockets hold, and leaves after one phase. The node may close such a client."""
    end = time.monotonic() + PHASE_SECONDS
    with suppress(OSError), socket.create_connection((host, PORT), PHASE_SECONDS) as link:
        link.sendall(b"".join(map(load.request, random.choices(load.keys, k=SLOW_LOOKUPS))))
        link.setblocking(False)
        while time.monotonic() < end and not stop.wait(POLL_SECONDS):
            with suppress(BlockingIOError):
                link.recv(SLOW_READ_BYTES)
    stop.wait(POLL_SECONDS)


def disturb(nodes: list[Watched], load: Load, size: Size) -> None:
    host, stop = nodes[0].server.setup.host, Event()

    def poll(phase: str) -> bool:
        for node in nodes:
            node.sample(phase)
        return not stop.wait(POLL_SECONDS)

    def run_saves(phase: str, is_done: Callable[[], bool]) -> None:
        end = time.monotonic() + PHASE_SECONDS
        while poll(phase) and (time.monotonic() < end or not is_done()):
            for node in nodes:
                node.save_if_due()

    def delay_disks(seconds: float) -> None:
        for node in nodes:
            node.server.connection.ask("DEBUG", "TIER-FAULTS", round(seconds * 1e6), 0, 0)

    def write_new_key(link: Connection) -> None:
        try:
            link.ask("SET", f"new:{time.monotonic_ns()}", pool()[:NEW_VALUE_BYTES])
        except ReplyError:
            load.counts["refused_new"] += 1
        time.sleep(PHASE_SECONDS * NEW_VALUE_BYTES / (size.maxmemory_mib * MIB))

    with repeating(load.step, stop), ExitStack() as readers:
        while poll("warm-up") and time.monotonic() < load.deadline:
            if load.counts["offered_bytes"] > WARM_UP_FILES * size.tier_mib * MIB:
                break
        for _ in range(SLOW_READERS):
            readers.enter_context(repeating(lambda: read_slowly(host, load, stop), stop))
        run_saves("saves", lambda: True)
        # The load waits at its first cold key. In a real cache, other clients would keep storing their misses.
        with closing(Connection(PORT, host)) as link, repeating(lambda: write_new_key(link), Event()):
            end = time.monotonic() + PHASE_SECONDS
            # The delay shrinks, so that all I/O resumes at the same time.
            delay_disks(PHASE_SECONDS)
            while poll("freeze") and (left := end - time.monotonic()) > 0:
                delay_disks(left)
            delay_disks(0)
        run_saves("recovery", lambda: load.is_done(nodes[0].info))


def disturbed(program: Program, size: Size) -> Iterator[Row]:
    with ExitStack() as stack:
        nodes = Nodes(stack, program, size, 1, 2)
        primary = nodes.start_first("--tier-collections", "yes")
        nodes.start(nodes.hosts[1], "--tier-collections", "yes", "--replicaof", nodes.hosts[0], str(PORT))
        replica = primary.replica = nodes.server(nodes.hosts[1])
        await_sync(replica)
        watched = [Watched("primary", primary), Watched("replica", replica)]
        load = stack.enter_context(closing(Load(primary, size)))
        outcome = "complete"
        try:
            disturb(watched, load, size)
            primary.await_replica()
            for first in load.keys[::PIPELINE]:
                load.look_up(replica.connection, load.keys[first : first + PIPELINE])
        except (OSError, ReplyError) as error:
            outcome = f"STOPPED: {error}"
            # A killed process closes its sockets before it has ended.
            time.sleep(1)
        yield watched[0].row() | {
            "full syncs": str(watched[0].info["sync_full"]),
            "refused writes": str(load.counts["refused"] + load.counts["refused_new"]),
            "run": outcome,
        }
        yield watched[1].row()
