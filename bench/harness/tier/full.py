"""Runs the look-aside load on a full tier, and replays it on memcached's extstore and on a node without a tier.

Ratios and means cover the second half of the run. "Live" is `tier_values_bytes` as a share of the file, and "values"
is the total length of the values that `EXISTS` finds.

extstore has the same memory, file and cgroup, and stores hashes as strings. Its defaults would leave much of a small
file unused, so it has pages of 8 MiB, compacts below four free pages, and drops values below two. Many keys "evicted
from RAM" mean that the load has outrun its writer, which makes the comparison unfair. It gets one lookup at a time.

A Basalt without a tier has its `maxmemory` adjusted during the run, so that it holds as many value bytes.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from statistics import mean

from ..cache.common import MIB, node
from ..programs import Program
from ..servers import Server
from ..tables import Row
from .common import Nodes, Size, memory
from .look_aside import Load, MemcachedLoad, turnovers
from .reads import Extstore, require_memcached

# The default pages of 64 MiB are too coarse for a small file, and by default a quarter of the pages is kept free.
EXTSTORE_SETTINGS = "ext_page_size=8,ext_wbuf_size=2,ext_compact_under=4,ext_drop_under=2"


@dataclass(frozen=True)
class Period:
    step_seconds: list[float]
    # The counters of the load and the server at the end of the period.
    sample: Counter[str]


def after_warm_up(periods: list[Period]) -> list[Counter[str]]:
    return [period.sample for period in periods[(len(periods) - 1) // 2 :]]


def record(server: Server, load: Load, size: Size) -> Iterator[Period]:
    while not load.is_done(memory(server)):
        steps: list[float] = []
        # One step per MiB stores about a quarter of the file.
        while len(steps) < size.tier_mib and (began := time.monotonic()) < load.deadline:
            load.step()
            steps.append(time.monotonic() - began)
        yield Period(steps, load.counts + memory(server) + Counter(held_bytes=load.held_bytes()))


def replay(load: Load, periods: list[Period], sample: Callable[[], Counter[str]]) -> Iterator[Period]:
    """Keeps the recorded pace, because expiry and extstore's background writes depend on time."""
    for period in periods:
        steps = []
        due = time.monotonic()
        for seconds in period.step_seconds:
            began = time.monotonic()
            load.step()
            due += seconds
            time.sleep(max(0, due - time.monotonic()))
            steps.append(time.monotonic() - began)
        yield Period(steps, load.counts + sample())


def figures(name: str, server: Server, periods: list[Period]) -> Row:
    samples = after_warm_up(periods)
    last = samples[-1]
    grown = last - samples[0]

    def ratio(part: int, whole: int, form: str) -> str:
        return format(part / whole, form) if whole else ""

    held = mean(sample["held_bytes"] for sample in samples)
    row = {
        "server": name,
        "seconds": f"{sum(sum(period.step_seconds) for period in periods):.0f}",
        "lookups": str(last["lookups"]),
        "miss ratio": ratio(grown["misses"], grown["lookups"], ".3f"),
        "values, MiB": f"{held / MIB:.0f}" if held else "",
        "VmHWM, MiB": str(server.status_bytes("VmHWM") // MIB),
        "refused writes": str(last["refused"]),
    }
    if not last["tier_size_bytes"]:
        return row
    return row | {
        "turnovers": f"{turnovers(last):.1f}",
        "live": f"{mean(sample['tier_values_bytes'] for sample in samples) / last['tier_size_bytes']:.1%}",
        "written per spilled": ratio(grown["tier_written_bytes"], grown["tier_spilled_bytes"], ".2f"),
        "hits from disk": ratio(grown["tier_hits"], grown["lookups"] - grown["misses"], ".0%"),
    }


def on_extstore(memcached: Program, size: Size, threads: int, periods: list[Period]) -> Row:
    with ExitStack() as stack:
        server = Extstore(stack, memcached, size, threads, EXTSTORE_SETTINGS)
        load = stack.enter_context(closing(MemcachedLoad(server, size)))
        replayed = list(replay(load, periods, lambda: Counter(live=server.stat("extstore_bytes_used"))))
        live = mean(sample["live"] for sample in after_warm_up(replayed)) / (size.tier_mib * MIB)
        row = figures("extstore", server, replayed)
        return row | {"live": f"{live:.1%}", "evicted from RAM": str(server.stat("evictions"))}


def in_ram(program: Program, size: Size, periods: list[Period]) -> Row:
    target = round(mean(sample["held_bytes"] for sample in after_warm_up(periods)))
    options = "--maxmemory", max(target, size.maxmemory_mib * MIB), "--maxmemory-policy", "allkeys-lru"
    with node(program, 0, *options) as server, closing(Load(server, size)) as load:

        def sample() -> Counter[str]:
            """Also raises maxmemory above the target by the node's overhead, such as the allocator's rounding."""
            held, now = load.held_bytes(), memory(server)
            overhead = now["used_memory"] - now["mem_not_counted_for_evict"] - held
            server.connection.ask("CONFIG", "SET", "maxmemory", target + overhead)
            return Counter(held_bytes=held)

        return figures("Basalt, RAM only", server, list(replay(load, periods, sample)))


def full(program: Program, size: Size, threads: int) -> Iterator[Row]:
    memcached = require_memcached()
    with ExitStack() as stack:
        server = Nodes(stack, program, size, 1).start_first("--tier-collections", "yes")
        periods = list(record(server, stack.enter_context(closing(Load(server, size))), size))
        yield figures("Basalt", server, periods)
    yield on_extstore(memcached, size, threads, periods)
    yield in_ram(program, size, periods)
