"""Rewrites the marked sections of the pages.

The tables in bench/README.md are the only record of the figures. The headline and the plot are derived from them, so
they agree with the tables whichever sections were renewed.
"""

import shutil
import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path

from .loads import MIXED
from .plot import Panel, plot
from .programs import BenchError
from .tables import Row, parse_table

ROOT = Path(__file__).resolve().parents[2]
LINE_WIDTH = 120
STRING_BYTES = "string, beyond the data"


def split(page: Path, name: str) -> tuple[str, str, str]:
    """Returns the text up to a section, the section, and the rest. The markers belong to the outer parts."""
    before, start, rest = page.read_text().partition(f"<!-- {name} -->\n")
    section, end, after = rest.partition(f"<!-- /{name} -->")
    if not end:
        raise BenchError(f"{page} lacks the markers <!-- {name} --> and <!-- /{name} -->")
    return before + start, section.strip(), end + after


def rewrite(page: Path, name: str, text: str) -> None:
    before, _, after = split(page, name)
    page.write_text(f"{before}\n{text}\n\n{after}")


def span(rows: Sequence[Row], column: str, load_prefix: str = "") -> str:
    cells = sorted({row[column] for row in rows if row["load"].startswith(load_prefix)}, key=float)
    return f"{cells[0]} to {cells[-1]}" if len(cells) > 1 else cells[0]


def shortfalls(rows: Sequence[Row]) -> Iterator[str]:
    """Yields a sentence for each kind of ratio in which a peer is ahead under some load."""
    for column, subject, is_more_better in (
        ("rate ratio", "in throughput", True),
        ("rate to pogocache", "pogocache in throughput", True),
        ("CPU ratio", "in CPU time", False),
        ("CPU to pogocache", "pogocache in CPU time", False),
        ("two shards: CPU ratio", "in CPU time with two active shards", False),
    ):
        ratios = {row["load"]: float(row[column]) for row in rows if row.get(column)}
        cases = [f"{by:.2f} times ({load})" for load, by in ratios.items() if (by < 1 if is_more_better else by > 1)]
        if cases:
            yield f"**Behind {subject}:** {'; '.join(cases)}."


class Pages:
    def __init__(self, folder: Path, sections: Sequence[str]) -> None:
        """Copies the pages to `folder` unless that is the repository, and checks their markers."""
        self.front, self.figures = folder / "README.md", folder / "bench/README.md"
        if folder != ROOT:
            self.figures.parent.mkdir(parents=True, exist_ok=True)
            for page in self.front, self.figures:
                shutil.copyfile(ROOT / page.relative_to(folder), page)
        split(self.front, "headline")
        for name in sections:
            split(self.figures, name)

    def publish(self, name: str, text: str) -> None:
        rewrite(self.figures, name, text)
        rewrite(self.front, "headline", self.headline())
        rates = {"rate ratio": "to the better of Redis and Valkey", "rate to pogocache": "to pogocache"}
        costs = {"CPU ratio": "default settings", "two shards: CPU ratio": "two active shards"}
        panels = (
            Panel("Basalt's throughput, as a ratio (more is better)", self.table("throughput"), rates),
            Panel("CPU time per request, to the better of Redis and Valkey (less is better)", self.table("loads"), costs),
        )
        self.figures.with_name("figures.svg").write_text(plot(panels))

    def table(self, name: str) -> list[Row]:
        return parse_table(split(self.figures, name)[1])

    def machine(self, name: str) -> str:
        return split(self.figures, name)[1].splitlines()[-1].partition(", Linux")[0]

    def headline(self) -> str:
        quoted = "throughput", "loads", "memory", "failover"
        throughput, loads, memory, failover = map(self.table, quoted)
        single, deep = (span(throughput, "rate ratio", f"{MIXED.name}, pipeline {depth},") for depth in (1, 16))
        key = {row["server"]: row[STRING_BYTES] for row in memory}
        killed = next(row["median, ms"] for row in failover if row["event"] == "kill -9")
        items = [
            f"**Throughput** of GET and SET with default settings: {single} times at pipeline 1, {deep} at pipeline 16.",
            f"**CPU time** per request: {span(loads, 'CPU ratio')} times, over {len(loads)} loads from GET to MULTI.",
            f"**Memory** per key beyond its data: {key['Basalt']} bytes (Redis {key['Redis']}, Valkey {key['Valkey']}).",
            f"**Failover:** a group takes writes again {killed} ms after its primary is killed.",
            *shortfalls(throughput + loads),
        ]
        machines = " and on ".join(dict.fromkeys(map(self.machine, quoted)))
        lead = f"Measured on {machines}, which also ran the load. Ratios are to the better of Redis and Valkey."
        lines = [textwrap.fill(f"- {item}", LINE_WIDTH, subsequent_indent="  ") for item in items]
        return "\n".join([textwrap.fill(lead, LINE_WIDTH), "", *lines])
