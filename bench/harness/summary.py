"""Judges the published tables, for the summary and the headline.

A topic only names rows and columns. Its verdict follows from their cells, so a renewed table can change it.
"""

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from .layouts import CPU_RATIO, P50_RATIO, P99_RATIO, PEAK_MEMORY, RATE_RATIO
from .programs import BenchError
from .ratios import Verdict, judge, parse_ratio
from .tables import Row

# In the order of the summary.
WIN, TIE, LOSS, MIXED = GROUPS = "win", "tie", "loss", "mixed"
PEERS = "Redis", "Valkey"
# No table shows more decimals.
MIN_AMOUNT = 0.001


def matching(rows: Sequence[Row], pattern: str) -> list[Row]:
    """Returns the rows whose first cell matches."""
    return [row for row in rows if re.search(pattern, next(iter(row.values())))]


def amount(cell: str) -> float:
    """Counts a run that has failed or timed out as infinitely long."""
    return math.inf if cell.startswith(("failed", "over")) else float(cell.removesuffix("%"))


def divide(ours: float, theirs: float) -> float:
    """Returns 0 or infinity only if one side has failed, and not if its amount was rounded to 0."""
    return 1 if ours == theirs else max(ours, MIN_AMOUNT) / max(theirs, MIN_AMOUNT)


@dataclass(frozen=True)
class Figure:
    name: str
    column: str
    more_is_better: bool = False
    # If the column holds amounts instead of ratios, these columns hold the peers' amounts.
    peers: tuple[str, ...] = ()
    # A pattern for the first cell, in a table that has a row per figure.
    rows: str = ""

    def ratios(self, rows: Sequence[Row]) -> Iterator[str]:
        for row in matching(rows, self.rows):
            if not (cell := row.get(self.column)):
                continue
            if not self.peers:
                yield from cell.split(" to ")
            elif amounts := [amount(row[peer]) for peer in self.peers if row.get(peer)]:
                yield f"{divide(amount(cell), max(amounts) if self.more_is_better else min(amounts)):f}"


def describe(name: str, ratios: Sequence[float]) -> str:
    """A ratio of 0 or infinity means that one side has failed."""
    finite = sorted(ratio for ratio in ratios if 0 < ratio < math.inf)
    span = "-".join(dict.fromkeys(f"{ratio:.2f}" for ratio in finite[:1] + finite[-1:]))
    words = name, span, "(the peers fail a run)" * (0 in ratios), "(Basalt fails a run)" * (math.inf in ratios)
    return " ".join(filter(None, words))


RATE, CPU = Figure("rate", RATE_RATIO, more_is_better=True), Figure("CPU", CPU_RATIO)
P50, P99 = Figure("latency", P50_RATIO), Figure("latency", P99_RATIO)


@dataclass(frozen=True)
class Judgement:
    """A topic's group, and the figures that put it there."""

    group: str
    better: str = ""
    worse: str = ""
    tied: str = ""


@dataclass(frozen=True)
class Topic:
    title: str
    section: str
    # The first is the main figure. Figures with the same name are reported together.
    figures: tuple[Figure, ...] = RATE, CPU, P50, P99
    # A pattern for the first cell.
    rows: str = ""
    # The headline also has every topic among the losses.
    is_in_headline: bool = False

    def ratios(self, table: Sequence[Row]) -> dict[Verdict, dict[str, list[float]]]:
        """Returns the ratios by their verdicts and their figures' names."""
        judged: dict[Verdict, dict[str, list[float]]] = {verdict: {} for verdict in Verdict}
        for figure in self.figures:
            for cell in figure.ratios(matching(table, self.rows)):
                verdict = judge(cell, more_is_better=figure.more_is_better)
                judged[verdict].setdefault(figure.name, []).append(parse_ratio(cell))
        return judged

    def judge(self, table: Sequence[Row]) -> Judgement:
        judged = self.ratios(table)
        wins, ties, losses = judged[Verdict.WIN], judged[Verdict.TIE], judged[Verdict.LOSS]
        if not (wins or ties or losses):
            raise BenchError(f"the table {self.section} has no figure for '{self.title}'")
        if losses:
            group = MIXED if wins else LOSS
        else:
            main = self.figures[0].name
            group = WIN if len(wins.get(main, [])) > len(ties.get(main, [])) else TIE
        better, worse = (", ".join(describe(*figure) for figure in figures.items()) for figures in (wins, losses))
        return Judgement(group, better, worse, ", ".join(ties))


def rate(column: str, *peers: str) -> Figure:
    return replace(RATE, column=column, peers=peers)


def cpu(column: str, *peers: str) -> Figure:
    return replace(CPU, column=column, peers=peers)


POGOCACHE = rate("rate ratio to pogocache"), cpu("CPU ratio to pogocache")
KEY_MEMORY = (
    Figure("overhead per string key", "Basalt", peers=PEERS, rows="string"),
    Figure("size of a small hash", "Basalt", peers=PEERS, rows="hash"),
)
BALANCER = (rate("rate: default / better fixed count"),)
SLOW_LINK = (
    rate("Basalt, compressing: MB/s", "Redis: MB/s", "Valkey: MB/s"),
    Figure("CPU against no compression", "CPU: compressing / plain"),
)
PIPELINED_GROUP = (
    replace(rate("durability quorum", "Redis, WAIT pipelined"), rows="thousand"),
    replace(cpu("durability quorum", "Redis, WAIT pipelined"), rows="CPU"),
)
CLUSTER_GROWTH = (
    Figure("time", "seconds", peers=("Valkey: seconds",)),
    cpu("CPU seconds", "Valkey: CPU seconds"),
    Figure("longest client wait", "longest wait, ms", peers=("Valkey: longest wait, ms",)),
)
TIER_READS = rate("rate ratio to extstore"), cpu("CPU µs", "extstore: CPU µs")
TIER_LATENCY = (replace(P99, column="p99: loaded / idle node"),)
NO_CONTROLS = "^(?!.*(hot readers|warm edits))"
TIER_FULL = (
    Figure("miss ratio", "Basalt", peers=("extstore",), rows="miss ratio"),
    Figure("memory", "Basalt", peers=("extstore",), rows=PEAK_MEMORY),
    Figure("file use", "Basalt", more_is_better=True, peers=("extstore",), rows="share of the file"),
)
TOPICS = (
    Topic("1 SET to 10 GETs, 50 connections", "throughput", rows="50 connections", is_in_headline=True),
    Topic("1 SET to 10 GETs, 200 connections", "throughput", rows="200 connections", is_in_headline=True),
    Topic("1 SET to 10 GETs, against pogocache", "throughput", POGOCACHE, is_in_headline=True),
    Topic("Pipelined GET, MGET, MSET, EVAL and MULTI", "loads", is_in_headline=True),
    Topic("GET, MGET, MSET, EVAL and MULTI on two shards", "loads", (cpu("two shards: CPU ratio"),)),
    Topic("GET and SET without pipelines", "unpipelined"),
    Topic("20 million keys", "many-keys"),
    Topic("SET of 16 to 300 KB", "large-values", rows="KB"),
    Topic("SET of 1 to 6 MB", "large-values", rows="MB", is_in_headline=True),
    Topic("New connections and TLS handshakes", "connections"),
    Topic("Synced SET (`appendfsync always`)", "always", rows="always", is_in_headline=True),
    Topic("Synced SET on a slow disk", "always", rows="2 ms"),
    Topic("A light client beside heavy ones", "latency", (replace(P99, column="p99 ratio to Redis"),)),
    Topic("Memory per key", "memory", KEY_MEMORY, is_in_headline=True),
    Topic("Pipelines, with a load generator that needs little CPU", "second-cpu"),
    Topic("Two shards, against one shard", "second-cpu", (rate("rate: two shards / one"),), is_in_headline=True),
    Topic("Two shards, against two Basalt processes", "second-cpu", (rate("rate: two shards / two processes"),)),
    Topic("The automatic shard count, against the better fixed one", "second-cpu", BALANCER),
    Topic("Two shards, against peers with two I/O threads", "two-threads"),
    Topic("SET with a replica", "replica"),
    Topic("A replica applies a backlog", "apply", (RATE, rate("two shards: rate ratio"))),
    Topic("Compressed replication", "slow-link", SLOW_LINK),
    Topic("Full sync, and return from a partition", "catch-up", (Figure("time", "Basalt", peers=PEERS),)),
    Topic("SET in a group, 50 clients, against `WAIT`", "quorum", rows="group, .*peak", is_in_headline=True),
    Topic("SET in a group, one client or 1 ms of network delay", "quorum", rows="one client|delay", is_in_headline=True),
    Topic("Pipelined SET in a group, against Redis with `WAIT`", "groups", PIPELINED_GROUP),
    Topic("Resharding, against Valkey", "cluster-growth", CLUSTER_GROWTH),
    Topic("Small SET into a full cache", "evicting", (CPU, cpu("two shards: CPU ratio"))),
    Topic("Tier reads, against memcached", "tier-reads", TIER_READS),
    Topic("A full tier, against memcached", "tier-full", TIER_FULL),
    Topic("Hot GETs beside disk reads, against an idle node", "tier-latency", TIER_LATENCY, rows=NO_CONTROLS),
    Topic("HGET, JSON and Bloom commands", "module-commands", (cpu("CPU ratio to Redis"),)),
    Topic("Memory per JSON document", "module-memory", (Figure("size", "Basalt", peers=("Redis",)),)),
)
