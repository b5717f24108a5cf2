"""Renders the history as incidents, newest first: a section of the status page, and the pages with all of them."""

import re
from collections.abc import Sequence
from html import escape

from rmqcluster.base.commands import Command, Shell, from_member
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import advice_for, duration, shown, utc
from rmqcluster.cluster.status.incidents.draft import who
from rmqcluster.cluster.status.incidents.incident import Incident, IncidentKind, IncidentState
from rmqcluster.cluster.status.incidents.selection import foremost, is_trouble, recent_troubles
from rmqcluster.cluster.status.incidents.text import length
from rmqcluster.supervisor.api.page.frame import CONTROLS_SCRIPT, HISTORY_PATH, framed, policy
from rmqcluster.supervisor.api.page.words import sentences, where_hint

HISTORY_POLICY = policy(CONTROLS_SCRIPT)
INCIDENTS_SHOWN = 10  # on the status page, which is fetched every second
EVENTS_SHOWN = 8  # for each of those
INCIDENTS_PER_PAGE = 50
EVENTS_PER_INCIDENT = 60  # on the history's pages
_TYPED = re.compile(r"^([^:`]* ran )`([^`]*)`")  # the command in the title of a change


def history_facts(incidents: Sequence[Incident], now: float) -> str:
    """Return the list item that leads from the verdict to the last day's troubles, if there were any."""
    troubles = recent_troubles(incidents, now)
    count = f"{len(troubles):,} failures or losses" if len(troubles) > 1 else "1 failure or loss"
    return f'<li><a href="#history">{count} in the last 24 hours</a></li>' if troubles else ""


def history_section(incidents: Sequence[Incident], shell: Shell, where: str, now: float) -> str:
    """Return the status page's section. `where` is the sentence that says where to type commands."""
    chosen = foremost(incidents, now, INCIDENTS_SHOWN)
    entries = [_entry(incident, shell, where, EVENTS_SHOWN, now) for incident in reversed(chosen)]
    omitted = f" ({len(incidents) - len(chosen):,} more)" if len(incidents) > len(chosen) else ""
    return _section(entries, f'<a href="{HISTORY_PATH}">All incidents{omitted}</a>')


def history_html(incidents: Sequence[Incident], number: int, node: str, shell: Shell, where: str, now: float) -> str:
    """Return the page with this number, as `node` knows the history. Page 1 has the newest incidents."""
    begin, end = (number - 1) * INCIDENTS_PER_PAGE, number * INCIDENTS_PER_PAGE
    entries = [_entry(incident, shell, where, EVENTS_PER_INCIDENT) for incident in incidents[::-1][begin:end]]
    links = [f'<a href="{HISTORY_PATH}?page={number - 1}">Newer</a>'] if number > 1 else []
    links += [f'<a href="{HISTORY_PATH}?page={number + 1}">Older</a>'] if end < len(incidents) else []
    body = (
        f"<main><header><div><h1>History</h1><p>As {escape(node)} knew it at {utc(now)}. "
        f'<a href="/">See the present status</a></p></div></header>{_section(entries, " · ".join(links))}</main>'
    )
    return framed("History", body, CONTROLS_SCRIPT)


def _section(entries: Sequence[str], links: str) -> str:
    content = f'<ul class="incidents">{"".join(entries)}</ul>' if entries else "<p>nothing is recorded</p>"
    return (
        '<section id="history" aria-labelledby="w"><h2 id="w">What happened, newest first (UTC)</h2>'
        f"{content}<p>{links}</p></section>"
    )


def _entry(incident: Incident, shell: Shell, where: str, events_shown: int, now: float | None = None) -> str:
    """Return an incident as a list item, with its events in a fold. With `now`, it says how long ago it began."""
    key = escape(incident.id)
    age = "" if now is None else f"{duration(now - incident.began_at)}&nbsp;ago"
    when = " · ".join(filter(None, (f"<time>{utc(incident.began_at)}</time>", age, _length(incident))))
    story = escape(" ".join(filter(None, (incident.clients, incident.ending))))
    advice = sentences([advice_for(shell, incident.do)], can_be_copied=True) if incident.do else ""
    return (
        f'<li data-key="{key}" class="{_style(incident)}"><p class="when">{when}</p><h3>{_title(incident)}</h3>'
        f'<p>{story}</p><div class="do">{advice}{where_hint(advice, where)}</div>'
        f'<details data-key="events {key}"><summary>Details</summary>'
        f"{_events(incident, shell, events_shown)}</details></li>"
    )


def _length(incident: Incident) -> str:
    words = length(incident)
    if incident.state is not IncidentState.ENDED:
        return f"<strong>{words}</strong>"
    return f"lasted&nbsp;{words}" if words else ""


def _style(incident: Incident) -> str:
    if is_trouble(incident):
        return "failure" if incident.absences else "trouble"
    if incident.state is IncidentState.UNFINISHED:
        return "unfinished"
    return "planned" if incident.kind is IncidentKind.CHANGE else "notice"


def _title(incident: Incident) -> str:
    title = escape(incident.title)
    return _TYPED.sub(r"\1<code>\2</code>", title) if incident.kind is IncidentKind.CHANGE else title


def _events(incident: Incident, shell: Shell, count: int) -> str:
    """Return `count` events, oldest first. Of more than that, the first and the last tell the cause and the end."""
    items = [_event(event, shell) for event in incident.events[: count // 2]]
    later = incident.events[count // 2 :]
    kept = later[-(count // 2) :]
    if len(later) > len(kept):
        command = Command.naming("history", since=utc(incident.began_at).replace(" ", "T")).written_for(shell)
        place = f'<a href="{HISTORY_PATH}">the history</a>' if count < EVENTS_PER_INCIDENT else ""
        items.append(f"<li>… {len(later) - len(kept):,} more in {place or f'<code>{escape(command)}</code>'}</li>")
    items += [_event(event, shell) for event in kept]
    return f'<ul class="events">{"".join(items)}</ul>'


def _event(event: Event, shell: Shell) -> str:
    """Return one event. Its kind is left out, since that is a name from the source, which the text explains."""
    text = from_member(shown(event.text), shell) or shown(event.shown_kind, 40)
    return f"<li><time>{utc(event.at)}</time> <b>{escape(who(event.actor))}:</b> {escape(text)}</li>"
