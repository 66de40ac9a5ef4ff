"""The data, the nodes and the disk's own rates, which the tier's scenarios share.

Values are 2 KiB of random bytes, derived from the key. Each node has `allkeys-lru`, a cgroup of `maxmemory` plus 256
MiB, and a tier of 11 GiB per 5 GB of values. All nodes share the CPUs and the disk of `TMPDIR`, which needs 55 GB.
`fio` uses direct I/O on a file as large as the data. Its "copy" reads and writes equal amounts at once, as a restart
or a sync on one disk does.
"""

import json
import random
import shutil
import subprocess
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

from ..hosts import PORT, Servers
from ..network.syncs import memory_limit
from ..programs import CPUS, BenchError, MissingError, Program
from ..servers import Server, Setup, start_empty
from ..tables import Row

VALUE_BYTES = 2048
PREFIX = b"key:"
# A prime, and far larger than the window of any compression in a snapshot or a stream.
POOL_BYTES = 16_777_213
KEYS_PER_WRITE = 100
HEADROOM_MIB = 256
# 5000 MB get 11 GiB.
TIER_MIB_PER_MEGABYTE = 11 * 1024 / 5000
# Steps that move all data may take this many times the harness's usual timeout.
PATIENCE = 10


@dataclass(frozen=True)
class Size:
    megabytes: int
    maxmemory_mib: int
    headroom_mib: int = HEADROOM_MIB

    @property
    def keys(self) -> range:
        """Starts at 1, because memtier's Zipf distribution takes a key's number as its rank."""
        return range(1, self.megabytes * 10**6 // VALUE_BYTES + 1)

    @property
    def tier_mib(self) -> int:
        return round(self.megabytes * TIER_MIB_PER_MEGABYTE)

    @property
    def limit_bytes(self) -> int:
        return (self.maxmemory_mib + self.headroom_mib) << 20


FULL_SIZE = Size(5000, 512)


@cache
def pool() -> bytes:
    return random.Random(0).randbytes(POOL_BYTES + VALUE_BYTES)


def key(number: int) -> bytes:
    return b"%b%d" % (PREFIX, number)


def value(number: int) -> bytes:
    start = number * VALUE_BYTES % POOL_BYTES
    return pool()[start : start + VALUE_BYTES]


def batches(numbers: Sequence[int]) -> Iterator[Sequence[int]]:
    return (numbers[first : first + KEYS_PER_WRITE] for first in range(0, len(numbers), KEYS_PER_WRITE))


def write(server: Server, numbers: Sequence[int]) -> None:
    """Sets the keys as fast as the server reads the requests."""
    request = b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
    server.connection.send_unanswered(
        b"".join([request % (len(name := key(n)), name, VALUE_BYTES, value(n)) for n in batch])
        for batch in batches(numbers)
    )
    server.check_no_errors("SET")
    if evicted := server.counters()["evicted_keys"]:
        raise BenchError(f"{server.setup.name} has evicted {evicted} keys")


def memory(server: Server) -> Counter[str]:
    return Counter({name: int(text) for name, text in server.connection.info("memory").items() if text.isdigit()})


class Nodes(Servers):
    """Nodes that each have a tier and a cgroup, and end when `stack` closes."""

    def __init__(self, stack: ExitStack, program: Program, size: Size, net: int, count: int = 1) -> None:
        super().__init__(program, net, count, Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-"))))
        self.stack, self.size = stack, size

    def start(self, host: str, *options: str) -> None:
        folder, stack = self.folder / host, self.stack.enter_context(ExitStack())
        folder.mkdir(exist_ok=True)
        # A killed node leaves its file.
        stack.callback((folder / "basalt.tier").unlink, missing_ok=True)
        defaults = (
            f"--maxmemory {self.size.maxmemory_mib}mb --maxmemory-policy allkeys-lru --tier-size {self.size.tier_mib}mb "
            f"--bind-source-addr {host} --protected-mode no --enable-debug-command yes --repl-diskless-sync-delay 0"
        ).split()
        program = replace(self.program, options=(*defaults, "--tier-dir", str(folder), *self.program.options))
        setup = Setup(program, host=host, launcher=stack.enter_context(memory_limit(self.size.limit_bytes)))
        server = start_empty(setup, CPUS, *options, port=PORT, folder=str(folder), patience=PATIENCE)
        self.running[host] = stack.enter_context(server), stack

    def start_first(self, *options: str) -> Server:
        self.start(self.hosts[0], *options)
        return self.server(self.hosts[0])


def fio(path: str, size: Size, pattern: str, *options: str) -> dict[str, float]:
    """Returns fio's figures for direct I/O on a file as large as the data, by default in large blocks."""
    if not shutil.which("fio"):
        raise MissingError("fio is not on the path")
    job = f"--name=disk --size={size.megabytes * 10**6 >> 20}m --rw={pattern} --direct=1 --ioengine=io_uring"
    command = ["fio", "--output-format=json", *job.split(), f"--filename={path}", "--bs=512k", "--iodepth=16", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise BenchError(f"fio has failed: {done.stderr}")
    return dict(json.loads(done.stdout)["jobs"][0]["write" if pattern == "write" else "read"])


@contextmanager
def fio_file(size: Size) -> Iterator[tuple[str, float]]:
    """Yields a file that fio has written, and the bytes per second of that."""
    with tempfile.NamedTemporaryFile(prefix="bench-") as file:
        yield file.name, fio(file.name, size, "write")["bw_bytes"]


def collect(rows: Iterable[Row]) -> list[Row]:
    """Prints each row as soon as it is measured. Returns all rows with the same columns."""
    seen = []
    for row in rows:
        print("- " + "; ".join(f"{heading}: {cell}" for heading, cell in row.items()), flush=True)
        seen.append(row)
    print()
    blank = {heading: "" for row in seen for heading in row}
    return [blank | row for row in seen]
