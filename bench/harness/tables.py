"""Writes and reads Markdown tables whose columns also line up in a terminal."""

from collections.abc import Sequence

# Maps headings to cells.
Row = dict[str, str]


def format_table(rows: Sequence[Row]) -> str:
    """Leaves out columns without any content. A row may lack some headings."""
    blank = {heading: "" for row in rows for heading in row}
    rows = [blank | row for row in rows]
    headings = [heading for heading in blank if any(row[heading] for row in rows)]
    widths = [max(len(heading), *(len(row[heading]) for row in rows)) for heading in headings]
    lines = [headings, ["-" * width for width in widths], *([row[heading] for heading in headings] for row in rows)]
    return "\n".join(f"| {' | '.join(map(str.ljust, cells, widths))} |" for cells in lines)


def parse_table(text: str) -> list[Row]:
    """Returns the rows of the only table in `text`."""
    lines = (line.split("|")[1:-1] for line in text.splitlines() if line.startswith("|"))
    headings, _, *rows = ([cell.strip() for cell in cells] for cells in lines)
    return [dict(zip(headings, cells, strict=True)) for cells in rows]


def print_table(title: str, rows: list[Row]) -> list[Row]:
    """Prints the rows, if there are any, and returns them."""
    if rows:
        print(f"### {title}\n\n{format_table(rows)}\n", flush=True)
    return rows
