"""Assembles the status page: one self-contained HTML document that says what the `status` command says.

The page works without JavaScript, by reloading itself. Its script, `page.js`, fetches it again every second and at
every event, and fills in the elements that are marked `data-kept` from other routes.
"""

import base64
import hashlib
from collections.abc import Sequence
from html import escape
from pathlib import Path

from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import duration
from rmqcluster.cluster.status.model import DONT, Status
from rmqcluster.cluster.status.warnings import counted
from rmqcluster.supervisor.api.operator_shell import ANYWHERE
from rmqcluster.supervisor.api.page.members import card
from rmqcluster.supervisor.api.page.recent_events import SHAPES, last_events, last_hour
from rmqcluster.supervisor.api.page.words import SIGNS, loud, sentences
from rmqcluster.supervisor.api.page.workload import room_section, warned_queues, warnings_section

# These are read on import, because the supervisor may lose access to this directory when it gives up root.
SCRIPT = Path(__file__).with_name("page.js").read_text("utf-8")
STYLE = Path(__file__).with_name("page.css").read_text("utf-8")
REFRESH_SECONDS = 5  # how often the page reloads if JavaScript is off


def _hash(text: str) -> str:
    """Return the hash by which a Content-Security-Policy allows this inline script or style."""
    return "sha256-" + base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()


# The page's Content-Security-Policy, which allows only its own script and style, and requests to its own server.
POLICY = (
    f"default-src 'none'; script-src '{_hash(SCRIPT)}'; style-src '{_hash(STYLE)}'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)


def page_html(
    status: Status,
    node: str,
    events: Sequence[Event],
    ttl_seconds: float,
    unix_seconds: float,
    *,
    outside: bool,
    where: str = ANYWHERE,
    names_clients: bool = False,
    console_url: str | None = None,
) -> str:
    """Return the status page as `node` sees it, with all text from outside escaped for HTML.

    `ttl_seconds` is how long a heartbeat lasts, and `unix_seconds` is the current time. `where` is the sentence that
    says where to type the advised commands.

    The members' addresses are linked, unless the browser is `outside` the cluster's network and cannot reach them, or a
    link to `console_url` replaces them. If `names_clients` is false, the caller has removed clients' accounts and
    addresses from the status, and the page says so.
    """
    title = ", ".join(filter(None, (status.verdict, counted(status.workload))))
    sign = SIGNS[status.verdict]
    is_linked = not outside and console_url is None
    members = "".join(card(member, status, ttl_seconds, is_linked=is_linked) for member in status.members)
    console = f'<p><a href="{escape(console_url)}">management console</a></p>' if console_url else ""
    event_items = last_events(events, status.operator_shell)
    return (
        '<!doctype html><html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width"><meta name="color-scheme" content="light dark">'
        f'<noscript><meta http-equiv="refresh" content="{REFRESH_SECONDS}"></noscript>'
        f"<title>{sign} {title} - rmqcluster</title><style>{STYLE}</style></head><body>{SHAPES}"
        '<p id="silent" role="alert"></p><p id="said" role="status"></p><main>'
        f'<header class="{status.verdict}"><i aria-hidden="true">{sign}</i><div><h1>{_headline(status)}</h1>'
        f"<ul>{_facts(status)}</ul></div></header>{_acts(status, where)}"
        f'<section aria-labelledby="m"><h2 id="m">Members</h2><ul class="members">{members}</ul>{console}</section>'
        f"{warnings_section(status, where, names_clients=names_clients)}"
        '<div class="pair" id="work" data-kept></div>'
        f"{room_section(status)}{last_hour(events, status.members, unix_seconds)}"
        '<div class="pair"><section aria-labelledby="q"><h2 id="q">Queues with a problem</h2>'
        f'<div id="queues" data-kept><a href="/queues">as JSON</a></div>{warned_queues(status.workload)}</section>'
        f'<section aria-labelledby="w"><h2 id="w">What happened</h2><ul class="events">{event_items}</ul>'
        f'<a href="/history">all that is remembered</a></section></div><footer>{_identity(status, node)}</footer>'
        f"</main><script>{SCRIPT}</script></body></html>\n"
    )


def _headline(status: Status) -> str:
    """Return the headline as HTML, in which a phrase such as "2 warnings" links to the section on warnings."""
    text = loud(status.headline)
    warning_count = counted(status.workload)
    return (
        text.replace(warning_count, f'<a class="degraded" href="#warnings">{warning_count}</a>')
        if warning_count
        else text
    )


def _facts(status: Status) -> str:
    """Return the reasons for the verdict, and the notes, as list items."""
    return "".join(f"<li>{loud(fact)}</li>" for fact in (*status.reasons, *status.notes))


def _acts(status: Status, where: str) -> str:
    """Return the boxes NEXT, DO and DON'T: what will happen by itself, what to type, and what not to type."""
    to_do, donts = status.to_do
    rows = [("NEXT", "next", status.next), ("DO", "do", to_do)]
    if donts:
        rows.append((DONT.strip(), "dont", donts))
    cells = (
        _act(title, css_class, sentences(texts, can_be_copied=css_class == "do"), where)
        for title, css_class, texts in rows
    )
    return f'<dl class="acts">{"".join(cells)}</dl>'


def _act(title: str, css_class: str, content: str, where: str) -> str:
    """Return one of those boxes. If it has a command to copy, it also says where to type it."""
    hint = f'<p class="where">{escape(where)}</p>' if "<button" in content else ""
    return f'<div class="{css_class}"><dt>{escape(title)}</dt><dd>{content}{hint}</dd></div>'


def _identity(status: Status, node: str) -> str:
    """Return the footer, which says whose view of which cluster this is, and how current its sources are."""
    inspection_age = status.inspected_seconds
    redis = "; ".join(("answers" if status.redis_reachable else "does not answer", *status.redis_warnings))
    facts = (
        f"as seen by {node}",
        f"master {status.master or ('none' if status.redis_reachable else 'unknown')}",
        f"cluster {status.cluster_id or 'unknown'}, epoch {'unknown' if status.epoch is None else status.epoch}",
        f"Redis {redis}",
        f"queues inspected {duration(inspection_age)} ago" if inspection_age is not None else "queues not inspected",
    )
    return " · ".join(map(escape, facts))
