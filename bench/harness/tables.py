"""Prints Markdown tables whose columns also line up in a terminal."""

from collections.abc import Sequence


def print_table(title: str, rows: Sequence[dict[str, str]]) -> None:
    """Prints rows that map headings to cells. A column without any content is left out, and so is an empty table."""
    if not rows:
        return
    headings = [heading for heading in rows[0] if any(row[heading] for row in rows)]
    widths = [max(len(heading), *(len(row[heading]) for row in rows)) for heading in headings]
    lines = [headings, ["-" * width for width in widths], *([row[heading] for heading in headings] for row in rows)]
    print(f"### {title}\n")
    for cells in lines:
        print("|", " | ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True)), "|")
    print(flush=True)
