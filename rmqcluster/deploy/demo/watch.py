"""Asks the demo's members for their state over HTTP, and waits for them with a deadline.

After a start or restart, `await_members` waits in two stages. First, each member has to report that it is running,
confirmed and registered with a heartbeat. Then, unless the caller skips this, the administrator has to be able to log
in to each broker, which is possible once accounts and topology are provisioned.
"""

import os
import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rmqcluster.base.commands import DemoCommand, from_member
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Secret, TlsMode, TlsSettings
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say
from rmqcluster.broker.conf.endpoints import https
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.http import ApiClosed, ManagementClient
from rmqcluster.broker.node.remote import Remote
from rmqcluster.cluster.control.progress_watch import ProgressWatch
from rmqcluster.cluster.core.sites import SiteRole
from rmqcluster.deploy.demo import layout
from rmqcluster.deploy.demo.node import environment
from rmqcluster.deploy.demo.state import ADMIN_USER, HOST, DemoState, NodeState
from rmqcluster.deploy.rollout.survey import progress_in
from rmqcluster.errors import BrokerUnavailable, CommandFailed, MemberHeld, NotRunning

ANSWER_SECONDS = 2.0
POLL_SECONDS = 0.15
LOGIN_POLL_SECONDS = 0.5  # slower, because each refused login is a line in a broker's log
LOG_LINES = 15
EXITED = "its supervisor exited"
# The fields of a member's status that become true as it comes up, each with the text that is shown for it.
PROGRESS = {"running": "broker running", "mutual": "confirmed by its peers", "registered": "registered in Redis"}
CHATTER = (" [info] ", " [notice] ", " [debug] ")  # the levels of the broker's routine log lines
STAMP_SECONDS = 10.0
_HAS_STAMP = json_answer(
    Modules("rmqcluster_parameters").run(f"rmqcluster_parameters:value({as_json(PARAMETER)}) =/= not_found")
)


@dataclass(frozen=True, slots=True)
class MemberReport:
    """One supervisor's answer to /status. `document` is all of it, and `row` is that member's own entry."""

    document: Mapping[str, Any]
    row: Mapping[str, Any]

    @property
    def proven(self) -> bool:
        """Whether the member runs, is confirmed by its peers, and is registered with a heartbeat."""
        has_heartbeat = self.row.get("heartbeat_age_seconds") is not None
        return all(self.row.get(name) is True for name in ("running", "mutual", "registered")) and has_heartbeat

    @property
    def words(self) -> str:
        """A line for the user that says how far the member has come, or why it is held."""
        hold = self.row.get("held")
        if hold:
            return f"HELD: {from_member(str(hold))}"
        facts = [label for field, label in PROGRESS.items() if self.row.get(field) is True]
        role = "master" if self.row.get("role") == "master" else ""
        return ", ".join(part for part in (str(self.row.get("state") or "starting"), *facts, role) if part)


def read_report(node: NodeState) -> MemberReport | None:
    """Fetch /status from this member's supervisor. Return None if it gives no usable answer."""
    document = _get(ManagementClient(f"{HOST}:{node.http_port}", seconds=ANSWER_SECONDS), "/status", also_accept=503)
    if not isinstance(document, dict):
        return None
    rows = [row for row in document.get("members", []) if row.get("node") == node.name]
    return MemberReport(document, rows[0] if rows else {})


def is_closed(state: DemoState) -> bool:
    """Tell whether a member says that this site admits no application, and so no worker."""
    return any(report.document.get("closed") for node in state.nodes if node.is_up and (report := read_report(node)))


def lets_admin_in(state: DemoState, node: NodeState) -> bool:
    """Tell whether the administrator can log in and see the stamp, which provisioning writes last.

    If the management API is closed, only the stamp is checked, over Erlang distribution.
    """
    password = Secret(state.secret_file("admin").read_text().strip())
    port = node.management_port
    tls = None
    if node.tls.mode is TlsMode.ONLY:
        port = node.management_tls_port
        tls = https(TlsSettings(ca=state.tls_file("ca")), HOST)
    client = ManagementClient(f"{HOST}:{port}", ADMIN_USER, password, tls, ANSWER_SECONDS)
    try:
        return any(row.get("name") == PARAMETER for row in client.rows("/api/global-parameters"))
    except BrokerUnavailable as error:
        is_closed = isinstance(error, ApiClosed) or isinstance(error.__cause__, ConnectionRefusedError)
        return is_closed and _has_stamp(state, node)


def await_members(
    state: DemoState,
    numbers: Collection[int],
    say: Say,
    seconds: float,
    *,
    provisioned: bool = True,
    held_seconds: float | None = None,
) -> None:
    """Wait until these members are back and agree on the cluster's id, and print each change of their state.

    If `provisioned` is False, membership is enough, and the accounts may follow later.

    Raises NotRunning, with the end of the member's log, if a supervisor exits, or if no boot or copy has advanced for
    `seconds`. Raises MemberHeld if a member stays held for `held_seconds`.
    """
    began = time.monotonic()
    last_printed = dict[int, str]()  # the state that was last printed for each member
    changed_at: dict[int, float] = {}
    watch = ProgressWatch(lambda line: say(f"{time.monotonic() - began:6.1f} s  {line}"))

    def unproven_members() -> dict[int, str]:
        """Return the state of each member that is not confirmed and registered yet, by its number."""
        reports = {number: read_report(state.node(number)) for number in numbers}
        for number, report in reports.items():
            description = report.words if report else "starting"
            if last_printed.get(number) != description:
                last_printed[number] = description
                changed_at[number] = time.monotonic()
                say(f"{time.monotonic() - began:6.1f} s  {state.node(number).name}  {description}")
            has_lasted = held_seconds is not None and time.monotonic() - changed_at[number] >= held_seconds
            if has_lasted and report and report.row.get("held"):
                raise MemberHeld(f"{state.node(number).name} was started, and is held. See: {DemoCommand('status')}")
        if first_report := next(filter(None, reports.values()), None):
            watch.follow(progress_in(first_report.document))
        unproven = {
            number: last_printed[number] for number, report in reports.items() if not (report and report.proven)
        }
        cluster_ids = {report.document.get("cluster_id") for report in reports.values() if report}
        if not unproven and (len(cluster_ids) > 1 or None in cluster_ids):
            return {min(numbers): f"the members name different clusters: {cluster_ids}"}
        return _check_alive(state, unproven)

    def unprovisioned_members() -> dict[int, str]:
        """Return the members to which the administrator cannot log in yet, each with a text that says so."""
        refusing = [number for number in numbers if not lets_admin_in(state, state.node(number))]
        return _check_alive(state, dict.fromkeys(refusing, "a member, but the administrator cannot log in yet"))

    still_missing = Retry(seconds, POLL_SECONDS, has_advanced=watch.take_advance).until_gone(unproven_members)
    if provisioned and not still_missing:
        still_missing = Retry(seconds, LOGIN_POLL_SECONDS).until_gone(unprovisioned_members)
    # `until_gone` returns the members that were still missing at the deadline. Only the first of them is reported.
    for number, reason in still_missing.items():
        raise NotRunning(
            f"{state.node(number).name}: {with_log(state, number, f'not back after {seconds:.0f} s: {reason}')}"
        )


def _check_alive(state: DemoState, awaited: dict[int, str]) -> dict[int, str]:
    """Raise NotRunning if the supervisor of one of these members has exited, and otherwise return them unchanged."""
    for number in awaited:
        if not state.node(number).is_up:
            raise NotRunning(f"{state.node(number).name}: {with_log(state, number, EXITED)}")
    return awaited


def await_healthy(state: DemoState, seconds: float) -> bool:
    """Wait until any member reports the cluster healthy or replaced, and return False if none does in time.

    This takes longer than membership, because the lease holder first has to inspect the queues.
    """

    def healthy() -> bool:
        documents = (report.document for node in state.nodes if node.is_up and (report := read_report(node)))
        return any(each.get("verdict") == "healthy" or each.get("closed") == SiteRole.REPLACED for each in documents)

    return Retry(seconds, LOGIN_POLL_SECONDS).until(healthy)


def await_loss(state: DemoState, number: int, seconds: float) -> bool:
    """Wait up to `seconds` until a surviving member has noticed the loss of member `number`, and tell whether one
    did.

    Its status must show the lost member as neither registered nor running, and must name a master other than that one.
    """
    lost_name = state.node(number).name

    def has_noticed(node: NodeState) -> bool:
        report = read_report(node)
        if report is None:
            return False
        rows = [row for row in report.document.get("members", []) if row.get("node") == lost_name]
        is_gone = not rows or (rows[0].get("registered") is False and rows[0].get("running") is not True)
        return is_gone and report.document.get("master") not in (lost_name, None)

    return Retry(seconds, POLL_SECONDS).until(lambda: any(has_noticed(node) for node in state.nodes if node.is_up))


def with_log(state: DemoState, number: int, what: str, start: int = 0) -> str:
    """Return the message `what`, followed by the last notable lines of the member's log from byte `start` on."""
    log = state.log_file(number)
    lines = "\n".join(f"  | {line}" for line in telling_lines(log, LOG_LINES, start)) or "  | (nothing)"
    return f"{what}. The last lines of {log}:\n{lines}"


def telling_lines(log: Path, count: int, start: int = 0) -> list[str]:
    """Return the last `count` lines of a member's log from byte `start` on, without the broker's routine messages."""
    lines = [line for line in layout.tail(log, 2000, start=start) if not any(level in line for level in CHATTER)]
    return lines[-count:]


def _get(client: ManagementClient, path: str, also_accept: int = 200) -> Any:
    """Return the JSON at this path, or None if the request fails. `also_accept` is a further valid HTTP status."""
    try:
        return client.get(path, also_accept)
    except BrokerUnavailable:
        return None


def _has_stamp(demo: DemoState, node: NodeState) -> bool:
    """Tell whether this member's broker has the stamp, which provisioning writes last. False if it does not answer.

    It asks over Erlang distribution, for a member whose management API is closed.
    """
    settings = load(environment(demo, node), None, role="client")
    cookie = keyring(settings).own or settings.cookie
    try:
        return Remote(settings, os.environ, [cookie]).read(node.name, cookie, _HAS_STAMP, STAMP_SECONDS) is True
    except CommandFailed:
        return False
