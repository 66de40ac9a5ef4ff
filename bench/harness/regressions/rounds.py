"""Measures a case in rounds, and judges whether the new build is worse."""

from contextlib import ExitStack
from dataclasses import dataclass, field
from math import comb
from statistics import median

from ..cache.common import MIB
from ..servers import Server
from ..turns import Bench, Options, Series, Turn
from .cases import Case, prepare

TOLERANCE = 0.03
# The sign test's level: 8 of 9 rounds must agree.
SIGNIFICANCE = 0.02
TURNS_PER_ROUND = 4
# Shown but not judged, because the generator often limits it.
RATE = "thousand/s"


@dataclass
class Samples:
    """One figure of both builds, with a value for each round."""

    old: list[float] = field(default_factory=list)
    new: list[float] = field(default_factory=list)

    def changes(self) -> list[float]:
        return [new / old - 1 for old, new in zip(self.old, self.new, strict=True)]

    def worse_rounds(self) -> int:
        return sum(change > 0 for change in self.changes())

    def looks_worse(self) -> bool:
        return median(self.changes()) > TOLERANCE

    def is_significant(self) -> bool:
        """Returns whether equal builds would rarely give as many worse rounds."""
        rounds = len(self.old)
        outcomes = sum(comb(rounds, worse) for worse in range(self.worse_rounds(), rounds + 1))
        return outcomes / (1 << rounds) <= SIGNIFICANCE

    def __str__(self) -> str:
        return f"{median(self.old):.2f} → {median(self.new):.2f} ({median(self.changes()) * 100:+.1f} %)"


@dataclass
class Comparison:
    case: Case
    rounds: int = 0
    figures: dict[str, Samples] = field(default_factory=dict)

    def suspects(self) -> dict[str, Samples]:
        return {name: samples for name, samples in self.figures.items() if name != RATE and samples.looks_worse()}

    def measure_round(self, options: Options) -> None:
        """Uses new processes, because peak memory and the luck of a memory layout last as long as a process."""
        with ExitStack() as stack:
            bench = Bench(options, stack)
            order = options.builds[:: -1 if self.rounds % 2 else 1]
            loaded = {build: prepare(bench, self.case, build) for build in order}
            turns: dict[str, list[Turn]] = {build.name: [] for build in order}
            for _ in range(TURNS_PER_ROUND):
                for build in order:
                    turns[build.name].append(loaded[build].take_turn(options.turn_seconds, with_probe=True))
                order.reverse()
            old, new = (read_figures(loaded[build].server, turns[build.name]) for build in options.builds)
        self.rounds += 1
        for name in old:
            samples = self.figures.setdefault(name, Samples())
            samples.old.append(old[name])
            samples.new.append(new[name])


def peak_mib(server: Server) -> float:
    """Leaves out the program's pages. Their number differs by megabytes between two copies of one file."""
    return (server.status_bytes("VmHWM") - server.status_bytes("RssFile")) / MIB


def read_figures(server: Server, turns: list[Turn]) -> dict[str, float]:
    series = Series(server.setup, server.setup.threads, turns)
    figures = {
        "CPU µs": series.median(Turn.cpu_us),
        "p99 ms": series.probe_ms(99),
        "peak MiB": peak_mib(server),
        RATE: series.median(Turn.rate) / 1000,
    }
    if server.replica:
        figures["replica's CPU µs"] = series.median(Turn.replica_cpu_us)
        figures["replica's peak MiB"] = peak_mib(server.replica)
    return figures
