"""Judges the findings of an event against its goals, and prints them."""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass
from enum import Enum, auto

from .cells import Cell
from .client_limits import LIMITS
from .events import EVENTS

MAX_TEXT_LENGTH = 130


class Kind(Enum):
    LOSS = auto()
    UNSTARTED = auto()
    OUTAGE = auto()
    ERROR = auto()
    REMARK = auto()


@dataclass
class Finding:
    cell: Cell
    kind: Kind
    text: str
    count: int = 1
    # The time from the event's last step until the first such error, or 0.
    delay_seconds: float = 0.0

    def verdict(self, event: str) -> str:
        """Returns `MISS`, `known:` with the name of a client's limit, or `seen` if the goals allow the finding."""
        if self.kind in (Kind.LOSS, Kind.UNSTARTED):
            return "MISS"
        is_allowed = re.match(EVENTS[event].allowed_errors, f"{self.cell.name}: {self.text}")
        if self.kind is Kind.REMARK or (self.kind is Kind.ERROR and is_allowed):
            return "seen"
        names = (name for name, limit in LIMITS.items() if limit.covers(self.cell, event, self.text, self.delay_seconds))
        return next((f"known:{name}" for name in names), "MISS")


def print_table(event: str, cells: list[Cell], findings: list[Finding]) -> None:
    def entry(cell: Cell) -> str:
        own = [finding for finding in findings if finding.cell is cell]
        verdicts = {finding.verdict(event) for finding in own}
        errors = sum(finding.count for finding in own if finding.kind is Kind.ERROR)
        seconds = f"{'' if cell.has_recovered else '>'}{cell.outage:.1f}" if cell.has_started else "never"
        mark = "!" if "MISS" in verdicts else "*" if verdicts - {"seen"} else ""
        return seconds + (f"/{errors}" if errors else "") + mark

    rows: dict[str, dict[str, str]] = defaultdict(dict)
    for cell in cells:
        rows[f"{cell.client}/{cell.route}"][cell.work] = entry(cell)
    columns = [work for work, count in Counter(cell.work for cell in cells).items() if count > len(rows) / 4]
    for name, row in {"": {work: work for work in columns}, **rows}.items():
        others = "  ".join(f"{work} {text}" for work, text in row.items() if work not in columns)
        entries = [row.get(work, "").ljust(max(len(work), 10)) for work in columns]
        print(" ".join([name.ljust(19), *entries, others]).rstrip())


def print_findings(event: str, findings: list[Finding]) -> None:
    lines: dict[tuple[str, str, str], Counter[str]] = defaultdict(Counter)
    for finding in findings:
        cell = finding.cell
        text = re.sub(r"\b(0x)?[0-9a-f]*\d[0-9a-f.:-]*\b", "N", finding.text)[:MAX_TEXT_LENGTH]
        lines[finding.verdict(event), f"{cell.client}/{cell.route}", text][cell.work] += finding.count
    for (verdict, client, text), counts in sorted(lines.items()):
        work = ", ".join(work if count == 1 else f"{work} x{count}" for work, count in counts.items())
        print(f"  {verdict} {client} ({work}): {text}")
