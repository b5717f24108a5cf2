"""A stand-in for the broker that is provisioned."""

import base64
import json
import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field

from rmqcluster.broker.admin import discards
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.definitions import deliveries, live
from rmqcluster.broker.definitions.leftovers import Thing
from rmqcluster.broker.definitions.rows import SECTIONS, in_words, key
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.errors import CommandFailed


@dataclass
class Broker:
    """A broker that remembers what was done to it, in order."""

    rows: dict = field(default_factory=dict)  # by key: section and row
    busy: set[tuple[str, str, str]] = field(default_factory=set)  # queues that hold messages
    done: list[str] = field(default_factory=list)
    imported: list[str] = field(default_factory=list)  # by the last import
    request: dict | None = None
    fails_at: str = ""
    ignores: str = ""  # a section that an import passes over
    messages: dict = field(default_factory=dict)  # by queue; None if it does not answer
    renewals: int = 0  # of the process that lifts the delivery limit
    closed: list = field(default_factory=list)  # the accounts whose connections were closed, with the delay in seconds
    version: str = "4.2.5"

    def __post_init__(self):
        self.put("users", name="guest")
        self.put("vhosts", name=FOUNDING_VHOST)

    def put(self, section, **row):
        usual = {"type": "quorum", "durable": True, "auto_delete": False} if section == "queues" else {}
        self.rows[key(section, row)] = section, usual | row

    def drop(self, section, **row):
        del self.rows[key(section, row)]

    def get(self, section, **row):
        return self.rows.get(key(section, row), (section, None))[1]

    def of(self, section):
        return [row for kind, row in self.rows.values() if kind == section]

    @property
    def ours(self):
        return (self.get("global_parameters", name="rmqcluster") or {}).get("value")

    def _do(self, what: str) -> None:
        self.done.append(what)
        if what == self.fails_at:
            raise CommandFailed(f"{what} failed")

    def read_json(self, expression, **_):
        if expression == deliveries.RENEW:
            self.renewals += 1
            return True
        if expression == live.TAKE_OVER:
            return self.request
        if expression in (discards.EXCLUSIVE_QUEUES, discards.UNTYPED_QUEUES):
            return []
        if ":count_messages(" in expression:
            names = json.loads(base64.b64decode(re.findall(r'decode\(<<"(.*?)">>', expression)[-1]))
            counts = (self.messages.get(name, 0) for _, name in names)
            return [None if count is None else {"messages": count, "limited": count} for count in counts]
        return json.loads(json.dumps({"version": self.version, **{section: self.of(section) for section in SECTIONS}}))

    def eval_json(self, expression, **_):
        """Disable an account, close connections, or remove the rows that are the expression's last argument."""
        arguments = [json.loads(base64.b64decode(text)) for text in re.findall(r'decode\(<<"(.*?)">>', expression)]
        if ":disable_account(" in expression:
            self._do("disable")
            name, vhosts = arguments
            self.get("users", name=name)["password_hash"] = ""
            self.closed.append((name, 0))
            for vhost in vhosts:
                self.drop("permissions", vhost=vhost, user=name)
        elif ":close_connections(" in expression:
            self._do("close")
            seconds = int(re.findall(r", (\d+)\) end", expression)[-1]) // 1000
            self.closed += [(name, seconds) for name in arguments[0]]
        else:
            self._do("remove rows")
            for section, row in arguments[-1]:
                self.drop(section, **row)

    def strange_contents(self) -> tuple[str, ...]:
        return ()

    def import_definitions(self, definitions: bytes) -> None:
        rows = [(section, row) for section, listed in json.loads(definitions).items() for row in listed]
        self.imported = [in_words(*one) for one in rows]
        for section, row in rows:
            if section != self.ignores:
                self.put(section, **row)
        self._do("import")

    def delete_user(self, name: str) -> None:
        self._do(f"delete {name}")
        self.drop("users", name=name)

    def set_default_vhost(self, name: str) -> None:
        self._do(f"default {name}")

    def delete_vhost(self, name: str) -> None:
        self._do(f"delete {name}")
        self.drop("vhosts", name=name)

    def set_global_parameter(self, name: str, value: Mapping[str, object]) -> None:
        self._do("stamp")
        self.put("global_parameters", name=name, value=value)

    def remove(self, things: Sequence[Thing]) -> frozenset[Thing]:
        for kind, vhost, name in set(things) - self.busy:
            self.drop({"account": "users", "vhost": "vhosts"}.get(kind, "queues"), vhost=vhost, name=name)
        return frozenset(things) & self.busy

    def _provisioned(self) -> tuple[str, frozenset[Thing]]:
        """As the broker tells it: of what was ever brought in, what is there."""
        there = {("account", "", row["name"]) for row in self.of("users")}
        there |= {("queue", row["vhost"], row["name"]) for row in self.of("queues")}
        return (self.ours or {}).get("stamp", ""), frozenset(map(tuple, (self.ours or {}).get("made", ()))) & there

    def join(self, target: str) -> None:
        self._do(f"join {target}")

    @property
    def repairs(self) -> "Broker":
        return self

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

    def await_end(self, has_exited: object) -> bool:
        return True

    def prepare_boot(self) -> None:
        self._do("prepare_boot")

    def release(self) -> None:
        self._do("release")

    def unlisted_replicas(self) -> tuple[str, ...]:
        return ()

    def settle(self, lost: frozenset[str]) -> tuple[str, ...]:
        self._do(f"settle {sorted(lost)}")
        return ()

    def queues(self) -> QueueReport:
        found = (QueueFacts(row["vhost"], row["name"], QueueKind.QUORUM) for row in self.of("queues"))
        return QueueReport(tuple(found), provisioned=self._provisioned())

    def grow(self) -> None:
        self._do("grow")

    def rebalance(self) -> None:
        self._do("rebalance")

    def forget(self, node: str) -> None:
        self._do(f"forget {node}")

    def repair_streams(self, seen: object) -> None:
        self._do("repair_streams")

    def count_try(self, diagnosis: object, nodes: object) -> None:
        self._do("count_try")

    def restart_parts(self, parts: object) -> None:
        self._do("restart_parts")

    def rebuild_replica(self, replica: object) -> None:
        self._do("rebuild_replica")

    def prepare_stop(self, seconds: float) -> None:
        self._do(f"prepare_stop {seconds}")

    def drain(self) -> None:
        self._do("drain")

    def revive(self) -> None:
        self._do("revive")
