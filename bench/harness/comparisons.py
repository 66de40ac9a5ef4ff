"""The scenarios that compare Basalt with its peers.

With fewer than 8 CPUs, the servers and the load share all of them. Then `shards` runs 1 to 16 shards under 200
connections, and the peers keep their defaults. With 8 or more, the load gets half of the CPUs, with a thread of 50
connections on each. The shard counts then double up to the other half, and the peers run with the same numbers of
`io-threads` or threads. Basalt is compared with the fastest Redis or Valkey that has no more threads.

A hop between shards costs more far from saturation, where each batch needs a wake-up. Pipelined scripts cost more on
two shards, because they lock and borrow the other shard's keys.
"""

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace

from .loads import CROSSING_LOADS, EVAL, GET, MGET_8, MGET_100, MIXED, MSET_8, MULTI, REPLICATED_SET, SYNCED_SET, Load
from .programs import Kind
from .ratios import format_ratio
from .servers import Setup
from .tables import Row, print_table
from .turns import Bench, Figure, Options, Series, Turn

REDIS_AND_VALKEY = Kind.REDIS, Kind.VALKEY
MULTI_KEY_LOADS = MGET_8, MGET_100, MSET_8, EVAL, MULTI


def builds(options: Options, *shard_counts: int) -> list[Setup]:
    return [Setup(build, shards) for shards in shard_counts for build in options.builds]


def peers(options: Options, *kinds: Kind, threads: int = 0) -> list[Setup]:
    return [Setup(peer, threads) for peer in options.peers if peer.kind in kinds]


def of_kind(results: Sequence[Series], *kinds: Kind) -> list[Series]:
    return [series for series in results if series.setup.program.kind in kinds]


def cheapest(results: Sequence[Series]) -> Series | None:
    return min(results, key=lambda series: series.median(Turn.cpu_us), default=None)


def fastest(results: Sequence[Series]) -> Series | None:
    return max(results, key=lambda series: series.median(Turn.rate), default=None)


def ratio(series: Series, reference: Series | None, figure: Figure) -> str:
    return format_ratio(map(figure, series.turns), map(figure, reference.turns)) if reference else ""


def compare(bench: Bench, load: Load, setups: Sequence[Setup]) -> None:
    results = bench.measure(load, setups)
    references, pogocache = of_kind(results, *REDIS_AND_VALKEY), fastest(of_kind(results, Kind.POGOCACHE))
    rows = [
        {
            "server": series.name,
            "CPU µs": f"{series.median(Turn.cpu_us):.2f}",
            "CPU ratio": ratio(series, cheapest(references), Turn.cpu_us),
            "replica's CPU µs": f"{series.median(Turn.replica_cpu_us):.2f}" if series.setup.has_replica else "",
            "thousand/s": f"{series.median(Turn.rate) / 1000:.1f}",
            "rate ratio": ratio(series, fastest(references), Turn.rate),
            "rate to pogocache": ratio(series, pogocache, Turn.rate),
        }
        for series in results
    ]
    print_table(f"{load.title}, {load.connections} connections", rows)


def loads(bench: Bench) -> None:
    """CPU time per request of seven common loads, by default and with two shards"""
    setups = builds(bench.options, 0, 2) + peers(bench.options, *REDIS_AND_VALKEY)
    for load in GET, *MULTI_KEY_LOADS:
        compare(bench, load, setups + peers(bench.options, Kind.POGOCACHE))
    replicated = [replace(setup, has_replica=True) for setup in setups]
    compare(bench, REPLICATED_SET, replicated)


def crossing(bench: Bench) -> None:
    """CPU time per request of scripts and COPY, whose keys can be on different shards"""
    setups = builds(bench.options, 0, 2) + peers(bench.options, *REDIS_AND_VALKEY)
    for load in CROSSING_LOADS:
        # Each load gets new servers. The queue's hot slot would keep a shard to itself, and no other key would cross.
        with ExitStack() as stack:
            compare(Bench(bench.options, stack), load, setups)


def always(bench: Bench) -> None:
    """throughput with `appendfsync always`"""
    setups = builds(bench.options, 0, 2) + peers(bench.options, *REDIS_AND_VALKEY)
    synced = [replace(setup, appendfsync="always") for setup in setups]
    compare(bench, SYNCED_SET, synced)


def defaults(bench: Bench) -> None:
    """every server as it starts, under memtier's default threads and connections"""
    for pipeline in 1, 16:
        compare(bench, replace(MIXED, pipeline=pipeline), builds(bench.options, 0) + peers(bench.options, *Kind))


def latency(bench: Bench) -> None:
    """p50 and p99 of one client's GETs beside each multi-key load"""
    setups = builds(bench.options, 0, 2) + peers(bench.options, Kind.REDIS)
    for load in MULTI_KEY_LOADS:
        results = bench.measure(load, setups, with_probe=True)
        redis = next(iter(of_kind(results, Kind.REDIS)), None)
        rows = [
            {
                "server": series.name,
                "GETs": str(sum(len(turn.probe_seconds) for turn in series.turns)),
                "p50 ms": f"{series.probe_ms(50):.2f}",
                "p99 ms": f"{series.probe_ms(99):.2f}",
                "p99 to Redis": f"{series.probe_ms(99) / redis.probe_ms(99):.2f}" if redis else "",
                "load, thousand/s": f"{series.median(Turn.rate) / 1000:.1f}",
            }
            for series in results
        ]
        print_table(f"One client's GET beside {load.title}", rows)


def shards(bench: Bench) -> list[Row]:
    """the scaling table: cost and throughput by the number of shards"""
    options, placement = bench.options, bench.options.placement
    setups = builds(options, *options.shard_counts)
    # Threads that spin while they wait would take shared CPUs from the load, so there the peers keep their defaults.
    for threads in [0] if placement.is_shared else options.shard_counts:
        setups += peers(options, *Kind, threads=threads)
    load_threads = MIXED.threads if placement.is_shared else max(MIXED.threads, len(placement.load))
    measured = []
    for load, base_shards in (MIXED.with_memtier(load_threads), 1), (MGET_8.with_memtier(load_threads), 2):
        results = bench.measure(load, setups)
        rows = [scaling_row(series, results, base_shards) for series in results]
        print_table(f"{load.title}, {load.connections} connections, by shards", rows)
        measured += [{"load": load.title} | row for row in rows]
    return measured


def scaling_row(series: Series, results: Sequence[Series], base_shards: int) -> Row:
    def per_request(counter: str) -> str:
        if series.setup.program.kind is not Kind.BASALT:
            return ""
        return f"{series.median(lambda turn: turn.counted[counter] / turn.requests):.3f}"

    def switches(turn: Turn) -> float:
        return sum(thread.context_switches for thread in turn.usage.threads.values()) / turn.requests

    base = next((other for other in results if other.setup == replace(series.setup, threads=base_shards)), None)
    references = [peer for peer in of_kind(results, *REDIS_AND_VALKEY) if peer.setup.threads <= series.setup.threads]
    cpu_us = series.median(Turn.cpu_us)
    # The kernel only samples whether a thread is in user mode, so one turn has too few samples.
    user_ticks = sum(turn.usage.user_ticks for turn in series.turns)
    user_share = user_ticks / max(1, user_ticks + sum(turn.usage.system_ticks for turn in series.turns))
    return {
        "server": series.name,
        "thousand/s": f"{series.median(Turn.rate) / 1000:.0f}",
        "rate ratio": ratio(series, fastest(references), Turn.rate),
        "CPUs busy": f"{series.median(lambda turn: turn.usage.cpu_ns() / 1e9 / turn.seconds):.1f}",
        "CPU µs": f"{cpu_us:.2f}",
        f"to {base_shards} shard{'s' * (base_shards > 1)}": ratio(series, base, Turn.cpu_us),
        "user": f"{cpu_us * user_share:.2f}",
        "system": f"{cpu_us * (1 - user_share):.2f}",
        "messages": per_request("shard_messages_sent"),
        "wake-ups": per_request("shard_wakeups_sent"),
        "ticks": per_request("shard_ticks"),
        "ring enters": per_request("shard_ring_enters"),
        "switches": f"{series.median(switches):.3f}",
    }
