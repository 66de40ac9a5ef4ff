"""Draws columns of ratios as bars in SVG, with a line at 1."""

from collections.abc import Sequence
from dataclasses import dataclass
from html import escape

from .ratios import parse_ratio, without_spread
from .tables import Row

COLOURS = "#1f5f8b", "#e0a040"
# Lengths in pixels.
LABELS_WIDTH = 380
BARS_WIDTH = 420
VALUES_WIDTH = 70
LEGEND_WIDTH = 240
BAR_HEIGHT = 14
GAP = 10


@dataclass(frozen=True)
class Panel:
    title: str
    rows: Sequence[Row]
    # The columns to draw, with their captions.
    legend: dict[str, str]


def text(x: float, top: float, words: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{top + BAR_HEIGHT - 3:.0f}"{attributes}>{escape(words, quote=False)}</text>'


def bar(x: float, top: float, width: float, colour: str) -> str:
    return f'<rect x="{x:.0f}" y="{top:.0f}" width="{width:.1f}" height="{BAR_HEIGHT - 1}" fill="{colour}"/>'


def plot(panels: Sequence[Panel]) -> str:
    cells = (row[column] for panel in panels for row in panel.rows for column in panel.legend)
    unit = BARS_WIDTH / max(1, *map(parse_ratio, filter(None, cells)))
    shapes, y = [], GAP
    for panel in panels:
        shapes.append(text(GAP, y, panel.title, ' font-size="15" font-weight="bold"'))
        y += BAR_HEIGHT + GAP
        for number, caption in enumerate(panel.legend.values()):
            x = LABELS_WIDTH + number * LEGEND_WIDTH
            shapes += bar(x, y, BAR_HEIGHT, COLOURS[number]), text(x + BAR_HEIGHT + 4, y, caption)
        top = y = y + BAR_HEIGHT + GAP
        for row in panel.rows:
            bars = [(row[column], colour) for column, colour in zip(panel.legend, COLOURS) if row[column]]
            middle = y + (len(bars) - 1) * BAR_HEIGHT / 2
            shapes.append(text(LABELS_WIDTH - GAP, middle, row["load"], ' text-anchor="end"'))
            for cell, colour in bars:
                shapes.append(bar(LABELS_WIDTH, y, parse_ratio(cell) * unit, colour))
                shapes.append(text(LABELS_WIDTH + BARS_WIDTH + GAP, y, without_spread(cell)))
                y += BAR_HEIGHT
            y += GAP
        shapes.append(f'<path d="M{LABELS_WIDTH + unit:.1f} {top - 4}V{y}" stroke="black" stroke-dasharray="3"/>')
        shapes.append(text(LABELS_WIDTH + unit, y, "1 = the peer", ' text-anchor="middle"'))
        y += BAR_HEIGHT + 2 * GAP
    box = f"0 0 {LABELS_WIDTH + BARS_WIDTH + VALUES_WIDTH} {y}"
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="{box}" font-family="sans-serif" font-size="12">'
    return "\n".join([head, '<rect width="100%" height="100%" fill="white"/>', *shapes, "</svg>\n"])
