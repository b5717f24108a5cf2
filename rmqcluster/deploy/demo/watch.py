"""Checks the demo's members over their own ports, and waits for them with a deadline.

A member counts as back when it reports that it is running, confirmed and registered with a heartbeat, and
when the administrator can log in to its broker, which is possible once accounts and topology are provisioned.
"""

import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rmqcluster.base.commands import DemoCommand, from_member
from rmqcluster.base.config.settings import Secret, TlsMode, TlsSettings
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say
from rmqcluster.broker.conf.endpoints import https
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.http import ApiClosed, ManagementClient
from rmqcluster.deploy.demo import layout
from rmqcluster.deploy.demo.stamp import has_stamp
from rmqcluster.deploy.demo.state import ADMIN_USER, HOST, DemoState, NodeState
from rmqcluster.errors import BrokerUnavailable, NotRunning

ANSWER_SECONDS = 2.0
POLL_SECONDS = 0.15
LOGIN_POLL_SECONDS = 0.5  # each refusal is a line in the brokers' logs
LOG_LINES = 15
EXITED = "its supervisor exited"
PROGRESS = {"running": "broker running", "mutual": "confirmed by its peers", "registered": "registered in Redis"}
CHATTER = (" [info] ", " [notice] ", " [debug] ")


@dataclass(frozen=True, slots=True)
class MemberReport:
    """One supervisor's /status; `row` is its own row in it."""

    document: Mapping[str, Any]
    row: Mapping[str, Any]

    @property
    def proven(self) -> bool:
        has_heartbeat = self.row.get("heartbeat_age_seconds") is not None
        return all(self.row.get(name) is True for name in ("running", "mutual", "registered")) and has_heartbeat

    @property
    def words(self) -> str:
        held = self.row.get("held")
        if held:
            return f"HELD: {from_member(str(held))}"
        facts = [label for field, label in PROGRESS.items() if self.row.get(field) is True]
        role = "master" if self.row.get("role") == "master" else ""
        return ", ".join(word for word in (str(self.row.get("state") or "starting"), *facts, role) if word)


def read_report(node: NodeState) -> MemberReport | None:
    """None while the supervisor gives no usable answer."""
    document = _get(ManagementClient(f"{HOST}:{node.http_port}", seconds=ANSWER_SECONDS), "/status", also_accept=503)
    if not isinstance(document, dict):
        return None
    rows = [row for row in document.get("members", []) if row.get("node") == node.name]
    return MemberReport(document, rows[0] if rows else {})


def lets_admin_in(state: DemoState, node: NodeState) -> bool:
    """Can the administrator log in and see the provisioning stamp, which is written last?"""
    password = Secret(state.secret_file("admin").read_text().strip())
    port, tls = node.management_port, None
    if node.tls.mode is TlsMode.ONLY:
        port, tls = node.management_tls_port, https(TlsSettings(ca=state.tls_file("ca")), HOST)
    client = ManagementClient(f"{HOST}:{port}", ADMIN_USER, password, tls, ANSWER_SECONDS)
    try:
        return any(row.get("name") == PARAMETER for row in client.rows("/api/global-parameters"))
    except BrokerUnavailable as error:
        is_closed = isinstance(error, ApiClosed) or isinstance(error.__cause__, ConnectionRefusedError)
        return is_closed and has_stamp(state, node)


def await_members(
    state: DemoState,
    numbers: Collection[int],
    say: Say,
    seconds: float,
    *,
    provisioned: bool = True,
    held_seconds: float | None = None,
) -> None:
    """Wait until these members are back and agree on the cluster's id, and print every change.

    Without `provisioned`, membership is enough, and accounts may follow later. A hold that lasts for
    `held_seconds` ends the wait.

    Raises NotRunning, with the last lines of the sick member's log, when a supervisor ends or time runs out.
    """
    began, reported = time.monotonic(), dict[int, str]()
    changed_at: dict[int, float] = {}

    def missing() -> dict[int, str]:
        reports = {number: read_report(state.node(number)) for number in numbers}
        for number, report in reports.items():
            words = report.words if report else "starting"
            if reported.get(number) != words:
                reported[number], changed_at[number] = words, time.monotonic()
                say(f"{time.monotonic() - began:6.1f} s  {state.node(number).name}  {words}")
            lasts = held_seconds is not None and time.monotonic() - changed_at[number] >= held_seconds
            if lasts and report and report.row.get("held"):
                raise NotRunning(f"{state.node(number).name} was started, and is held. See: {DemoCommand('status')}")
        found = {number: reported[number] for number, report in reports.items() if not (report and report.proven)}
        ids = {report.document.get("cluster_id") for report in reports.values() if report}
        if not found and (len(ids) > 1 or None in ids):
            return {min(numbers): f"the members name different clusters: {ids}"}
        return _living(state, found)

    def closed() -> dict[int, str]:
        found = [number for number in numbers if not lets_admin_in(state, state.node(number))]
        return _living(state, dict.fromkeys(found, "a member, but the administrator cannot log in yet"))

    sick = Retry(seconds, POLL_SECONDS).until_gone(missing)
    if provisioned and not sick:
        sick = Retry(seconds - (time.monotonic() - began), LOGIN_POLL_SECONDS).until_gone(closed)
    for number, why in sick.items():
        raise NotRunning(
            f"{state.node(number).name}: {with_log(state, number, f'not back after {seconds:.0f} s: {why}')}"
        )


def _living(state: DemoState, sick: dict[int, str]) -> dict[int, str]:
    for number in sick:
        if not state.node(number).is_up:
            raise NotRunning(f"{state.node(number).name}: {with_log(state, number, EXITED)}")
    return sick


def await_healthy(state: DemoState, seconds: float) -> bool:
    """Wait until a member reports the cluster healthy, after a first queue inspection; False if none does."""

    def healthy() -> bool:
        reports = (read_report(node) for node in state.nodes if node.is_up)
        return any(report is not None and report.document.get("verdict") == "healthy" for report in reports)

    return Retry(seconds, LOGIN_POLL_SECONDS).until(healthy)


def await_loss(state: DemoState, number: int, seconds: float) -> bool:
    """Wait until a surviving member reports `number` lost and names another as master; False when none does."""
    lost = state.node(number).name

    def has_noticed(node: NodeState) -> bool:
        report = read_report(node)
        if report is None:
            return False
        rows = [row for row in report.document.get("members", []) if row.get("node") == lost]
        gone = not rows or (rows[0].get("registered") is False and rows[0].get("running") is not True)
        return gone and report.document.get("master") not in (lost, None)

    return Retry(seconds, POLL_SECONDS).until(lambda: any(has_noticed(node) for node in state.nodes if node.is_up))


def with_log(state: DemoState, number: int, what: str, start: int = 0) -> str:
    """`what`, and the telling lines of the member's log from byte `start` on."""
    log = state.log_file(number)
    lines = "\n".join(f"  | {line}" for line in telling_lines(log, LOG_LINES, start)) or "  | (nothing)"
    return f"{what}. The last lines of {log}:\n{lines}"


def telling_lines(log: Path, count: int, start: int = 0) -> list[str]:
    """The last lines of a member's log without the broker's routine messages."""
    lines = [line for line in layout.tail(log, 2000, start=start) if not any(level in line for level in CHATTER)]
    return lines[-count:]


def _get(client: ManagementClient, path: str, also_accept: int = 200) -> Any:
    try:
        return client.get(path, also_accept)
    except BrokerUnavailable:
        return None
