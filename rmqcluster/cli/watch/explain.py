"""The `explain` command, which shows why the cluster does what it does.

It prints the rule tables, the rule that each supervisor follows now, what is under way, what comes next, and what
blocks that. All of it is first collected in one dictionary, which is also the output of `--json`.
"""

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import click

from rmqcluster.base.commands import from_member
from rmqcluster.base.config.reader_key import reader_login
from rmqcluster.base.steps import list_lines, split_steps, step_lines
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_json
from rmqcluster.cluster.core.hosts import own_address
from rmqcluster.cluster.core.model import Announcement, StoreView
from rmqcluster.cluster.core.operations import KINDS
from rmqcluster.cluster.rules.tables import render_tables
from rmqcluster.cluster.status.format import duration, shown, utc
from rmqcluster.errors import StoreUnavailable
from rmqcluster.operate.status_sources import ADDRESSES_MAX, NoAnswer, fetch, read_status


@click.command()
@command_options()
def explain(session: Session, as_json: bool) -> int:
    """Show the rule tables, which rule each supervisor follows and why, what is under way, and what comes next."""
    view, trouble = _read(session)
    status = read_status(session)
    explanation: dict[str, Any] = {
        "rules": render_tables().splitlines(),
        "now": _now(session, view),
        "redis": trouble or None,
        "paused": shown(view.paused) if view is not None and view.paused is not None else None,
        "operation": _operation(view),
        "monitor": _monitor(view),
        "members": {name: _member(announcement) for name, announcement in sorted(view.announcements.items())}
        if view
        else {},
        "next": list(status.next),
        "do": list(map(from_member, status.do)),
    }
    if as_json:
        echo_json(explanation)
    else:
        click.echo(render_tables())
        click.echo(from_member("\n".join(_lines(explanation, status.do))))
    return 0


def _read(session: Session) -> tuple[StoreView | None, str]:
    """Return a reading of Redis and "", or None and the reason why Redis cannot be read."""
    try:
        return session.store.snapshot(), ""
    except StoreUnavailable as error:
        return None, shown(str(error))


def _now(session: Session, view: StoreView | None) -> dict[str, list[str]]:
    """Ask up to `ADDRESSES_MAX` supervisors in parallel which rules they follow, and why no earlier rule matches.

    Returns the lines of each answer by node name.
    """
    addresses = (
        {node: own_address(node, announcement.http) for node, announcement in view.announcements.items()}
        if view
        else {}
    )
    addresses |= {node: address for address, node in session.supervisors.items()}
    to_ask = sorted((node, address) for node, address in addresses.items() if address)[:ADDRESSES_MAX]
    login = reader_login(session.settings)
    with ThreadPoolExecutor(max(1, len(to_ask))) as pool:
        return dict(pool.map(lambda item: (shown(item[0], 120), _rule_of(item[1], login)), to_ask))


def _rule_of(address: str, login: Mapping[str, str]) -> list[str]:
    """Return the lines of `/explain` from the supervisor at this address, or a line that says why it gave none."""
    try:
        return [shown(line) for line in fetch(address, "/explain", login).splitlines()]
    except NoAnswer as error:
        return [shown(str(error))]


def _operation(view: StoreView | None) -> dict[str, object] | None:
    """Describe the operation under way, or return None if there is none or Redis was not read."""
    operation = view.operation if view is not None else None
    if view is None or operation is None:
        return None
    return {
        "kind": operation.kind.value,
        "subject": operation.subject,
        "executor": operation.executor
        or (view.lease.node if view.lease and not KINDS[operation.kind].by_subject else None),
        "by": shown(operation.by, 200),
        "since": operation.since,
        "seconds_left": round(view.operation_left_seconds, 1),
        "why": shown(operation.why) if operation.why else None,
    }


def _monitor(view: StoreView | None) -> dict[str, object] | None:
    """Describe the lease holder and the results of its last queue inspection, or return None if none is known."""
    if view is None or view.lease is None:
        return None
    announcement = view.announcements.get(view.lease.node)
    return {
        "node": view.lease.node,
        "epoch": view.lease.epoch,
        "notes": [shown(str(note)) for note in announcement.notes] if announcement else [],
        "findings": [shown(str(blocker)) for blocker in announcement.findings if blocker.what] if announcement else [],
    }


def _member(announcement: Announcement) -> dict[str, object]:
    """Describe a member by what it has announced."""
    return {
        "state": shown(announcement.state, 60) or None,
        "broker": announcement.broker.value,
        "disk": announcement.disk.value,
        "mutual": announcement.mutual,
        "drained": announcement.drained,
        "held": shown(str(announcement.held)) if announcement.held is not None else None,
    }


def _lines(explanation: Mapping[str, Any], advice: Sequence[str]) -> list[str]:
    """Return the text that follows the rule tables. `advice` is what the status tells the operator to do."""
    lines = ["", "Now"]
    for node, rule_lines in explanation["now"].items():
        lines += [node, *(f"     {line}" for line in rule_lines)]
    lines += ["", "Members", *(_member_line(*item) for item in explanation["members"].items())]
    if explanation["redis"]:
        lines.append(f"unknown: {explanation['redis']}")
    lines += ["", "Under way", *_under_way(explanation), "", "Next"]
    next_lines = list_lines("NEXT ", explanation["next"]) + step_lines("DO   ", split_steps(advice))
    return lines + (next_lines or ["nothing is due"])


def _member_line(node: str, member: Mapping[str, Any]) -> str:
    proven = {True: "proven", False: "not proven", None: "proof unknown"}[member["mutual"]]
    line = f"{node}  {member['state'] or '?'}: broker {member['broker']}, disk {member['disk']}, {proven}"
    line += ", in maintenance" if member["drained"] else ""
    return line + (f"; held: {member['held']}" if member["held"] else "")


def _under_way(explanation: Mapping[str, Any]) -> list[str]:
    """Return the lines about the operation under way, the pause, and what the lease holder has found or waits for."""
    if explanation["redis"]:
        return ["unknown: Redis does not answer, so no member is removed and no label moves"]
    lines = []
    operation = explanation["operation"]
    if operation is None:
        lines.append("operation: none")
    else:
        title = f"{operation['kind']} {operation['subject']}".strip()
        lines.append(
            f"operation: {title} by {operation['by']} since {utc(operation['since'])}, "
            f"done by {operation['executor'] or 'none yet'}, "
            f"deadline in {duration(operation['seconds_left'])} unless it is renewed; "
            "nothing else disruptive starts before it ends" + (f" ({operation['why']})" if operation["why"] else "")
        )
    lines.append(f"paused: {explanation['paused']}: no automatic actions" if explanation["paused"] else "paused: no")
    monitor = explanation["monitor"]
    if monitor is None:
        return [*lines, "monitor: the lease is free, so nothing is done for the cluster"]
    lines.append(f"monitor: {monitor['node']}, epoch {monitor['epoch']}")
    lines += [f"     found: {note}" for note in monitor["notes"]]
    return lines + [f"     not yet: {blocker}" for blocker in monitor["findings"]]
