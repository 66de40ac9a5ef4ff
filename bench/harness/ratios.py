"""Ratios with their spread, and tables of figures that were measured in alternating rounds."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum
from statistics import median

from .programs import Kind
from .tables import Row

# The figures of one round, by their headings.
Sample = dict[str, float]
# The rounds of each server, by its name.
Results = dict[str, list[Sample]]

RATE, CPU, P50, P99 = "thousand/s", "CPU µs", "p50 µs", "p99 µs"
# The figures that get ratios, with their short names.
COMPARED = {RATE: "rate", CPU: "CPU", P50: "p50", P99: "p99"}
TIE = "tie"
# A ratio without a spread is a tie if it is this close to 1.
TOLERANCE = 0.1


class Verdict(Enum):
    WIN = "win"
    TIE = "tie"
    LOSS = "loss"


def format_ratio(ours: Iterable[float], theirs: Iterable[float]) -> str:
    """Returns the median of the rounds' ratios with their quartiles. It is a tie if the quartiles enclose 1."""
    ratios = sorted(own / other for own, other in zip(ours, theirs, strict=True))
    text = f"{median(ratios):.2f}"
    if ratios[0] == ratios[-1]:
        return text
    outer = (len(ratios) - 1) // 4
    low, high = round(ratios[outer], 2), round(ratios[-1 - outer], 2)
    text += f" ({low:.2f}-{high:.2f})"
    return f"{text} {TIE}" if low <= 1 <= high else text


def parse_ratio(cell: str) -> float:
    return float(cell.split()[0])


def judge(cell: str, *, more_is_better: bool) -> Verdict:
    ratio = parse_ratio(cell)
    is_tie = cell.endswith(TIE) if "(" in cell else round(abs(ratio - 1), 2) <= TOLERANCE
    if is_tie:
        return Verdict.TIE
    return Verdict.WIN if (ratio > 1) == more_is_better else Verdict.LOSS


def alternate(rounds: int, measures: Mapping[str, Callable[[], Sample]]) -> Results:
    """Calls each function once per round, and reverses their order after each round."""
    results: Results = {name: [] for name in measures}
    for number in range(rounds):
        for name in list(measures)[:: -1 if number % 2 else 1]:
            results[name].append(measures[name]())
    return results


def is_reference(server: str) -> bool:
    return server.startswith((Kind.REDIS.value, Kind.VALKEY.value))


def summarize(results: Results, baseline: str = "", compared: Mapping[str, str] = COMPARED) -> list[Row]:
    """Returns each server's medians, with ratios to the better of Redis and Valkey, and to the server `baseline`."""
    rows = {name: {"server": name} for name in results}
    for figure in dict.fromkeys(figure for samples in results.values() for figure in samples[0]):
        values = {name: [sample[figure] for sample in own] for name, own in results.items() if figure in own[0]}
        better = max if figure == RATE else min
        best: Sequence[float] = better((values[name] for name in values if is_reference(name)), key=median, default=[])
        for name, own in values.items():
            middle = median(own)
            rows[name][figure] = f"{middle:.0f}" if middle >= 100 or isinstance(own[0], int) else f"{middle:.2f}"
            if figure in compared and not is_reference(name):
                for heading, other in ("ratio", best), (f"to {baseline}", values.get(baseline)):
                    cell = format_ratio(own, other) if other and all(other) and other is not own else ""
                    rows[name][f"{compared[figure]} {heading}"] = cell
    return list(rows.values())
