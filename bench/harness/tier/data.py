"""Loads more data than fits in memory once, and passes it through a restart, a sync, a failover and a transfer.

MB/s counts the data once, although a transfer writes three copies. CPU time is the nodes' sum, and `VmHWM` their
maximum. Bytes per cold key are `MEMORY USAGE` less the name. The figure in brackets includes all growth of
`used_memory` that hot keys do not explain.
"""

import os
import random
import signal
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from statistics import mean

from ..clusters import Router, run_tool
from ..hosts import PORT, ask, info
from ..programs import BenchError, Program
from ..servers import REPLY_TIMEOUT_SECONDS, Connection, Server, encode, until
from ..tables import Row
from .common import PATIENCE, PREFIX, VALUE_BYTES, Nodes, Size, fio, fio_file, key, memory, value, write

STEPS = "save", "restart", "sync", "failover", "transfer"
STEP_TIMEOUT_SECONDS = PATIENCE * REPLY_TIMEOUT_SECONDS
KEYS_PER_SCAN = 2000
SAMPLED_KEYS = 2000


def read_back(host: str) -> Iterator[int]:
    """Yields the numbers of a node's keys, and fails at a wrong value. SCAN's order is close to that on the disk."""
    header, cursor = b"$%d\r\n" % VALUE_BYTES, b""
    with closing(Connection(PORT, host)) as link:
        while cursor != b"0":
            link.socket.sendall(encode("SCAN", cursor or 0, "COUNT", KEYS_PER_SCAN))
            _, _, cursor, count = (link.replies.readline().strip() for _ in range(4))
            names = [link.replies.readline() + link.replies.readline() for _ in range(int(count[1:]))]
            link.socket.sendall(b"".join([b"*2\r\n$3\r\nGET\r\n" + name for name in names]))
            for name in names:
                number, line = int(name.partition(PREFIX)[2]), link.replies.readline()
                if line != header or link.replies.read(VALUE_BYTES + 2)[:-2] != value(number):
                    raise BenchError(f"{host} has a wrong reply for {key(number)!r}, which starts with {line!r}")
                yield number


def cold_key_bytes(server: Server, size: Size, used_when_empty: int) -> Row:
    """Returns the memory per cold key beyond its name: as reported, and as all growth that hot keys do not explain."""
    names = [key(number) for number in random.choices(size.keys, k=SAMPLED_KEYS)]
    usages = [int(server.connection.ask("MEMORY", "USAGE", name)[0]) - len(name) for name in names]
    cold, hot = [n for n in usages if n < VALUE_BYTES], [n for n in usages if n >= VALUE_BYTES]
    if not cold:
        raise BenchError("the data fits in maxmemory")
    now, keys = memory(server), len(size.keys)
    explained = used_when_empty + keys * mean(map(len, names)) + (keys - now["tier_values"]) * mean(hot or [0])
    return {"bytes per cold key": f"{mean(cold):.0f} ({(now['used_memory'] - explained) / now['tier_values']:.0f})"}


def start_member(group: Nodes, host: str, name: str, *options: str) -> None:
    members = (f"{member}:{PORT}" for member in group.hosts)
    group.start(host, "--group", name, *members, "--cluster-enabled", "yes", *options)


def await_sync(replica: Server) -> None:
    until("the replica is in sync", lambda: replica.applied_offset() >= 0, PATIENCE)


def primary(group: Nodes) -> str:
    return next(host for host in group.running if info(host)["role"] == "master")


class Steps:
    """A plain node gets the data. The group `source` copies it, and gives half of its slots to `target`."""

    def __init__(self, stack: ExitStack, program: Program, size: Size) -> None:
        self.program, self.size = program, size
        self.plain, self.source = Nodes(stack, program, size, 1, 2), Nodes(stack, program, size, 2, 3)
        self.target = Nodes(stack, program, replace(size, megabytes=size.megabytes // 2), 3, 3)
        self.first = self.plain.hosts[0]
        self.snapshot = self.plain.folder / self.first / "dump.rdb"
        with fio_file(size) as (path, write_rate):
            self.disk = {"read": fio(path, size, "read")["bw_bytes"] / 1e6, "write": write_rate / 1e6}
            self.disk["copy"] = fio(path, size, "readwrite")["bw_bytes"] / 1e6

    def servers(self) -> list[Server]:
        return [server for nodes in (self.plain, self.source, self.target) for server, _ in nodes.running.values()]

    def measure(self, name: str, work: Callable[[], object], share_of_data: float = 1) -> Row:
        for server in self.servers():
            # Resets VmHWM.
            (server.proc / "clear_refs").write_text("5")
        before, began = {server: server.total_cpu_seconds() for server in self.servers()}, time.monotonic()
        work()
        seconds, servers = time.monotonic() - began, self.servers()
        row = {"step": name, "seconds": f"{seconds:.2f}"}
        if rate := self.size.megabytes * share_of_data / seconds:
            row |= {"MB/s": f"{rate:.0f}"} | {f"of fio's {way}": f"{rate / top:.0%}" for way, top in self.disk.items()}
        return row | {
            "evicted": str(sum(server.counters()["evicted_keys"] for server in servers)),
            "CPU s": f"{sum(server.total_cpu_seconds() - before.get(server, 0) for server in servers):.1f}",
            "VmHWM, MiB": str(max(server.status_bytes("VmHWM") for server in servers) >> 20),
        }

    def check(self, *hosts: str) -> Row:
        """Compares the keys and values of these nodes together with those that were written."""
        found = sorted(number for host in hosts for number in set(read_back(host)))
        if found != list(self.size.keys):
            raise BenchError(f"the keys differ: {len(self.size.keys)} were written, and {len(found)} are on {hosts}")
        return {"values": "verified"}

    def load(self) -> Row:
        server = self.plain.start_first()
        empty = memory(server)["used_memory"]
        row = self.measure("load", lambda: write(server, self.size.keys))
        server.await_idle()
        per_key = cold_key_bytes(server, self.size, empty)
        return row | self.check(self.first) | per_key

    def save(self) -> Row:
        return self.measure("save", lambda: ask(self.first, "SAVE", timeout=STEP_TIMEOUT_SECONDS))

    def restart(self) -> Row:
        self.plain.kill(self.first)
        with self.snapshot.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        return self.measure("restart", self.plain.start_first) | self.check(self.first)

    def sync(self) -> Row:
        replica = self.plain.hosts[1]
        self.plain.start(replica)

        def follow() -> None:
            ask(replica, "REPLICAOF", self.first, PORT)
            await_sync(self.plain.server(replica))

        row = self.measure("full sync", follow) | self.check(replica)
        self.plain.kill(replica)
        return row

    def form_cluster(self) -> None:
        # The delay lets all members share one snapshot.
        ask(self.first, "CONFIG", "SET", "repl-diskless-sync-delay", 2)
        for host in self.source.hosts:
            start_member(self.source, host, "source", "--replicaof", self.first, str(PORT))
        for host in self.source.hosts:
            await_sync(self.source.server(host))
        until("the group forms", lambda: ask(self.source.hosts[0], "GROUP", "FORM") == "OK")
        self.source.await_group()
        self.plain.kill(self.first)
        run_tool(self.program, "create-cluster", *(f"{host}:{PORT}" for host in self.source.hosts))

    def failover(self) -> Row:
        old = primary(self.source)
        with closing(Router(next(host for host in self.source.hosts if host != old))) as router:

            def fail_over() -> None:
                os.kill(self.source.running.pop(old)[0].pid, signal.SIGKILL)
                until("a write is accepted", lambda: router.ask("SET", key(1).decode(), value(1)) == "OK")

            # The old primary's file is removed outside the measured time.
            with self.source.running[old][1]:
                row = self.measure("failover", fail_over, 0)
        return row | self.check(primary(self.source))

    def transfer(self) -> Row:
        for host in self.target.hosts:
            start_member(self.target, host, "target")
        self.target.await_group()
        contacts = [f"{primary(group)}:{PORT}" for group in (self.target, self.source)]
        row = self.measure("transfer of half", lambda: run_tool(self.program, "add-group", *contacts), 0.5)
        with closing(Connection(PORT, primary(self.target), STEP_TIMEOUT_SECONDS)) as link:
            reply = link.ask("GROUP", "VERIFY")
        if reply[reply.index("result") + 1] != "equal":
            raise BenchError(f"GROUP VERIFY on the target answers: {' '.join(reply)}")
        return row | self.check(primary(self.source), primary(self.target))


def data(program: Program, size: Size, chosen: Collection[str] = STEPS) -> Iterator[Row]:
    with ExitStack() as stack:
        steps = Steps(stack, program, size)
        for way, rate in steps.disk.items():
            yield {"step": f"fio's {way}", "seconds": f"{size.megabytes / rate:.2f}", "MB/s": f"{rate:.0f}"}
        yield steps.load()
        if "save" in chosen or "restart" in chosen:
            yield steps.save()
        if "restart" in chosen:
            yield steps.restart()
        steps.snapshot.unlink(missing_ok=True)
        if "sync" in chosen:
            yield steps.sync()
        if "failover" in chosen or "transfer" in chosen:
            steps.form_cluster()
        if "failover" in chosen:
            yield steps.failover()
        if "transfer" in chosen:
            yield steps.transfer()
