"""Rewrites the marked sections of the pages.

The tables in bench/README.md are the only record of the figures. The headline and the plot are derived from them, so
they agree with the tables whichever sections were renewed.
"""

import shutil
import textwrap
from collections.abc import Sequence
from pathlib import Path

from .plot import Panel, plot
from .programs import BenchError
from .ratios import TIE, parse_ratio, without_spread
from .tables import Row, format_table, parse_table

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


def headline_ratio(cell: str, *, is_rate: bool) -> str:
    """Returns a ratio without its spread, and in bold if it is a loss."""
    if cell.endswith(TIE):
        return without_spread(cell)
    value = parse_ratio(cell)
    is_loss = value < 1 if is_rate else value > 1
    return f"**{value:.2f}**" if is_loss else f"{value:.2f}"


def comparison(row: Row) -> Row:
    """Returns a load's row of the headline."""
    return {
        "load": row["load"],
        "requests/s": f"{float(row['thousand/s']) * 1000:,.0f}",
        "rate": headline_ratio(row["rate ratio"], is_rate=True),
        "CPU": headline_ratio(row["CPU ratio"], is_rate=False),
    }


def gain(row: Row) -> Row:
    """Returns a load's row of the headline on the second CPU."""
    return {
        "load": row["load"],
        "one shard: requests/s": f"{float(row['one shard: thousand/s']) * 1000:,.0f}",
        "rate": headline_ratio(row["one shard: rate ratio"], is_rate=True),
        "two shards over one": headline_ratio(row["two shards: rate to one"], is_rate=True),
    }


def ratio_range(rows: Sequence[Row], column: str) -> str:
    """Returns the lowest and the highest ratio among the loads that have one in `column`."""
    ratios = [parse_ratio(row[column]) for row in rows if row[column]]
    return f"{min(ratios):.2f} to {max(ratios):.2f}"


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
        quoted = "throughput", "loads", "memory", "failover", "second-cpu"
        throughput, loads, memory, failover, second_cpu = map(self.table, quoted)
        key = {row["server"]: row[STRING_BYTES] for row in memory}
        killed = next(row["median, ms"] for row in failover if row["event"] == "kill -9")
        machines = " and on ".join(dict.fromkeys(map(self.machine, quoted)))
        lead = (
            f"Measured with default settings on {machines}, which also ran the load. *Rate* is Basalt's throughput "
            "divided by that of Redis or Valkey, whichever is better, so higher is better. *CPU* is the same ratio for "
            "CPU time per request, so lower is better. Losses are in bold. A *tie* is a difference within the "
            "variation between rounds."
        )
        notes = (
            (
                f"With two active shards, the CPU ratio of the last {len(loads)} loads is "
                f"{ratio_range(loads, 'two shards: CPU ratio')}."
            ),
            (
                f"On the mixed SET and GET loads, Basalt has {ratio_range(throughput, 'rate to pogocache')} times the "
                f"throughput of pogocache, and takes {ratio_range(throughput, 'CPU to pogocache')} times its CPU time "
                "per request."
            ),
            f"A string key takes {key['Basalt']} bytes beyond its data (Redis {key['Redis']}, Valkey {key['Valkey']}).",
            f"A group accepts writes again {killed} ms after its primary is killed.",
        )
        table = format_table([comparison(row) for row in throughput + loads])
        items = (textwrap.fill(note, LINE_WIDTH, initial_indent="- ", subsequent_indent="  ") for note in notes)
        gains_lead = (
            "Those generators take one of the two CPUs. A cheaper one shows the most that one shard serves, and what "
            "a second shard adds:"
        )
        gains = textwrap.fill(gains_lead, LINE_WIDTH), format_table([gain(row) for row in second_cpu])
        return "\n\n".join([textwrap.fill(lead, LINE_WIDTH), table, "\n".join(items), *gains])
