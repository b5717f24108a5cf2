"""Command line, page and `/status` say the same of each state: three readers of one Redis, one function."""

import html
import json
import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.cluster.core.model import (
    BrokerPhase,
    BrokerState,
    Decision,
    Disk,
    DiskKind,
    Marker,
    Observation,
    Policy,
    Stage,
    View,
)
from rmqcluster.cluster.core.records import NO_MAJORITY, Event, Snapshot
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.status.history import EVENTS_READ, read_past
from rmqcluster.supervisor.api.answers import Context, Request
from rmqcluster.supervisor.api.routes import answer
from tests.cli.cli_bench import CLUSTER_ID, NODES, Bench, Run

pytestmark = pytest.mark.redis

A, B, C = NODES
ALL = frozenset(NODES)
DOWN: dict[str, Any] = {"registered": False, "mutual": None, "view": None, "broker": BrokerPhase.DOWN}
NOW = 1000.0


def found(*findings: str) -> Callable[[Bench], None]:
    """The monitor found this when it looked at the queues."""
    return lambda bench: bench.write_heartbeat(A, notes=findings)


def without_c(bench: Bench, **changes: Any) -> None:
    bench.lose(C)
    if changes:
        bench.write_heartbeat(C, **{**DOWN, **changes})


def stopped(bench: Bench) -> None:
    without_c(bench)
    bench.store(C).record_event(Event(C, "stop", "stop requested", code=Code.STOP_REQUESTED))


def uninspected(bench: Bench) -> None:
    bench.write_heartbeat(A, inspected_seconds=200)


STATES: dict[str, Callable[[Bench], None]] = {
    "healthy": lambda bench: None,
    "replicas missing": found("7 queues at 2/3 replicas, 0 leaderless"),
    "queue full": found("FULL, publishers are refused: /fog tasks DO: start its consumers"),
    "queue deleted": found("1 queue of the definitions file DELETED: /fog tasks"),
    "dead letters": found("3 dead letters in /fog dlq DO: see why in /fog dlq"),
    "inspected long ago": uninspected,
    "growth fails": lambda bench: bench.write_heartbeat(A, trouble="grow failed 3 times in a row, last: no majority"),
    "host lost": without_c,
    "stopped on request": stopped,
    "paused by RabbitMQ": lambda bench: without_c(bench, broker=BrokerPhase.STARTING, state=NO_MAJORITY),
    "disk full": lambda bench: without_c(bench, trouble="its broker exited 4 times, last: no space left on the volume"),
    "disk blank": lambda bench: without_c(bench, disk=DiskKind.AMNESIC),
    "alarm": lambda bench: bench.write_heartbeat(
        A, view=View(ALL, ALL, (f"disk {B}",)), notes=(f"{B}: 1 GiB free, limit 2 GiB",)
    ),
    "paused by the operator": lambda bench: bench.store(A).pause("new switch", 60.0),
}

MARKUP = re.compile(r"<button.*?</button>|<[^>]+>")


@pytest.mark.parametrize("state", STATES)
def test_command_line_page_and_status_agree(bench: Bench, run: Run, state: str) -> None:
    """What to type must not depend on where it is read; `doctor` knows each of these reasons, too."""
    bench.form()
    STATES[state](bench)
    typed = json.loads(run("status", "--json")[1])
    shown = published(bench)
    told = json.loads(answer(Request("GET", "/status"), shown).body)
    page = html.unescape(MARKUP.sub("", answer(Request("GET", "/"), shown).body))
    known = {one["found"] for one in json.loads(run("doctor", "--json")[1])}

    for part in ("verdict", "reasons", "next", "do", "cluster_id", "master", "paused"):
        assert without_ages(told[part]) == without_ages(typed[part]), part
    assert [row["state"] for row in told["members"]] == [row["state"] for row in typed["members"]]
    to_do = [step.removeprefix("run: ") for text in told["do"] for step in re.split(r" ?\(\d\) ", text)]
    for text in (*told["reasons"], *told["next"], *to_do):
        assert without_ages(text.removeprefix("DON'T ")) in without_ages(page)
    assert {without_ages(reason) for reason in told["reasons"]} <= {without_ages(one) for one in known}


def without_ages(value: object) -> str:
    return re.sub(r"\b\d+m?\d*s\b", "N s", value if isinstance(value, str) else json.dumps(value))


def published(bench: Bench) -> Context:
    """The page of the first member, which has read the same Redis."""
    store, policy = bench.store(A), Policy()
    view, events = replace(store.snapshot(), at=NOW), store.recent_events(EVENTS_READ)
    said = view.announcements[A]
    disk = Disk(True, Marker(CLUSTER_ID, Stage.MEMBER, 1))
    seen = Observation(NOW, policy, A, said.instance, 0.0, disk, BrokerState(BrokerPhase.READY), view, view=said.view)
    past = read_past(events, events[-1].at if events else 0.0)
    shown = Snapshot(NOW, seen, Decision(990, "", state="running"), None, said, True, past=past)
    return Context(Settings(node=A, cookie=Secret("cookie")), shown, NOW, NOW)
