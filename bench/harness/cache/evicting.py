"""The CPU time of SET in a full cache, beside the peers."""

from argparse import Namespace
from contextlib import ExitStack
from dataclasses import replace
from itertools import count

from ..loads import Load
from ..programs import BenchError, Kind, Program, divide_cpus, find_peers
from ..ratios import format_ratio
from ..servers import VALUE, Connection, Setup
from ..tables import Row, print_table
from ..turns import Bench, Options, Turn
from .common import NUMBER, in_writes, numbered, verdict

# Two random numbers make nearly every key a new one.
NEW_KEYS = Load("SET under eviction", ("set", "__rand_int__:__rand_int__", VALUE), ("set",))
GOAL_BY_SHARDS = {0: 0.65, 2: 0.9}
TURN_SECONDS = 0.25
SETTLE_SECONDS = 3


def fill(link: Connection) -> None:
    """Writes keys like those of the load until the server evicts."""
    template = numbered("SET", f"{NUMBER}:{'f' * len(NUMBER)}", VALUE)
    for requests in in_writes(template % key for key in count()):
        link.send_unanswered([requests])
        stats = link.info("stats")
        if stats["total_error_replies"] != "0":
            raise BenchError("a server refuses writes instead of evicting")
        if stats["evicted_keys"] != "0":
            return


def evicting(build: Program, options: Namespace) -> list[Row]:
    """CPU time per SET under eviction, over the better peer's"""

    def limited(program: Program, policy: str) -> Program:
        limits = "--maxmemory", options.maxmemory, "--maxmemory-policy", policy
        return replace(program, name=f"{program.name}, {policy}", options=(*program.options, *limits))

    NEW_KEYS.generator.require()
    peers = [Setup(limited(peer, options.peer_policy)) for peer in find_peers() if peer.kind is not Kind.POGOCACHE]
    if not peers:
        raise BenchError("no peer was found: set REDIS_SERVER or VALKEY_SERVER")
    ours = [Setup(limited(build, policy), shards) for policy in options.policies for shards in GOAL_BY_SHARDS]
    with ExitStack() as stack:
        bench = Bench(Options([], [], divide_cpus(0), [], options.rounds, TURN_SECONDS, SETTLE_SECONDS, [], []), stack)
        for setup in peers + ours:
            fill(bench.server(setup).connection)
        measured = bench.measure(NEW_KEYS, peers + ours)
    best = min(measured[: len(peers)], key=lambda series: series.median(Turn.cpu_us))
    rows = []
    for series in measured:
        ratio = series.ratio(best, Turn.cpu_us)
        goal = GOAL_BY_SHARDS[series.setup.threads] if series.setup in ours else None
        rows.append(
            {
                "server": series.name,
                "evictions per SET": f"{series.median(lambda turn: turn.counted['evicted_keys'] / turn.requests):.2f}",
                "CPU µs": f"{series.median(Turn.cpu_us):.2f}",
                "CPU ratio": format_ratio(map(Turn.cpu_us, series.turns), map(Turn.cpu_us, best.turns)),
                "at most": str(goal or ""),
                "goal": verdict(ratio <= goal) if goal else "",
            }
        )
    return print_table(f"{NEW_KEYS.title}, medians of {options.rounds} turns", rows)
