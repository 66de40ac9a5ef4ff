"""Rewrites the marked sections of the pages.

The tables in bench/README.md are the only record of the figures. The summary, the headline and the plot are derived
from them, so they agree with the tables whichever sections were renewed.
"""

import re
import shutil
import textwrap
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from .captions import Caption, common_origin, parse_caption, parse_origin
from .layouts import CPU_RATIO, LAYOUTS, RATE_RATIO
from .plot import Panel, plot
from .programs import BenchError
from .ratios import RATE
from .summary import GROUPS, LOSS, TOPICS, Judgement, Topic, matching
from .tables import Row, format_table, parse_table

ROOT = Path(__file__).resolve().parents[2]
LINE_WIDTH = 120
LEGEND = (
    "Each number is Basalt's figure divided by that of the better of Redis and Valkey, unless the load says *against* "
    "what. **A higher rate is better, and so is a lower CPU time, latency, duration or size.** A range spans several "
    "variants of a load, so a figure can stand in more than one column. A *win* or a *tie* is worse in nothing, and "
    "a win is also better in the main figure of most variants."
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


def find_row(table: Table, pattern: str) -> Row:
    if not (rows := matching(table.rows, pattern)):
        raise BenchError(f"the headline quotes a row '{pattern}', which its table lacks")
    return rows[0]


def verdict_table(lines: Sequence[tuple[str, Judgement]]) -> str:
    """Takes each load's title. The cells have no padding, because links would make the lines twice as long."""
    rows = [("verdict", "load", "better in", "worse in", "ties in"), ("---",) * 5]
    for title, it in sorted(lines, key=lambda line: GROUPS.index(line[1].group)):
        rows.append((f"**{it.group}**", title, it.better, it.worse, it.tied))
    return "\n".join(f"| {' | '.join(cells)} |" for cells in rows)


class Digest:
    """Derives everything else from the tables."""

    def __init__(self, page: str, tables: dict[str, Table]) -> None:
        self.page, self.tables = page, tables
        self.common = common_origin([table.caption.origin for table in tables.values()])
        self.judged: dict[Topic, Judgement] = {topic: topic.judge(tables[topic.section].rows) for topic in TOPICS}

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

    def origins(self, notes: Sequence[str]) -> str:
        return wrap(" ".join([self.common.sentence(), "The load generator ran on the same machine.", *notes]))

    def summary(self) -> str:
        """The origins come last, so that further footnotes do not push the table off the first screen."""
        marks, notes = self.footnotes(topic.section for topic in TOPICS)
        lines = [
            (f"[{topic.title}](#{anchor(self.page, topic.section)}){marks.get(topic.section, '')}", judgement)
            for topic, judgement in self.judged.items()
        ]
        return "\n\n".join([wrap(LEGEND), verdict_table(lines), self.origins(notes)])

    def absolute_figures(self, marks: dict[str, str]) -> str:
        def requests(load: str) -> str:
            return f"{float(find_row(self.tables['throughput'], load)[RATE]) * 1000:,.0f}"

        string = find_row(self.tables["memory"], "^string")
        killed = find_row(self.tables["failover"], "^kill -9$")["median, ms"]
        sentences = {
            "throughput": f"A node serves {requests('pipeline 1, 200')} requests/s "
            f"(1 SET to 10 GETs, 200 connections), and {requests('pipeline 16, 200')} with pipelines of 16",
            "memory": f"A string key takes {string['Basalt']} bytes beyond its data "
            f"(Redis {string['Redis']}, Valkey {string['Valkey']})",
            "failover": f"A group accepts writes again {killed} ms after its primary is killed",
        }
        return "\n".join(f"- {sentence}{marks.get(section, '')}." for section, sentence in sentences.items())

    def headline(self) -> str:
        shown = {topic: it for topic, it in self.judged.items() if topic.is_in_headline or it.group == LOSS}
        marks, notes = self.footnotes(["throughput", "memory", "failover", *(topic.section for topic in shown)])
        lines = [(topic.title + marks.get(topic.section, ""), judgement) for topic, judgement in shown.items()]
        others = Counter(it.group for topic, it in self.judged.items() if topic not in shown)
        counts = ", ".join(f"{group}: {others[group]}" for group in GROUPS if others[group])
        legend = wrap(f"{LEGEND} The full summary has {others.total()} more loads ({counts}).")
        return "\n\n".join([self.absolute_figures(marks), legend, verdict_table(lines), self.origins(notes)]) + "\n"

    def plot(self) -> str:
        marks, notes = self.footnotes(PLOTTED)
        rows = [
            row | {"load": row["load"] + marks.get(name, "")}
            for name, pattern in PLOTTED.items()
            for row in matching(self.tables[name].rows, pattern)
        ]
        return plot(rows, PANELS, notes)

    def figures_page(self) -> str:
        page = rewrite(self.page, "summary", self.summary())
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
        front = rewrite(self.front.read_text(), "headline", digest.headline())
        for file, text in (self.figures, digest.figures_page()), (self.front, front), (self.plot, digest.plot()):
            file.write_text(text)
