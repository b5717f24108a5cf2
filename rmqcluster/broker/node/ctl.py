"""RabbitMQ's own tools: bounded in time, answers as terms or JSON, secrets on stdin only.

- Expressions go in on stdin: an argument is at most 128 KiB long, takes no NUL byte and can be read by every user of
  the machine, and clients choose the names of queues.
- The node is chosen by RABBITMQ_NODENAME: from 4.0 on, `rabbitmqctl` has no stdin if it gets any switch, and 4.0.5 has
  none for `import_definitions`: it hangs then.
- 4.x prints log lines of the server on the callers' stdout: an answer is the last thing that parses. Every expression
  used here answers with base64 of JSON.
"""

import base64
import binascii
import json
import math
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process.children import Children
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import is_node_name
from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.broker.argument_types import TYPED
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.definitions import leftovers
from rmqcluster.broker.definitions.applied import stamp_in
from rmqcluster.broker.definitions.leftovers import Thing
from rmqcluster.broker.erlang import as_json, called, direct_call, evaluator, function, json_call, quoted
from rmqcluster.broker.replicas.commands import Replicas
from rmqcluster.broker.replicas.mnesia import Tables
from rmqcluster.broker.replicas.part_repairs import PartRepairs
from rmqcluster.broker.replicas.recovery import Recovery
from rmqcluster.broker.replicas.relocation import Relocation
from rmqcluster.broker.version import Scripts
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.records import BrokerFacts
from rmqcluster.errors import BrokerUnavailable, CommandFailed

# The worst cases of the broker's own timeouts: `join_cluster` waits 50 s for a name that does not resolve
# (3.10), a write in a Khepri minority 30 s whatever --timeout says.
JOIN_SECONDS = 90.0
APP_SECONDS = 60.0
IMPORT_SECONDS = 90.0
EVAL_SECONDS = 15.0
CLOSE_SECONDS = 5.0
LINKS_SECONDS = 4.0
_ANSWER = re.compile(r'^<<"([A-Za-z0-9+/=]*)">>\s*$', re.MULTILINE)

_FACTS = json_call(function("node/facts"), f"<<{quoted(FOUNDING_VHOST)}>>")
_IMPORT = function("definitions/import")
_DEFAULT_VHOST = function("node/set_default_vhost")
_CLOSE_SOCKETS = called(function("node/close_sockets")) + "."
_UNLINKED = function("node/unlinked")
_IGNORE_PARTITIONS = json_call(function("khepri/ignore_partitions"))
_REASON_LIMIT = 300

_ENDS_AT = ContextVar("ends_at", default=math.inf)  # monotonic seconds; each thread has its own

# In a directory that the broker's user cannot enter Erlang adds an error for each module that it loads.
_ANYBODYS = Path("/")


class Ctl:
    """Runs commands on this member's own broker. Every call raises CommandFailed with the tool's own message."""

    def __init__(self, settings: Settings, runner: Children, scripts: Scripts, inherited: Mapping[str, str]) -> None:
        self._runner = runner
        self._scripts = scripts
        self._environment = tool_environment(settings, inherited)
        self._evaluator = evaluator(settings.host, self._environment.get("RABBITMQ_CTL_ERL_ARGS", ""))
        self.speaks_plain_tcp = not any("-proto_dist" in flags for flags in self._environment.values())
        self._node = settings.node
        self.replicas = Replicas(self, settings.node, settings.policy.replicas)
        self.repairs = PartRepairs(self, settings.node, self.replicas.queues)
        self.relocation = Relocation(self, self.replicas, settings.node)
        self.recovery = Recovery(self, self.replicas, settings.node, scripts.version)
        self.tables = Tables(self, settings.node)

    @contextmanager
    def within(self, seconds: float) -> Iterator[None]:
        """For this thread, inside the context: no command starts that may still run after so many seconds."""
        before = _ENDS_AT.set(time.monotonic() + seconds)
        try:
            yield
        finally:
            _ENDS_AT.reset(before)

    def run(self, tool: str, *arguments: str, deadline_seconds: float, input_bytes: bytes = b"", node: str = "") -> str:
        """stdout of the tool. `arguments` are visible to every user of the machine: never a secret.

        `node`: another member's broker instead of this one.
        """
        what = f"{tool} {arguments[0] if arguments else ''}".strip()
        return self._run(what, [self._scripts.path(tool), *arguments], deadline_seconds, input_bytes, node)

    def _run(self, what: str, argv: list[str], deadline_seconds: float, input_bytes: bytes, node: str) -> str:
        left = _ENDS_AT.get() - time.monotonic()
        if left < deadline_seconds:
            raise CommandFailed(
                f"{what} on {self._node} was not started: it may take {deadline_seconds:.0f} s, and its operation ends "
                f"in {max(0.0, left):.0f} s"
            )
        done = self._runner.run(
            argv,
            env=self._environment | {"RABBITMQ_NODENAME": node or self._node},
            cwd=_ANYBODYS,
            deadline_seconds=deadline_seconds,
            input_bytes=input_bytes,
        )
        if done.timed_out:
            raise CommandFailed(f"{what} on {self._node} did not end within {deadline_seconds:.0f} s", timed_out=True)
        if done.code != 0:
            raise CommandFailed(f"{what} on {self._node} failed (exit {done.code}): {_own_words(done)}")
        return done.out

    def eval_json(self, expression: str, *, deadline_seconds: float = EVAL_SECONDS, node: str = "") -> Any:
        """The JSON result of an Erlang expression, encoded in base64 so that no other output is mistaken for it."""
        return self._answer_of(self._evaluator, _flat(expression).encode(), deadline_seconds, node)

    def _answer_of(self, argv: list[str], input_bytes: bytes, deadline_seconds: float, node: str) -> Any:
        output = self._run("an expression", argv, deadline_seconds, input_bytes, node)
        found = _ANSWER.findall(output)
        try:
            return parse_json(base64.b64decode(found[-1], validate=True))
        except (IndexError, ValueError, binascii.Error) as error:
            raise CommandFailed(
                f"an expression on {self._node} gave no usable answer: {output.strip()[-200:]}"
            ) from error

    def read_json(self, expression: str, *, deadline_seconds: float = EVAL_SECONDS, node: str = "") -> Any:
        """`eval_json` of what changes nothing: when it times out, no effect is unknown."""
        try:
            return self._read(expression, deadline_seconds, node)
        except CommandFailed as error:
            raise CommandFailed(str(error)) from error

    def _read(self, expression: str, deadline_seconds: float, node: str) -> Any:
        """Directly if it can. After a failure the evaluator tries: it needs less of the machine's set-up, and says why.

        Another member is left to the evaluator, which gives up on a silent host long before the deadline.
        """
        ends_at = time.monotonic() + deadline_seconds
        if self.speaks_plain_tcp and node in ("", self._node):
            try:
                return self._answer_of(*direct_call(self._node, _flat(expression)), deadline_seconds, node)
            except CommandFailed as error:
                if error.timed_out or (deadline_seconds := ends_at - time.monotonic()) <= 0:
                    raise
        return self.eval_json(expression, deadline_seconds=deadline_seconds, node=node)

    def facts(self, node: str = "") -> dict[str, Any]:
        """members, running, alarms, ours ({cluster_id, stamp} or None), broker_cluster_id, users, vhosts, queues."""
        return dict(self.read_json(_FACTS, node=node))

    def view(self) -> View:
        """Whom this member's broker lists; needs no account."""
        return _view(self.facts())

    def unlinked_from(self, node: str) -> frozenset[str]:
        """List the brokers that have no link to this node. A link ends with an exit, or after the grace period."""
        return _names(self.read_json(json_call(_UNLINKED, as_json(node)), deadline_seconds=LINKS_SECONDS))

    def broker_facts(self, node: str) -> BrokerFacts:
        """What the management API would report on the broker of `node`, and more. Raises BrokerUnavailable."""
        try:
            answer = self.facts(node)
            view, ours = _view(answer), answer["ours"]
        except CommandFailed as error:
            raise BrokerUnavailable(str(error)) from error
        stamp, covers = stamp_in(ours)
        return BrokerFacts(view, stamp, answer["broker_cluster_id"], covers)

    def strange_contents(self) -> tuple[str, ...]:
        """What no founding creates in a broker: accounts and virtual hosts other than our own, and queues."""
        answer = self.facts()
        found = [f"account {name}" for name in sorted({*answer["users"]} - {MONITOR_USER})]
        found += [f"virtual host {name}" for name in sorted({*answer["vhosts"]} - {FOUNDING_VHOST})]
        queues: int = answer["queues"]
        return (*found, *([f"{queues} queue{'s' * (queues > 1)}"] if queues else []))

    def join(self, target: str) -> None:
        """Make this broker a member of `target`'s cluster; its own data is gone afterwards.

        Only while it lists no other member: `join_cluster` on a member resets and restarts it (Khepri). The
        application is started again in any case, or the broker would stay stopped after a refusal.
        """
        if not is_node_name(target) or target == self._node:
            raise CommandFailed(f"{target!r} is not another member to join")
        listed = self.view().members
        if listed != {self._node}:
            others = ", ".join(sorted(listed - {self._node}))
            raise CommandFailed(f"{self._node} already lists {others}: not joined again")
        self.run("rabbitmqctl", "stop_app", deadline_seconds=APP_SECONDS)
        try:
            self.run("rabbitmqctl", "join_cluster", target, deadline_seconds=JOIN_SECONDS)
        finally:
            self.run("rabbitmqctl", "start_app", deadline_seconds=APP_SECONDS)

    def import_definitions(self, definitions: bytes) -> None:
        """Upsert users, virtual hosts, permissions and parameters; declare missing queues and exchanges. JSON on stdin.

        Takes 13 s for 1.2 MiB, usually 1 s (measured on 4.0.5).
        """
        expression = _importing(definitions)
        said = self.eval_json(expression, deadline_seconds=IMPORT_SECONDS)
        if said != "":
            raise CommandFailed(f"{self._node} refused the definitions: {str(said)[:_REASON_LIMIT]}")

    def close_sockets(self) -> None:
        """Cut a broker off from its clients and peers for good. Never raises: it has to be killed in any case."""
        with suppress(CommandFailed):
            self.eval_json(_CLOSE_SOCKETS, deadline_seconds=CLOSE_SECONDS)

    def ignore_partitions(self) -> None:
        """Turn `pause_minority` off in a running broker that uses Khepri, also for its open channels."""
        if self.eval_json(_IGNORE_PARTITIONS) is not True:
            raise CommandFailed(f"{self._node} does not use Khepri yet")

    def delete_user(self, name: str) -> None:
        self.run("rabbitmqctl", "delete_user", name, deadline_seconds=APP_SECONDS)

    def set_default_vhost(self, name: str) -> None:
        """For all members that run, until they are restarted."""
        self.eval_json(json_call(_DEFAULT_VHOST, as_json(name)))

    def delete_vhost(self, name: str) -> None:
        self.run("rabbitmqctl", "delete_vhost", name, deadline_seconds=APP_SECONDS)

    def set_global_parameter(self, name: str, value: Mapping[str, object]) -> None:
        """By an import, as an argument of the tool is too short for many names."""
        self.import_definitions(json.dumps({"global_parameters": [{"name": name, "value": value}]}).encode())

    def remove(self, things: Sequence[Thing]) -> frozenset[Thing]:
        """Delete accounts, permissions, and queues that are empty and unused. Returns those that stay."""
        expression = json_call(leftovers.REMOVE, as_json(list(things)))
        return leftovers.read(self.eval_json(expression, deadline_seconds=leftovers.REMOVE_SECONDS))


def _importing(definitions: bytes) -> str:
    return json_call(_IMPORT, TYPED, f'<<"{base64.b64encode(definitions).decode()}">>')


def _flat(expression: str) -> str:
    return " ".join(expression.split())


def _view(answer: Mapping[str, Any]) -> View:
    return View(_names(answer["members"]), _names(answer["running"]), tuple(sorted(answer["alarms"])))


def _names(value: object) -> frozenset[str]:
    if not isinstance(value, list) or not all(is_node_name(name) for name in value):
        raise CommandFailed("the broker did not answer with a list of nodes")
    return frozenset(value)


def _own_words(done: Completed) -> str:
    """The tool's error without its advice; it never contains the input from stdin."""
    text = done.err.strip() or done.out.strip()
    lines = [line.strip() for line in text.splitlines() if line.strip() and line.strip() != "Error:"]
    return " ".join(lines[:6])[:500] or "it gave no reason"
