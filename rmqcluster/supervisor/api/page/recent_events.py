"""The last hour as a time line, and the last events as text."""

from collections.abc import Sequence
from html import escape

from rmqcluster.base.commands import Shell, from_member
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import clock, name, short_name, shown
from rmqcluster.cluster.status.model import MemberStatus
from rmqcluster.cluster.status.timeline import CLUSTER, Mark, Span, timeline

SECONDS = 3600.0
LABELS = 4
EVENTS_SHOWN = 12
NAMES = {Mark.AWAY: "member away", Mark.ELECTION: "new master or lease holder", Mark.OPERATION: "operation"}
NAMES |= {Mark.PAUSE: "automatic actions paused"}
# Each mark has a form of its own. They are drawn around the point where they are used.
SHAPES = (
    '<svg class="shapes" aria-hidden="true"><defs>'
    '<path id="away" d="M-4-4 4 4M4-4-4 4"/><path id="election" d="M0-6 6 0 0 6-6 0z"/>'
    '<circle id="operation" r="4.5"/><path id="pause" d="M-2.5-5v10M2.5-5v10"/></defs></svg>'
)


def last_hour(events: Sequence[Event], members: Sequence[MemberStatus], now: float) -> str:
    """A row for each member and one for the cluster; `now` is Unix seconds."""
    rows = timeline(events, {member.node: member.running for member in members}, now)
    since = max(now - SECONDS, min((event.at for event in events), default=now))
    lines = "".join(_row(node, spans, since, now) for node, spans in sorted(rows.items()) if node != CLUSTER)
    times = "".join(f"<span>{clock(now - SECONDS + part * SECONDS / LABELS)[:5]}</span>" for part in range(LABELS))
    key = "".join(
        f'<span><svg><use href="#{mark}" class="{mark}"/></svg>{words}</span>' for mark, words in NAMES.items()
    )
    return (
        '<section aria-labelledby="h"><h2 id="h">The last hour, UTC</h2><div class="hour">'
        f"{lines}{_row(CLUSTER, rows[CLUSTER], since, now)}"
        f'<div class="times" aria-hidden="true">{times}<span>now</span></div></div>'
        f'<p class="key" aria-hidden="true">{key}</p></section>'
    )


def _row(node: str, spans: Sequence[Span], since: float, now: float) -> str:
    """Before `since` nothing is known: there is no line."""
    seen = [span for span in sorted(spans, key=lambda span: span.begin) if (span.end or now) >= now - SECONDS]
    label = escape(short_name(name(node))) if node != CLUSTER else "cluster"
    words = "; ".join(map(_describe, seen)) or "nothing happened"
    x = _place(since, now)
    line = f'<line x1="{x}%" x2="100%" y1="50%" y2="50%"/>'
    return (
        f'<span aria-hidden="true">{label}</span><svg role="img" aria-label="{label}: {escape(words)}">'
        f"{line}{''.join(_drawn(span, now) for span in seen)}</svg>"
    )


def _drawn(span: Span, now: float) -> str:
    begin, end = _place(span.begin, now), _place(span.end or now, now)
    bar = f'<rect x="{begin}%" width="{end - begin:.1f}%" y="25%" height="50%"/>' if end > begin else ""
    sign = f'<use href="#{span.mark}" x="{begin}%" y="11"/>'
    return f'<g class="{span.mark}"><title>{escape(_describe(span))}</title>{bar}{sign}</g>'


def _place(at: float, now: float) -> float:
    """In percent of the hour."""
    return round(min(100.0, max(0.0, 100 * (1 - (now - at) / SECONDS))), 1)


def _describe(span: Span) -> str:
    until = " until now" if span.end is None else "" if span.end == span.begin else f" to {clock(span.end)}"
    return f"{clock(span.begin)}{until} {NAMES[span.mark]}: {span.words}"


def last_events(events: Sequence[Event], shell: Shell) -> str:
    """The newest first."""
    lines = [
        f"<li><time>{clock(one.at)}</time> {escape(name(one.actor))} {escape(shown(one.shown_kind, 40))}: "
        f"{escape(from_member(shown(one.text), shell))}</li>"
        for one in reversed(events[-EVENTS_SHOWN:])
    ]
    return "".join(lines) or "<li>nothing that is remembered</li>"
