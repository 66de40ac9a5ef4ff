"""Full syncs beside writers: over a long link, and with little memory.

CPU time is that of both nodes and their forks. In `sync` the peers have no output limit. In `limited_sync` they have
their default, and each node has three quarters of its cgroup as `maxmemory`, with `allkeys-lru`.
"""

import math
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from ..programs import Kind, MissingError, Program, ReplyError
from ..servers import HOST, Server, until
from ..tables import Row
from .common import check_digests, fill, seconds_to_catch_up, start_node, writing
from .relay import Link, relayed

MEGABYTES = 2000
LIMITED_MEGABYTES = 340
MEMORY_LIMIT_BYTES = 512 << 20
MAX_SECONDS = 120


@dataclass(frozen=True)
class Outcome:
    # Infinity if the replica has not caught up, and NaN if a node has ended or refused a write.
    seconds: float
    attempts: int = 0
    evicted_keys: int = 0
    writers_share: float = 0
    cpu_seconds: float = 0


def measure(primary: Server, replica: Server, link: Link, megabytes: int, megabytes_per_second: int) -> Outcome:
    fill(primary, megabytes)
    before, cpu_before = primary.counters(), primary.total_cpu_seconds()
    with relayed(primary.port, link) as relay:
        try:
            with writing(primary, megabytes, megabytes_per_second) as share:
                replica.connection.ask("REPLICAOF", HOST, relay.port)
                seconds, writers_share = seconds_to_catch_up(primary, replica, MAX_SECONDS), share()
        except (ReplyError, ConnectionError):
            return Outcome(math.nan)
        counted = primary.counters() - before
        cpu_seconds = primary.total_cpu_seconds() - cpu_before + replica.total_cpu_seconds()
        if math.isfinite(seconds):
            check_digests(primary, replica)
    return Outcome(seconds, counted["sync_full"], counted["evicted_keys"], writers_share, cpu_seconds)


def summarise(name: str, own: list[Outcome]) -> Row:
    seconds = median(outcome.seconds for outcome in own)
    cells = {
        "seconds": f"{seconds:.1f}" if math.isfinite(seconds) else f"over {MAX_SECONDS}",
        "most attempts": str(max(outcome.attempts for outcome in own)),
        "most keys evicted": str(max(outcome.evicted_keys for outcome in own)),
        "writers' rate kept": f"{median(outcome.writers_share for outcome in own):.0%}",
        "CPU s": f"{median(outcome.cpu_seconds for outcome in own):.1f}",
    }
    if any(math.isnan(outcome.seconds) for outcome in own):
        cells = dict.fromkeys(cells, "") | {"seconds": "failed"}
    return {"server": name} | cells


def compare(programs: Sequence[Program], rounds: int, run: Callable[[ExitStack, Program], Outcome]) -> list[Row]:
    outcomes: dict[str, list[Outcome]] = {program.name: [] for program in programs}
    for program in [*programs] * rounds:
        with ExitStack() as stack:
            outcomes[program.name].append(run(stack, program))
    return [summarise(*pair) for pair in outcomes.items()]


def sync(programs: Sequence[Program], rounds: int, megabytes: int = MEGABYTES) -> list[Row]:
    """2 GB over 1 Gbit/s with 20 ms round trips, beside 50 MB/s of writes"""

    def start(stack: ExitStack, program: Program) -> Server:
        unlimited = [] if program.kind is Kind.BASALT else ["--client-output-buffer-limit", "replica 0 0 0"]
        return start_node(stack, program, *unlimited)

    return compare(programs, rounds, lambda *of: measure(start(*of), start(*of), Link(1000, 0.02), megabytes, 50))


@contextmanager
def memory_limit(limit_bytes: int = MEMORY_LIMIT_BYTES) -> Iterator[tuple[str, ...]]:
    """Yields a launcher that runs a command in a new cgroup."""
    root = Path("/sys/fs/cgroup")
    parent, file = (root / "memory", "memory.limit_in_bytes") if (root / "memory").is_dir() else (root, "memory.max")
    try:
        cgroup = Path(tempfile.mkdtemp(prefix="basalt-bench-", dir=parent))
    except OSError as error:
        raise MissingError(f"it cannot create a cgroup: {error}") from error
    try:
        (cgroup / file).write_text(str(limit_bytes))
        yield "sh", "-c", 'echo $$ >"$0" && exec "$@"', str(cgroup / "cgroup.procs")
    finally:
        # A peer's fork ends a moment after its parent.
        until("the cgroup is empty", lambda: not (cgroup / "cgroup.procs").read_text())
        cgroup.rmdir()


def limited_sync(programs: Sequence[Program], rounds: int, megabytes: int = LIMITED_MEGABYTES) -> list[Row]:
    """nodes of 512 MiB over 100 Mbit/s, beside 10 MB/s of writes"""

    def start(stack: ExitStack, program: Program) -> Server:
        cache = "--maxmemory", str(MEMORY_LIMIT_BYTES * 3 // 4), "--maxmemory-policy", "allkeys-lru"
        return start_node(stack, program, *cache, launcher=stack.enter_context(memory_limit()))

    return compare(programs, rounds, lambda *of: measure(start(*of), start(*of), Link(100, 0.02), megabytes, 10))
