"""Draws columns of ratios as bars in SVG. The panels stand side by side, and share their loads and their scale."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from html import escape

from .ratios import Verdict, judge, parse_ratio
from .tables import Row

COLOURS = {Verdict.WIN: "#1f5f8b", Verdict.TIE: "#a8a8a8", Verdict.LOSS: "#d9601a"}
# Lengths in pixels.
LABELS_WIDTH = 320
BARS_WIDTH = 220
VALUES_WIDTH = 80
BAR_HEIGHT = 14
ROW_HEIGHT = 20
GAP = 10


@dataclass(frozen=True)
class Panel:
    title: str
    column: str
    more_is_better: bool


def text(x: float, top: float, words: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{top + BAR_HEIGHT - 3:.0f}"{attributes}>{escape(words, quote=False)}</text>'


def bar(x: float, top: float, width: float, colour: str) -> str:
    return f'<rect x="{x:.0f}" y="{top:.0f}" width="{width:.1f}" height="{BAR_HEIGHT}" fill="{colour}"/>'


def row_top(number: int) -> int:
    """The titles are above row 0."""
    return 2 * GAP + (number + 1) * ROW_HEIGHT


def draw_panel(panel: Panel, rows: Sequence[Row], left: int, unit: float) -> Iterator[str]:
    yield text(left, GAP, panel.title, ' font-size="13" font-weight="bold"')
    for number, row in enumerate(rows):
        cell = row[panel.column]
        ratio, verdict = parse_ratio(cell), judge(cell, more_is_better=panel.more_is_better)
        yield bar(left, row_top(number), ratio * unit, COLOURS[verdict])
        yield text(left + max(ratio, 1) * unit + GAP / 2, row_top(number), f"{ratio:.2f} {verdict.value}")
    bottom = row_top(len(rows))
    yield f'<path d="M{left + unit:.1f} {row_top(0) - 4}V{bottom}" stroke="black" stroke-dasharray="3"/>'
    yield text(left + unit, bottom, "1 = the better of Redis and Valkey", ' text-anchor="middle"')


def plot(rows: Sequence[Row], panels: Sequence[Panel], notes: Sequence[str] = ()) -> str:
    """Every row needs a load, and a ratio for each panel."""
    unit = BARS_WIDTH / max(1, *(parse_ratio(row[panel.column]) for row in rows for panel in panels))
    shapes = [text(LABELS_WIDTH - GAP, row_top(n), row["load"], ' text-anchor="end"') for n, row in enumerate(rows)]
    for number, panel in enumerate(panels):
        shapes += draw_panel(panel, rows, LABELS_WIDTH + number * (BARS_WIDTH + VALUES_WIDTH), unit)
    shapes += (text(GAP, row_top(n), note, ' font-size="10"') for n, note in enumerate(notes, len(rows) + 1))
    box = f"0 0 {LABELS_WIDTH + len(panels) * (BARS_WIDTH + VALUES_WIDTH)} {row_top(len(rows) + 1 + len(notes))}"
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="{box}" font-family="sans-serif" font-size="12">'
    return "\n".join([head, '<rect width="100%" height="100%" fill="white"/>', *shapes, "</svg>\n"])
