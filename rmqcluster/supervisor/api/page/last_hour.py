"""Renders the last hour of the history as a timeline.

A *span* is something on the timeline that has a beginning and perhaps a duration, such as a member's absence. Its
*mark* is its kind. Times are Unix seconds.
"""

from collections.abc import Sequence
from html import escape

from rmqcluster.cluster.status.format import clock, name, short_name
from rmqcluster.cluster.status.incidents.incident import Incident
from rmqcluster.cluster.status.model import Status
from rmqcluster.cluster.status.timeline import CLUSTER, Mark, Span, timeline

SECONDS = 3600.0  # how far back the timeline goes
LABELS = 4  # how many clock times are written below it
NAMES = {
    Mark.FAILURE: "member failed",
    Mark.PLANNED: "planned stop or change",
    Mark.UNFINISHED: "unfinished change",
    Mark.TROUBLE: "alarm, lost messages or Redis",
}
# One SVG symbol for each mark, so that colour is not the only difference. Each is centred on the point of its
# use.
SHAPES = (
    '<svg class="shapes" aria-hidden="true"><defs>'
    '<path id="failure" d="M-4-4 4 4M4-4-4 4"/><path id="trouble" d="M0-6 6 0 0 6-6 0z"/>'
    '<circle id="planned" r="4.5"/><path id="unfinished" d="M-2.5-5v10M2.5-5v10"/></defs></svg>'
)


def last_hour(incidents: Sequence[Incident], status: Status, now: float) -> str:
    """Return the timeline's section, with a row for each member, a row for the cluster, and a legend."""
    rows = timeline(incidents, status, now - SECONDS, now)
    member_rows = "".join(_row(node, spans, now) for node, spans in sorted(rows.items()) if node != CLUSTER)
    time_labels = "".join(f"<span>{clock(now - SECONDS + i * SECONDS / LABELS)[:5]}</span>" for i in range(LABELS))
    legend = "".join(
        f'<span><svg><use href="#{mark}" class="{mark}"/></svg>{meaning}</span> ' for mark, meaning in NAMES.items()
    )
    return (
        '<section aria-labelledby="h"><h2 id="h">The last hour, UTC</h2><div class="hour">'
        f"{member_rows}{_row(CLUSTER, rows[CLUSTER], now)}"
        f'<div class="times" aria-hidden="true">{time_labels}<span>{clock(now)[:5]}</span></div></div>'
        f'<p class="key" aria-hidden="true">{legend}</p></section>'
    )


def _row(node: str, spans: Sequence[Span], now: float) -> str:
    """Return the label and the drawing of one row."""
    label = escape(short_name(name(node))) if node != CLUSTER else "cluster"
    description = "; ".join(map(_describe, spans)) or "nothing is recorded"
    return (
        f'<span aria-hidden="true">{label}</span><svg role="img" aria-label="{label}: {escape(description)}">'
        f'<line x2="100%" y1="50%" y2="50%"/>{"".join(_drawn(span, now) for span in spans)}</svg>'
    )


def _drawn(span: Span, now: float) -> str:
    """Return the SVG for one span: its symbol, a bar for its duration, and a tooltip."""
    begin = _place(span.begin, now)
    end = _place(span.end or now, now)
    bar = f'<rect x="{begin}%" width="{end - begin:.1f}%" y="25%" height="50%"/>' if end > begin else ""
    symbol = f'<use href="#{span.mark}" x="{begin}%" y="11"/>'
    return f'<g class="{span.mark}"><title>{escape(_describe(span))}</title>{bar}{symbol}</g>'


def _place(at: float, now: float) -> float:
    """Return the horizontal position of a time, from 0 (an hour ago or earlier) to 100 (now)."""
    return round(min(100.0, max(0.0, 100 * (1 - (now - at) / SECONDS))), 1)


def _describe(span: Span) -> str:
    """Describe a span in words, for its tooltip and for screen readers."""
    if span.end is None:
        until = " until now"
    elif span.end == span.begin:
        until = ""
    else:
        until = f" to {clock(span.end)}"
    return f"{clock(span.begin)}{until} {NAMES[span.mark]}: {span.words}"
