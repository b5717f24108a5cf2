"""When a broker is provisioned, in which order, and what is told of earlier configurations."""

import json
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from broker_given import ADMIN, DEFINITIONS, SETTINGS

from rmqcluster.broker.admin.provision import Provisioner
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.definitions.desired import wanted_stamp
from rmqcluster.broker.definitions.leftovers import Thing
from rmqcluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.errors import CommandFailed


@dataclass
class Broker:
    """A broker that remembers what was done to it, in order."""

    users: list[str] = field(default_factory=lambda: ["guest"])
    ours: Mapping[str, Any] | None = None
    accounts: set[str] = field(default_factory=set)
    busy: set[tuple[str, str, str]] = field(default_factory=set)  # queues that hold messages
    names: set[tuple[str, str]] = field(default_factory=set)
    done: list[str] = field(default_factory=list)
    vhosts: list[str] = field(default_factory=lambda: [FOUNDING_VHOST])
    fails_at: str = ""

    def _do(self, what: str) -> None:
        self.done.append(what)
        if what == self.fails_at:
            raise CommandFailed(f"{what} failed")

    def facts(self) -> dict[str, object]:
        return {"users": list(self.users), "ours": self.ours, "vhosts": list(self.vhosts)}

    def strange_contents(self) -> tuple[str, ...]:
        return ()

    def import_definitions(self, definitions: bytes) -> None:
        self._do("import")
        self.accounts |= {row["name"] for row in json.loads(definitions)["users"]}
        for row in json.loads(definitions)["queues"]:
            self.names.add((row["vhost"], row["name"]))

    def delete_user(self, name: str) -> None:
        self._do(f"delete {name}")
        self.users.remove(name)

    def set_default_vhost(self, name: str) -> None:
        self._do(f"default {name}")

    def delete_vhost(self, name: str) -> None:
        self._do(f"delete {name}")
        self.vhosts.remove(name)

    def set_global_parameter(self, name: str, value: Mapping[str, object]) -> None:
        self._do("stamp")
        self.ours = dict(value)

    def remove(self, things: Sequence[Thing]) -> frozenset[Thing]:
        gone = set(things) - self.busy
        self.accounts -= {name for kind, _, name in gone if kind == "account"}
        self.names -= {(vhost, name) for kind, vhost, name in gone if kind == "queue"}
        return frozenset(things) - gone

    def _provisioned(self) -> tuple[str, frozenset[Thing]]:
        """As the broker tells it: of what was ever brought in, what is there."""
        there = {("account", "", name) for name in self.accounts} | {("queue", *name) for name in self.names}
        return (self.ours or {}).get("stamp", ""), frozenset((self.ours or {}).get("made", ())) & there

    def join(self, target: str) -> None:
        self._do(f"join {target}")

    @property
    def replicas(self) -> "Broker":
        return self

    @property
    def recovery(self) -> "Broker":
        return self

    @property
    def relocation(self) -> "Broker":
        return self

    @property
    def tables(self) -> "Broker":
        return self

    def load(self) -> str:
        self._do("load tables")
        return ""

    def within(self, seconds: float) -> AbstractContextManager[None]:
        return nullcontext()

    def prepare_boot(self) -> None:
        self._do("prepare_boot")

    def release(self) -> None:
        self._do("release")

    def settle(self, lost: frozenset[str]) -> tuple[str, ...]:
        self._do(f"settle {sorted(lost)}")
        return ()

    def queues(self) -> QueueReport:
        nobody: frozenset[str] = frozenset()
        found = (QueueFacts(*name, QueueKind.QUORUM, True, None, nobody, nobody, nobody) for name in self.names)
        return QueueReport(tuple(found), provisioned=self._provisioned())

    def grow(self) -> None:
        self._do("grow")

    def rebalance(self) -> None:
        self._do("rebalance")

    def forget(self, node: str) -> None:
        self._do(f"forget {node}")

    def prepare_stop(self, seconds: float) -> None:
        self._do(f"prepare_stop {seconds}")

    def drain(self) -> None:
        self._do("drain")

    def revive(self) -> None:
        self._do("revive")


def test_the_stamp_is_written_after_everything_it_vouches_for() -> None:
    """Import, guest away, then the stamp; a second run finds the stamp and does nothing."""
    broker = Broker()
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker)
    provisioner.provision("c1")
    assert broker.done == ["import", "delete guest", "default /", f"delete {FOUNDING_VHOST}", "stamp"]

    broker.done.clear()
    provisioner.provision("c1")
    assert broker.done == []


def test_a_queue_that_was_deleted_is_declared_again() -> None:
    """The stamp tells what was brought in, not what is still there."""
    broker = Broker()
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker)
    provisioner.provision("c1")
    broker.done.clear()
    broker.names.remove(("/fog", "tasks.normal"))
    assert provisioner.queues().absent == ("/fog tasks.normal",)

    provisioner.provision("c1")
    assert broker.done == ["import", "stamp"]
    assert provisioner.queues().absent == ()


def test_what_is_configured_no_longer_is_told_and_removed_on_request() -> None:
    """An account and queues that were provisioned once; what holds messages and what an operator made stays."""
    old: dict[str, Any] = {name: list(rows) for name, rows in (DEFINITIONS or {}).items()}
    old["queues"] += [{**old["queues"][0], "name": name} for name in ("tasks.old", "tasks.full")]
    broker = Broker(busy={("queue", "/fog", "tasks.full")})
    Provisioner(SETTINGS, old, broker).provision("c1")
    broker.accounts.add("made-by-hand")
    broker.names.add(("/fog", "made.by.hand"))
    now = Provisioner(replace(SETTINGS, accounts=(ADMIN,)), DEFINITIONS, broker)
    assert now.queues().leftovers == (), "the cluster still has the old configuration, which others may want"

    now.provision("c1")
    assert now.queues().leftovers == ("account worker1", "queue /fog tasks.full", "queue /fog tasks.old")
    assert now.prune() == (
        "removed account worker1, queue /fog tasks.old; kept queue /fog tasks.full: only queues that answer, "
        "are empty and have no consumers are removed"
    )
    assert "made-by-hand" in broker.accounts
    assert {("/fog", "made.by.hand"), ("/fog", "tasks.full")} < broker.names
    assert now.queues().leftovers == ("queue /fog tasks.full",)


@pytest.mark.parametrize("step", ["import", "delete guest", "stamp"])
def test_an_interrupted_run_is_done_again(step: str) -> None:
    """A run that failed at any step before the stamp starts over."""
    broker = Broker(fails_at=step)
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker)
    with pytest.raises(CommandFailed):
        provisioner.provision("c1")
    broker.fails_at = ""
    provisioner.provision("c1")

    assert broker.done.count("import") == 2
    assert broker.ours is not None
    assert (broker.ours["cluster_id"], broker.ours["stamp"]) == ("c1", wanted_stamp(SETTINGS, DEFINITIONS))
    assert broker.users == []


def test_an_import_that_never_finishes_is_told_in_time() -> None:
    """Without its queues the import is not vouched for."""
    now = iter(range(0, 1000, 10))
    broker = Broker()
    broker.queues = QueueReport  # type: ignore[method-assign]
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker, sleep=lambda _: None, monotonic=lambda: float(next(now)))
    with pytest.raises(CommandFailed, match="missing queues: 14"):
        provisioner.provision("c1")
    assert broker.ours is None
