"""Compares GETs of mostly cold values with memcached's extstore, and with the disk's random reads.

`memtier_benchmark` runs in alternating turns; Zipf's exponent is 1. memcached's extstore has the same limits and 4
I/O threads. It evicts under a load at full speed, so it gets 40 000 SETs per second, with `ext_item_age=0` until the
load ends. A lower `ext_recache_rate` during the warm-up returns its hot values to memory. "Cold" GETs are served from
the file, which for extstore includes the page cache.
"""

import json
import os
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from statistics import median

from ..hosts import ask
from ..loads import Generator
from ..network.syncs import memory_limit
from ..programs import CPUS, BenchError, Kind, MissingError, Program, find, running
from ..ratios import format_ratio
from ..servers import HOST, Server, Setup, free_port, until
from ..tables import Row
from .common import PREFIX, VALUE_BYTES, Nodes, Size, batches, fio, fio_file, key, memory, value, write

CONNECTIONS_PER_THREAD = 50
# Threads and pipeline depth. The first is memtier's default.
SHAPES = (4, 1), (1, 1), (1, 16)
PATTERNS = {"uniform": "R", "Zipf": "Z"}
# extstore evicts most keys of a load at full speed.
EXTSTORE_SETS_PER_SECOND = 40_000
EXTSTORE_THREADS = 4
# extstore returns a value to memory at one in n repeated reads. At its default, a warm-up would take minutes.
DEFAULT_RECACHE_RATE, WARM_UP_RECACHE_RATE = 2000, 2


def require_memcached() -> Program:
    if not (path := find("MEMCACHED", "memcached")):
        raise MissingError("memcached is not on the path and MEMCACHED is not set")
    return Program("memcached", Kind.MEMCACHED, path)


class Extstore(Server):
    def __init__(self, stack: ExitStack, program: Program, size: Size, threads: int, settings: str) -> None:
        file, port = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")), "extstore"), free_port()
        options = f"-u root -l {HOST} -p {port} -m {size.maxmemory_mib} -t {len(CPUS)}".split()
        # The page size must precede the path.
        storage = f"{settings},ext_path={file}:{size.tier_mib}M,ext_threads={threads},ext_max_sleep=1000"
        launcher = stack.enter_context(memory_limit(size.limit_bytes))
        process = stack.enter_context(running([*launcher, program.path, *options, "-o", storage], CPUS))
        # Its error reply to a Redis command is enough.
        until("memcached answers", lambda: bool(ask(HOST, "PING", port=port)))
        super().__init__(Setup(program), process.pid, port)
        stack.callback(self.connection.close)
        self.file = file

    def fill(self, size: Size) -> None:
        request = b"set %b 0 0 %d noreply\r\n%b\r\n"
        for batch in batches(size.keys):
            # Making up for a stall would evict keys.
            due = time.monotonic() + len(batch) / EXTSTORE_SETS_PER_SECOND
            self.connection.socket.sendall(b"".join([request % (key(n), VALUE_BYTES, value(n)) for n in batch]))
            time.sleep(max(0, due - time.monotonic()))
        # From here on, values leave memory only when it is full.
        self.configure("item_age", 86_400)
        with self.file.open("rb") as written:
            os.fsync(written)

    def configure(self, name: str, number: int) -> None:
        self.connection.socket.sendall(f"extstore {name} {number}\r\n".encode())
        if self.connection.replies.readline() != b"OK\r\n":
            raise BenchError(f"memcached has ended, or refuses to set {name}")

    def stat(self, name: str) -> int:
        self.connection.socket.sendall(b"stats\r\n")
        lines = takewhile(lambda line: line.startswith(b"STAT"), self.connection.replies)
        return int(dict(line.decode().split(maxsplit=2)[1:] for line in lines)[name])


@dataclass(frozen=True)
class Turn:
    rate: float
    cpu_us: float
    hit_share: float
    cold_share: float


def served(server: Server) -> Counter[str]:
    if isinstance(server, Extstore):
        return Counter(gets=server.stat("cmd_get"), cold=server.stat("get_extstore"))
    return Counter(gets=server.counters()["cmdstat_get"], cold=memory(server)["tier_hits"])


def take_turn(server: Server, load: list[str]) -> Turn:
    protocol = "memcache_text" if isinstance(server, Extstore) else "redis"
    served_before, before = served(server), server.usage()
    with tempfile.NamedTemporaryFile("r") as report:
        target = "-s", server.setup.host, "-p", str(server.port), "-P", protocol, f"--json-out-file={report.name}"
        with running([*load, *target], CPUS) as process:
            if process.wait():
                raise BenchError(f"memtier_benchmark has failed on {server.setup.name}")
        gets = json.load(report)["ALL STATS"]["Gets"]
    cpu_us, counted = server.usage().since(before).cpu_ns() / 1000, served(server) - served_before
    rate = gets["Ops/sec"]
    return Turn(rate, cpu_us / counted["gets"], gets["Hits/sec"] / rate, counted["cold"] / counted["gets"])


def figures(turns: list[Turn], extstore: list[Turn], disk_rate: float) -> Row:
    rate = median(turn.rate for turn in turns)
    return {
        "thousand/s": f"{rate / 1000:.1f}",
        "rate ratio to extstore": format_ratio((turn.rate for turn in turns), (turn.rate for turn in extstore)),
        "share of fio's rate": f"{rate / disk_rate:.0%}",
        "CPU µs": f"{median(turn.cpu_us for turn in turns):.1f}",
        "hits": f"{median(turn.hit_share for turn in turns):.1%}",
        "cold": f"{median(turn.cold_share for turn in turns):.0%}",
    }


def reads(program: Program, size: Size, rounds: int, seconds: int, threads: int = EXTSTORE_THREADS) -> Iterator[Row]:
    memtier, memcached = Generator.MEMTIER.require(), require_memcached()
    shape = f"-c {CONNECTIONS_PER_THREAD} --ratio=0:1 --test-time={seconds} --distinct-client-seed --randomize"
    keys = f"--key-prefix={PREFIX.decode()} --key-minimum=1 --key-maximum={size.keys[-1]}"
    with fio_file(size) as (path, _):
        disk = fio(path, size, "randread", "--bs=4k", "--iodepth=128", "--time_based", f"--runtime={seconds}")["iops"]
    yield {"load": "random 4 KiB, depth 128", "server": "fio", "thousand/s": f"{disk / 1000:.1f}"}
    with ExitStack() as stack:
        basalt = Nodes(stack, program, size, 1).start_first()
        write(basalt, size.keys)
        extstore = Extstore(stack, memcached, size, threads, "ext_item_age=0")
        extstore.fill(size)
        for name, pattern in PATTERNS.items():
            load = [memtier, *shape.split(), *keys.split(), f"--key-pattern={pattern}:{pattern}"]
            extstore.configure("recache_rate", WARM_UP_RECACHE_RATE)
            for server in basalt, extstore:
                take_turn(server, [*load, "-t1", "--pipeline=16"])
            extstore.configure("recache_rate", DEFAULT_RECACHE_RATE)
            for senders, depth in SHAPES:
                turns: dict[Server, list[Turn]] = {basalt: [], extstore: []}
                for number in range(rounds):
                    for server in list(turns)[:: -1 if number % 2 else 1]:
                        turns[server].append(take_turn(server, [*load, f"-t{senders}", f"--pipeline={depth}"]))
                basalt.check_no_errors("GET")
                for server, own in turns.items():
                    title = f"{name}, pipeline {depth}, {senders * CONNECTIONS_PER_THREAD} connections"
                    row = {"load": title, "server": server.setup.name}
                    yield row | figures(own, turns[extstore], disk)
