"""How text and tables look on a terminal. Imported only where there is one, as rich takes its time."""

from collections.abc import Sequence

from rich.console import Console, Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

Part = str | Sequence[Sequence[str]]  # lines of text, or the rows of a table with its headings first
GAP = 2  # characters between two columns
STYLES = {  # the words of the screens have the same colour everywhere
    r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|\+00:00)": "dim",
    r"(?m)^(?:HEALTHY|OK)\b": "bold green",
    r"(?m)^(?:DEGRADED|BLOCKED|COORDINATION LOST|WARN|WARNING)\b|^warnings: \d+|\[warning\]": "bold yellow",
    r"(?m)^(?:UNAVAILABLE|UNKNOWN|WRONG)\b|\b(?:LOST|HELD)\b|\[(?:error|critical)\]": "bold red",
    r"(?m)(?<=: )healthy\b": "green",
    r"(?m)(?<=: )(?:down|unhealthy|unreachable)\b": "red",
    r"(?m)^not checked\b|\b\d+ warnings?\.$": "yellow",
    r"(?m)^(?:NEXT|DO|DON'T)\b": "bold",
}
CELL_STYLES = {"no": "red", "?": "yellow"}


def show(parts: Sequence[Part]) -> None:
    """Print them. Only the terminal wraps long lines of text, so that a command can be copied from them."""
    console = Console(highlight=False)
    for part in parts:
        console.print(drawn(part, console.width), soft_wrap=isinstance(part, str))


def drawn(part: Part, width: int) -> RenderableType:
    """For a screen of so many columns."""
    return _styled(part) if isinstance(part, str) else _table(part, width)


def _styled(text: str) -> Text:
    found = Text(text)
    for pattern, style in STYLES.items():
        found.highlight_regex(pattern, style)
    return found


def _table(rows: Sequence[Sequence[str]], width: int) -> RenderableType:
    """Its last column may be wrapped. Where even that does not fit, each row becomes a paragraph."""
    *others, last = zip(*rows, strict=True)
    taken = sum(max(map(len, column)) + GAP for column in others)
    if taken + max(len(word) for cell in last for word in (*cell.split(), "")) > width:
        return Group(*(_paragraph(rows[0], row) for row in rows[1:]))
    table = Table(box=None, pad_edge=False, padding=(0, GAP, 0, 0), header_style="bold")
    for heading in rows[0]:
        table.add_column(Text(heading), no_wrap=heading != rows[0][-1])
    for row in rows[1:]:
        table.add_row(*map(_cell, row))
    return table


def _paragraph(headings: Sequence[str], row: Sequence[str]) -> Group:
    facts = [Text(f"{heading.lower()} ").append_text(_cell(cell)) for heading, cell in zip(headings, row, strict=True)]
    return Group(Text(row[0], "bold"), Padding(Text(", ").join(facts[1:]), (0, 0, 0, GAP)))


def _cell(cell: str) -> Text:
    return Text(cell, CELL_STYLES[cell]) if cell in CELL_STYLES else _styled(cell)
