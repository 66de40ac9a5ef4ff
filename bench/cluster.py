"""Measures a cluster of groups, for the `cluster-*` sections of report.py. bench/README.md has the method.

In `growth`, `memtier_benchmark --cluster-mode` overwrites keys at up to the given rate per shard; the higher one
saturates both CPUs. Another client increments 100 counters in turn, and gives the longest wait, as a median of the
rounds, and the lost writes. Basalt runs `basalt add-group` and `basalt remove-group`. Valkey's fourth shard is always
a member, and its three `CLUSTER MIGRATESLOTS` run at once. The time ends when the sources have deleted their keys.
"""

import multiprocessing
import statistics
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from itertools import product

from harness.clusters import GroupCluster, Router, ValkeyCluster
from harness.hosts import ask, group
from harness.loads import Generator
from harness.programs import CPUS, BenchError, Kind, Program, forked, require_peer, running
from harness.servers import until
from harness.tables import Row

from group import Contender, compare, memtier

VALUE_BYTES = 1000
CONNECTIONS = 4
# Per second and shard. The higher rate saturates two CPUs.
WRITE_RATES = 400, 4000
# Enough keys that each transfer moves several.
COUNTERS = [f"counter:{number}" for number in range(100)]


def failover(program: Program, rounds: int) -> list[Row]:
    with ExitStack() as stack:
        cluster, times = GroupCluster(stack, program, 3), []
        for turn in range(rounds):
            members = cluster.shards[turn % 3]
            # The client knows only a node of another group, so the time includes the gossip.
            router = stack.enter_context(closing(Router(cluster.shards[(turn + 1) % 3].hosts[0])))
            old = members.primary()
            key = next(key for key in COUNTERS if router.ask("INCR", key) and router.owners[key] == old)
            # Vary the moment of the fault between two beacons.
            time.sleep(0.2 + turn * 0.013 % 0.1)
            began = time.monotonic()
            members.kill(old)
            until("a write is accepted", partial(router.accepts, "INCR", key))
            times.append((time.monotonic() - began) * 1000)
            members.start(old)
            members.await_group()
    return [{"event": "kill -9", "median, ms": f"{statistics.median(times):.0f}", "worst, ms": f"{max(times):.0f}"}]


def cost(program: Program, rounds: int) -> list[Row]:
    rows = []
    with ExitStack() as stack:
        cluster = GroupCluster(stack, program, 1, spares=2)
        for spare in cluster.shards[1:]:
            ask(spare.primary(), "CLUSTER", "GROUPS", "JOIN", cluster.contact())
        nodes = {"group in a cluster": cluster.shards[0], "plain group": stack.enter_context(group(program, 9))}
        for members in nodes.values():
            memtier(members.primary(), 1, "--ratio=1:0", "--pipeline=16", "--key-pattern=P:P")
        for command, ratio in ("SET", "1:0"), ("GET", "0:1"):
            for depth in 1, 16:
                contenders = [Contender(*pair, [f"--ratio={ratio}", f"--pipeline={depth}"]) for pair in nodes.items()]
                rows += compare(f"{command}, pipeline {depth}", "Totals", contenders, rounds)
    return rows


@dataclass
class Change:
    seconds: float
    cpu_seconds: float
    longest_wait_ms: float
    lost: int


def measure(cluster: GroupCluster | ValkeyCluster, load: list[str], change: Callable[[], None]) -> Change:
    """Makes a change beside the load and a client that counts its writes."""
    context = multiprocessing.get_context("fork")
    writes, longest, is_over = context.Value("q"), context.Value("d"), context.Event()
    seed = cluster.shards[0].hosts[0]

    def count() -> None:
        router = Router(seed)
        while not is_over.wait(0.0005):
            began = time.monotonic()
            router.ask("INCR", COUNTERS[writes.value % len(COUNTERS)])
            writes.value += 1
            longest.value = max(longest.value, time.monotonic() - began)

    def total() -> int:
        with closing(Router(seed)) as router:
            return sum(int(router.ask("INCRBY", key, 0)) for key in COUNTERS)

    before, keys = total(), cluster.key_count()
    with (
        running([*load, "-c", str(CONNECTIONS), "--test-time=3600"], CPUS) as writers,
        forked(count) as counter,
    ):
        time.sleep(1)
        longest.value, began, cpu_before = 0, time.monotonic(), cluster.cpu_seconds()
        change()
        seconds, cpu_seconds = time.monotonic() - began, cluster.cpu_seconds() - cpu_before
        is_over.set()
        counter.join()
        if counter.exitcode != 0 or writers.poll() is not None:
            raise BenchError("a writer has failed")
    lost = abs(before + writes.value - total()) + abs(keys - cluster.key_count())
    return Change(seconds, cpu_seconds, longest.value * 1000, lost)


def growth(program: Program, rounds: int, megabytes: int) -> list[Row]:
    keys = megabytes * 10**6 // VALUE_BYTES
    results: dict[tuple[int, str, str], list[Change]] = {}
    with ExitStack() as stack:
        clusters: dict[str, GroupCluster | ValkeyCluster] = {
            "Basalt": GroupCluster(stack, program, 3, spares=1),
            "Valkey": ValkeyCluster(stack, require_peer(Kind.VALKEY), 3),
        }
        common = [Generator.MEMTIER.require(), "--cluster-mode", "-t", "1", "--ratio=1:0", "-R", "-d", str(VALUE_BYTES)]
        loads = {
            name: [*common, "-s", it.shards[0].hosts[0], "--key-minimum=1", f"--key-maximum={keys}"]
            for name, it in clusters.items()
        }
        for name, cluster in clusters.items():
            # memtier skips some keys of a pass in cluster mode.
            while cluster.key_count() < keys:
                fill = ["-c", "1", "--pipeline=64", "--key-pattern=S:S", "-n", str(keys * 11 // 10)]
                subprocess.run([*loads[name], *fill], check=True, capture_output=True)
        for turn, rate in product(range(rounds), WRITE_RATES):
            for name, cluster in list(clusters.items())[:: -1 if turn % 2 else 1]:
                load = [*loads[name], f"--rate-limiting={rate // CONNECTIONS}"]
                for title, change in ("3 to 4", cluster.grow), ("4 to 3", cluster.shrink):
                    results.setdefault((rate, title, name), []).append(measure(cluster, load, change))
    return [
        {
            "writes/s": str(rate),
            "shards": title,
            "server": name,
            "seconds": f"{statistics.median(change.seconds for change in changes):.2f}",
            "CPU seconds": f"{statistics.median(change.cpu_seconds for change in changes):.2f}",
            "longest wait, ms": f"{statistics.median(change.longest_wait_ms for change in changes):.0f}",
            "worst round, ms": f"{max(change.longest_wait_ms for change in changes):.0f}",
            "lost writes": str(sum(change.lost for change in changes)),
        }
        for (rate, title, name), changes in sorted(results.items())
    ]
