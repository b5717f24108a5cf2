"""Assembles the status page: one self-contained HTML document that says what the `status` command says.

The page works without JavaScript, by reloading itself. Its script, `page.js`, fetches it again every second and at
every event, and fills in the elements that are marked `data-kept` from other routes.
"""

from collections.abc import Sequence
from html import escape

from rmqcluster.base.commands import STATUS, Advice, Command
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.steps import steps
from rmqcluster.cluster.status.format import advice_for, duration, in_full, name, utc
from rmqcluster.cluster.status.incidents.incident import Incident
from rmqcluster.cluster.status.model import DONT, MemberStatus, Status, Verdict
from rmqcluster.cluster.status.ratings import refuted_problems
from rmqcluster.cluster.status.warnings import counted
from rmqcluster.supervisor.api.operator_shell import ANYWHERE
from rmqcluster.supervisor.api.page.frame import STATUS_SCRIPT, framed, policy
from rmqcluster.supervisor.api.page.incidents import history_facts, history_section
from rmqcluster.supervisor.api.page.last_hour import SHAPES, last_hour
from rmqcluster.supervisor.api.page.members import card, unknown_card
from rmqcluster.supervisor.api.page.words import SIGNS, loud, sentences, where_hint
from rmqcluster.supervisor.api.page.workload import room_section, warned_queues, warnings_section

POLICY = policy(STATUS_SCRIPT)
ACTORS = {"NEXT": "happens by itself", "DO": "is up to you"}  # what tells these boxes apart for a new reader
RELOAD = '<noscript><meta http-equiv="refresh" content="5"></noscript>'


def page_html(
    status: Status,
    node: str,
    incidents: Sequence[Incident],
    ttl_seconds: float,
    unix_seconds: float,
    *,
    outside: bool,
    where: str = ANYWHERE,
    names_clients: bool = False,
    console_url: str | None = None,
    login_url: str | None = None,
) -> str:
    """Return the status page as `node` sees it, with all text from outside escaped for HTML.

    `ttl_seconds` is how long a heartbeat lasts, and `unix_seconds` is the current time. `where` is the sentence that
    says where to type the advised commands.

    The members' addresses are linked, unless the browser is `outside` the cluster's network and cannot reach them, or a
    link to `console_url` replaces them. `login_url` is the result of `login_url_of`. If `names_clients` is false, the
    caller has removed clients' accounts and addresses from the status and the incidents, and the page says so.
    """
    unfinished = "unfinished change" if status.unfinished_rollout else ""
    title = ", ".join(filter(None, (status.verdict, counted(status.workload), unfinished)))
    is_linked = not outside and console_url is None
    cards = "".join(card(member, status, ttl_seconds, is_linked=is_linked) for member in status.members)
    console = f'<p><a href="{escape(console_url)}">management console</a></p>' if console_url else ""
    facts = _facts(status) + history_facts(incidents, unix_seconds)
    pages = {member.node: _page_url(member, is_linked, login_url) for member in status.members if member.node != node}
    refuted = " ".join(refuted_problems(status))
    body = (
        f'{SHAPES}<p id="silent" role="alert"></p><main><div id="now">'
        f"{_header(status.verdict, _headline(status), facts)}{_acts(status, where)}{_members(cards, console)}</div>"
        f"{warnings_section(status, where, names_clients=names_clients)}"
        f'<div class="pair">{_backup(status)}<section aria-labelledby="q"><h2 id="q">Queues with a problem</h2>'
        f'<div id="queues" data-kept="{refuted}"><a href="/queues">as JSON</a></div>'
        f'{warned_queues(status.workload)}</section></div><div class="pair" id="work" data-kept></div>'
        f"{history_section(incidents, status.operator_shell, where, unix_seconds)}"
        f"{last_hour(incidents, status, unix_seconds)}"
        f"{room_section(status)}<footer>{_identity(status, node)}</footer></main>"
        f'<template><div id="now">{_unknown(status, node, pages, where)}</div></template>'
    )
    return framed(f"{SIGNS[status.verdict]} {title}", body, STATUS_SCRIPT, RELOAD)


def login_url_of(settings: Settings, status: Status) -> str | None:
    """Return the address of each member's login port, with `{}` for its host. Only plain hosts are known to have it."""
    if status.operator_shell.hosting not in (Hosting.HOSTS, Hosting.SSH) or not settings.http_login_port:
        return None
    return f"{'https' if settings.tls.is_on else 'http'}://{{}}:{settings.http_login_port}/"


def _page_url(member: MemberStatus, is_linked: bool, login_url: str | None) -> str | None:
    """Return where the browser finds this member's page, or None if that is unknown."""
    if login_url:
        return login_url.format(member.node.partition("@")[2])
    return f"http://{member.http}/" if is_linked and member.http else None


def _unknown(status: Status, node: str, pages: dict[str, str | None], where: str) -> str:
    """Return what `page.js` shows in place of the verdict, the advice and the cards while it gets no status."""
    headline = loud(f"UNKNOWN  {name(node)}, which serves this page, gives no status.")
    facts = "<li>The other members may be serving. The sections below the members are out of date.</li>"
    links = ", ".join(f'<a href="{escape(url)}">{escape(other)}</a>' for other, url in pages.items() if url)
    commands = steps(
        Advice(f"{'or ' if links else ''}ask the whole cluster: ", STATUS),
        "" if links else Advice("or find the other members' pages: ", Command("ui")),
    )
    to_do = f"<p>open another member's page: {links}</p>" if links else ""
    to_do += sentences([advice_for(status.operator_shell, commands)], can_be_copied=True)
    acts = _act("NEXT", "next", "<p>this page keeps asking</p>", where) + _act("DO", "do", to_do, where)
    cards = "".join(map(unknown_card, status.members))
    return f'{_header(Verdict.UNKNOWN, headline, facts)}<dl class="acts">{acts}</dl>{_members(cards)}'


def _header(verdict: Verdict, headline: str, facts: str) -> str:
    sign = f'<i aria-hidden="true">{SIGNS[verdict]}</i>'
    return f'<header class="{verdict}">{sign}<div><h1>{headline}</h1><ul>{facts}</ul></div></header>'


def _members(cards: str, console: str = "") -> str:
    return f'<section aria-labelledby="m"><h2 id="m">Members</h2><ul class="members">{cards}</ul>{console}</section>'


def _backup(status: Status) -> str:
    """Return the section on the newest restore point or backup, in the words of `status`."""
    backups = status.backups
    content = '<p class="unknown">unknown: no member reports on them at present</p>'
    if backups is not None:
        content = f"<p>{escape(in_full(backups.text))}</p>"
    if backups is not None and (point := backups.last_point):
        command = escape(Command("backup list").written_for(status.operator_shell))
        content += f'<p class="where">It is from {utc(point.at)}. To see all: <code>{command}</code></p>'
    return f'<section id="backup" aria-labelledby="b"><h2 id="b">Backups</h2>{content}</section>'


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
    """Return the reasons for the verdict, and the notes, as list items. The note on backups has its own section."""
    notes = [note for note in status.notes if status.backups is None or note != in_full(status.backups.text)]
    return "".join(f"<li>{loud(fact)}</li>" for fact in (*status.reasons, *notes))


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
    label = escape(title) + (f" <small>{ACTORS[title]}</small>" if title in ACTORS else "")
    return f'<div class="{css_class}"><dt>{label}</dt><dd>{content}{where_hint(content, where)}</dd></div>'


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
