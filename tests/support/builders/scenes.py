"""Observations for the tests of the HTTP room."""

from dataclasses import replace
from typing import Any

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.cluster.core.logins import LoginCheck, LoginOutcome
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    BrokerState,
    Decision,
    Disk,
    DiskKind,
    Lease,
    Marker,
    Observation,
    Policy,
    Record,
    Stage,
    StoreView,
    View,
)
from rmqcluster.cluster.core.records import Snapshot
from rmqcluster.supervisor.api.answers import Answer, Context, Reach, Request
from rmqcluster.supervisor.api.routes import answer
from tests.support.memory_store import MemoryState, MemoryStore

ME = "rabbit@a"
ALL = frozenset({ME, "rabbit@b", "rabbit@c"})
COOKIE, TOKEN = "canary-cookie", "canary-token-of-http"
NOW = 1000.0
VIEW = View(ALL, ALL)


def settings(*, port: int = 0) -> Settings:
    return Settings(
        node=ME,
        cookie=Secret(COOKIE),
        http_bind="127.0.0.1",
        http_port=port,
        http_token=Secret(TOKEN),
    )


def store() -> StoreView:
    seen = View(ALL, ALL)
    said = {
        node: Announcement(
            node,
            node,
            DiskKind.DATA,
            BrokerPhase.READY,
            "id-1",
            mutual=True,
            view=seen,
            state="running",
            inspected_seconds=10,
            logins=(LoginCheck(LoginOutcome.ACCEPTED),),
            reaches=tuple(sorted(ALL - {node})),
        )
        for node in ALL
    }
    return StoreView(
        members=ALL,
        master=ME,
        record=Record("id-1", 1, ME),
        lease=Lease(ME, ME, 3),
        announcements=said,
        heartbeats=dict.fromkeys(ALL, 14.0),
        epoch=3,
        at=NOW,
    )


def snapshot(**changes: Any) -> Snapshot:
    """A healthy member; `changes` go to the published record, or to its observation or broker by name."""
    seen = changes.pop("store", store())
    said = replace((seen or store()).announcements.get(ME, store().announcements[ME]), view=changes.get("view", VIEW))
    said = replace(said, http="a:0", **{name: changes.pop(name) for name in ("mutual", "trouble") if name in changes})
    observation = Observation(
        now=NOW,
        policy=Policy(),
        me=ME,
        instance="i",
        started_at=900.0,
        disk=Disk(True, Marker("id-1", Stage.MEMBER, 1)),
        broker=BrokerState(changes.pop("phase", BrokerPhase.READY), version="3.10.8"),
        store=seen,
        store_since=changes.pop("store_since", 900.0),
        store_trouble=changes.pop("store_trouble", ""),
        view=changes.pop("view", VIEW),
    )
    steady = Snapshot(NOW, observation, Decision(990, "nothing to do", state="running"), None, said, True)
    return replace(steady, **changes)


def context(shown: Snapshot | None, *, age_seconds: float = 0.1) -> Context:
    return Context(settings(), shown, NOW + age_seconds, NOW)


class Redis(MemoryStore):
    """One that holds what the members of `store()` write, and takes requests."""

    def __init__(self) -> None:
        super().__init__(MemoryState(lambda: NOW), ME, "i", Policy())
        self.view = store()

    def snapshot(self) -> StoreView:
        """The members as they are given, and what was requested since."""
        seen = super().snapshot()
        return replace(self.view, operation=seen.operation, operation_left_seconds=60.0, paused=seen.paused)


def post(path: str, redis: Redis | None = None, **headers: str) -> Answer:
    """A request with the token, unless `headers` are given; a path may have a query."""
    where, _, query = path.partition("?")
    sent = headers or {"authorization": f"Bearer {TOKEN}"}
    request = Request("POST", where, query, {name.replace("_", "-"): text for name, text in sent.items()}, "10.0.0.7")
    return answer(request, replace(context(snapshot()), reach=Reach(redis or Redis())))
