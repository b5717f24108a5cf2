"""The status page: one self-contained document, with the text of `status`, that shows what happens as it happens.

It is complete without a script. With one (`page.js`) it reads itself again every second and at every event.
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

# Read on import: once the supervisor has given up root, it may not be allowed into the package's directory.
SCRIPT = Path(__file__).with_name("page.js").read_text("utf-8")
STYLE = Path(__file__).with_name("page.css").read_text("utf-8")
REFRESH_SECONDS = 5  # without a script


def _hash(text: str) -> str:
    return "sha256-" + base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()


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
    """All external text is escaped here once more, for HTML. Addresses of members lead nowhere `outside`.

    Unless it `names_clients`, the caller has removed them from the status, and the page says so.
    A link to `console_url` replaces those to the members.
    """
    title = ", ".join(filter(None, (status.verdict, counted(status.workload))))
    sign = SIGNS[status.verdict]
    is_linked = not outside and console_url is None
    members = "".join(card(member, status, ttl_seconds, is_linked=is_linked) for member in status.members)
    console = f'<p><a href="{escape(console_url)}">management console</a></p>' if console_url else ""
    recent = last_events(events, status.operator_shell)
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
        f'<section aria-labelledby="w"><h2 id="w">What happened</h2><ul class="events">{recent}</ul>'
        f'<a href="/history">all that is remembered</a></section></div><footer>{_identity(status, node)}</footer>'
        f"</main><script>{SCRIPT}</script></body></html>\n"
    )


def _headline(status: Status) -> str:
    text, count = loud(status.headline), counted(status.workload)
    return text.replace(count, f'<a class="degraded" href="#warnings">{count}</a>') if count else text


def _facts(status: Status) -> str:
    return "".join(f"<li>{loud(fact)}</li>" for fact in (*status.reasons, *status.notes))


def _acts(status: Status, where: str) -> str:
    """What happens by itself, what to type, and what not to type."""
    to_do, donts = status.to_do
    rows = [("NEXT", "next", status.next), ("DO", "do", to_do)]
    if donts:
        rows.append((DONT.strip(), "dont", donts))
    cells = (_act(title, kind, sentences(texts, can_be_copied=kind == "do"), where) for title, kind, texts in rows)
    return f'<dl class="acts">{"".join(cells)}</dl>'


def _act(title: str, kind: str, text: str, where: str) -> str:
    hint = f'<p class="where">{escape(where)}</p>' if "<button" in text else ""
    return f'<div class="{kind}"><dt>{escape(title)}</dt><dd>{text}{hint}</dd></div>'


def _identity(status: Status, node: str) -> str:
    age = status.inspected_seconds
    redis = "; ".join(("answers" if status.redis_reachable else "does not answer", *status.redis_warnings))
    facts = (
        f"as seen by {node}",
        f"master {status.master or ('none' if status.redis_reachable else 'unknown')}",
        f"cluster {status.cluster_id or 'unknown'}, epoch {'unknown' if status.epoch is None else status.epoch}",
        f"Redis {redis}",
        f"queues inspected {duration(age)} ago" if age is not None else "queues not inspected",
    )
    return " · ".join(map(escape, facts))
