"""Draws text and tables on a terminal, with colours.

This is imported only when the output is a terminal, because importing rich is slow.
"""

from collections.abc import Sequence

from rich.console import Console, Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

Part = str | Sequence[Sequence[str]]  # lines of text, or the rows of a table with its headings first
GAP = 2  # characters between two columns
STYLES = {  # styles by regular expression, so that a word has the same colour in every command
    r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|\+00:00)": "dim",
    r"(?m)^(?:HEALTHY|OK)\b": "bold green",
    r"(?m)^(?:DEGRADED|BLOCKED|COORDINATION LOST|WARN|WARNING)\b|^warnings: \d+|\[warning\]": "bold yellow",
    r"(?m)^(?:UNAVAILABLE|UNKNOWN|WRONG)\b|\b(?:LOST|HELD)\b|\[(?:error|critical)\]": "bold red",
    r"(?m)(?<=: )healthy\b": "green",
    r"(?m)(?<=: )(?:down|unhealthy|unreachable)\b": "red",
    r"(?m)^not checked\b|\b\d+ warnings?\.$": "yellow",
    r"(?m)^(?:NEXT|DO|DON'T)\b": "bold",
}
CELL_STYLES = {"no": "red", "?": "yellow"}  # styles by the whole content of a table cell


def show(parts: Sequence[Part]) -> None:
    """Print the parts below each other.

    Long lines of text are left for the terminal to wrap, so that a command in them can be copied in one piece.
    """
    console = Console(highlight=False)
    for part in parts:
        console.print(drawn(part, console.width), soft_wrap=isinstance(part, str))


def drawn(part: Part, width: int) -> RenderableType:
    """Return the text or table in a form that rich can print on a screen of `width` columns."""
    return _styled(part) if isinstance(part, str) else _table(part, width)


def _styled(text: str) -> Text:
    styled = Text(text)
    for pattern, style in STYLES.items():
        styled.highlight_regex(pattern, style)
    return styled


def _table(rows: Sequence[Sequence[str]], width: int) -> RenderableType:
    """Lay out a table whose first row holds the headings. Only its last column may be wrapped.

    If the table is still too wide, each row becomes a paragraph instead.
    """
    *other_columns, last_column = zip(*rows, strict=True)
    width_of_others = sum(max(map(len, column)) + GAP for column in other_columns)
    if width_of_others + max(len(word) for cell in last_column for word in (*cell.split(), "")) > width:
        return Group(*(_paragraph(rows[0], row) for row in rows[1:]))
    table = Table(box=None, pad_edge=False, padding=(0, GAP, 0, 0), header_style="bold")
    for heading in rows[0]:
        table.add_column(Text(heading), no_wrap=heading != rows[0][-1])
    for row in rows[1:]:
        table.add_row(*map(_cell, row))
    return table


def _paragraph(headings: Sequence[str], row: Sequence[str]) -> Group:
    """Lay out one row as a title, which is its first cell, above the other cells with their headings."""
    labelled_cells = [
        Text(f"{heading.lower()} ").append_text(_cell(cell)) for heading, cell in zip(headings, row, strict=True)
    ]
    return Group(Text(row[0], "bold"), Padding(Text(", ").join(labelled_cells[1:]), (0, 0, 0, GAP)))


def _cell(cell: str) -> Text:
    return Text(cell, CELL_STYLES[cell]) if cell in CELL_STYLES else _styled(cell)
