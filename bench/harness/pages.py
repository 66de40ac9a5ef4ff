"""Rewrites the marked sections of the pages.

The tables in bench/README.md are the only record of the figures. The summary, the headline and the plot are derived
from them, so they agree with the tables whichever sections were renewed.
"""

import re
import shutil
import textwrap
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from .captions import Caption, common_origin, parse_caption, parse_origin
from .layouts import CPU_RATIO, LAYOUTS, RATE_RATIO
from .plot import Panel, plot
from .programs import BenchError
from .summary import GROUPS, LOSSES, TOPICS, matching
from .tables import Row, format_table, parse_table

ROOT = Path(__file__).resolve().parents[2]
LINE_WIDTH = 120
LEGEND = (
    "Each number is Basalt's figure divided by that of Redis or Valkey, whichever is better, unless the line says "
    "*against* what. *Rate* is throughput, *CPU* is CPU time per request, and *latency* is p50 or p99."
)
PANELS = (
    Panel("Throughput (more is better)", RATE_RATIO, more_is_better=True),
    Panel("CPU time per request (less is better)", CPU_RATIO, more_is_better=False),
)
# The patterns for the plot's rows, by their sections.
PLOTTED = {
    "throughput": "",
    "loads": "",
    "large-values": "1 MB$",
    "connections": "GET",
    "always": "always, (peak|one client)",
    "replica": "SET with one replica, (peak|one client)",
    "quorum": "group, (peak|one client)",
}


@dataclass(frozen=True)
class Table:
    rows: list[Row]
    caption: Caption


def split(page: str, name: str) -> tuple[str, str, str]:
    """Returns the text up to a section, the section, and the rest. The markers belong to the outer parts."""
    before, start, rest = page.partition(f"<!-- {name} -->\n")
    section, end, after = rest.partition(f"<!-- /{name} -->")
    if not end:
        raise BenchError(f"a page lacks the markers <!-- {name} --> and <!-- /{name} -->")
    return before + start, section.strip(), end + after


def rewrite(page: str, name: str, text: str) -> str:
    before, _, after = split(page, name)
    return f"{before}{text}\n{after}"


def anchor(page: str, name: str) -> str:
    """Returns the anchor of the heading above a section."""
    heading = re.findall(r"^#+ (.+)", split(page, name)[0], re.MULTILINE)[-1]
    return re.sub(r"[^\w-]", "", heading.lower().replace(" ", "-"))


def read_tables(page: str) -> dict[str, Table]:
    common = parse_origin(split(page, "summary")[1])
    texts = {name: split(page, name)[1] for name in LAYOUTS}
    return {name: Table(parse_table(text), parse_caption(name, text, common)) for name, text in texts.items()}


def wrap(text: str) -> str:
    return textwrap.fill(text, LINE_WIDTH, break_on_hyphens=False)


class Digest:
    """Derives everything else from the tables."""

    def __init__(self, page: str, tables: dict[str, Table]) -> None:
        self.page, self.tables = page, tables
        self.common = common_origin([table.caption.origin for table in tables.values()])

    def footnotes(self, sections: Iterable[str]) -> tuple[dict[str, str], list[str]]:
        """Returns the mark of each section that lacks the common origin, and the notes that explain the marks."""
        origins = {name: self.tables[name].caption.origin for name in sections}
        marks: dict[str, str] = {}
        notes: list[str] = []
        explained = self.common
        while origins := {name: origin for name, origin in origins.items() if not explained.covers(origin)}:
            explained, mark = common_origin(list(origins.values())), "†" * (len(notes) + 1)
            marks |= {name: f" {mark}" for name, origin in origins.items() if explained.covers(origin)}
            notes.append(f"{mark} marks figures from {explained}.")
        return marks, notes

    def verdicts(self, *, is_headline: bool) -> str:
        judged = [(topic, *topic.judge(self.tables[topic.section].rows)) for topic in TOPICS]
        if is_headline:
            judged = [(it, group, text) for it, group, text in judged if it.is_in_headline or group == LOSSES]
        marks, notes = self.footnotes([*(topic.section for topic, _, _ in judged), "failover"])
        items: dict[str, list[str]] = {group: [] for group in GROUPS}
        for topic, group, text in judged:
            title = topic.title if is_headline else f"[{topic.title}](#{anchor(self.page, topic.section)})"
            items[group].append(f"  - {title}{marks.get(topic.section, '')}: {text}")
        lists = ["\n".join([f"- **{group}**", *own]) for group, own in items.items() if own]
        if is_headline:
            killed = matching(self.tables["failover"].rows, "^kill -9$")[0]["median, ms"]
            mark = marks.get("failover", "")
            lists.append(f"\nA group accepts writes again {killed} ms after its primary is killed{mark}.\n")
        return "\n".join([wrap(" ".join([self.common.sentence(), *notes, LEGEND])), "", *lists])

    def plot(self) -> str:
        marks, notes = self.footnotes(PLOTTED)
        rows = [
            row | {"load": row["load"] + marks.get(name, "")}
            for name, pattern in PLOTTED.items()
            for row in matching(self.tables[name].rows, pattern)
        ]
        return plot(rows, PANELS, notes)

    def figures_page(self) -> str:
        page = rewrite(self.page, "summary", self.verdicts(is_headline=False))
        for name, table in self.tables.items():
            page = rewrite(page, name, f"{format_table(table.rows)}\n\n{table.caption.format(name, self.common)}")
        return page


class Pages:
    def __init__(self, folder: Path) -> None:
        """Copies the pages to `folder` unless that is the repository, and checks their markers and captions."""
        self.front, self.figures = folder / "README.md", folder / "bench/README.md"
        self.plot = self.figures.with_name("figures.svg")
        if folder != ROOT:
            self.figures.parent.mkdir(parents=True, exist_ok=True)
            for page in self.front, self.figures:
                shutil.copyfile(ROOT / page.relative_to(folder), page)
        split(self.front.read_text(), "headline")
        read_tables(self.figures.read_text())

    def publish(self, renewed: dict[str, Table]) -> None:
        """Replaces these tables, and derives the rest anew. If that fails, no file changes."""
        page = self.figures.read_text()
        digest = Digest(page, read_tables(page) | renewed)
        front = rewrite(self.front.read_text(), "headline", digest.verdicts(is_headline=True))
        for file, text in (self.figures, digest.figures_page()), (self.front, front), (self.plot, digest.plot()):
            file.write_text(text)
