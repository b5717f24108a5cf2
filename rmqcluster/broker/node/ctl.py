"""Runs RabbitMQ's command-line tools, and evaluates Erlang expressions in a broker. Every call has a timeout.

These need only the Erlang cookie, and no account. Three things shape how they are called:

- Expressions and secrets go in on stdin. An argument is limited to 128 KiB, cannot hold a NUL byte, and is visible to
  every user of the machine, whereas an expression may contain any queue name that a client has chosen.
- The node is chosen by RABBITMQ_NODENAME. From 4.0 on, `rabbitmqctl` has no stdin if it gets any switch. On 4.0.5 it
  has none for `import_definitions` either, and hangs.
- RabbitMQ 4 prints the server's log lines on the caller's stdout. So every expression returns its result as JSON in
  base64, and the last line of that form is the answer.
"""

import base64
import binascii
import json
import math
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from rmqcluster.base.amounts import quantity
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process.children import Children
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import is_node_name
from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.broker.argument_types import EXACT, IMPORT
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.definitions import leftovers
from rmqcluster.broker.definitions.applied import stamp_in
from rmqcluster.broker.definitions.leftovers import Thing
from rmqcluster.broker.erlang import as_json, called, direct_call, evaluator, function
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node import orphaned_calls
from rmqcluster.broker.node.view_socket import NotOpen, ViewSocket
from rmqcluster.broker.replicas import federation
from rmqcluster.broker.replicas.commands import Replicas
from rmqcluster.broker.replicas.mnesia import Tables
from rmqcluster.broker.replicas.part_repairs import PartRepairs
from rmqcluster.broker.replicas.recovery import Recovery
from rmqcluster.broker.replicas.relocation import Relocation
from rmqcluster.broker.version import Scripts
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.records import BrokerFacts
from rmqcluster.errors import BrokerUnavailable, CommandFailed, TooLarge

# These timeouts cover the worst cases of the broker's own. `join_cluster` waits 50 s for a name that does not
# resolve (on 3.10), and a write in a Khepri minority waits 30 s whatever --timeout says.
JOIN_SECONDS = 90.0
APP_SECONDS = 60.0
IMPORT_SECONDS = 90.0
EVAL_SECONDS = 15.0
CLOSE_SECONDS = 5.0
LINKS_SECONDS = 10.0
_ANSWER = re.compile(r'^<<"([A-Za-z0-9+/=]*)">>\s*$', re.MULTILINE)

_FACTS = Modules("rmqcluster_broker_facts").call("read", as_json(FOUNDING_VHOST))
_RECONFIGURE = Modules("rmqcluster_reconfigure")
_CLOSE_SOCKETS = called(function("node/close_sockets")) + "."
_IGNORE_PARTITIONS = Modules("rmqcluster_partitions").call("ignore")
_UNLINKED = Modules("rmqcluster_unlinked")
_REASON_LIMIT = 300

# Returns the time until the calling thread's deadline from `within`.
_SECONDS_LEFT: ContextVar[Callable[[], float]] = ContextVar("seconds_left", default=lambda: math.inf)

# The tools run in a directory that every user can enter. In any other, Erlang prints an error for each module
# that it loads.
_WORKING_DIRECTORY = Path("/")


class Ctl:
    """Runs commands on this member's broker, or on another `node` where a method takes one.

    A call that fails raises CommandFailed, with the tool's own message.
    """

    def __init__(self, settings: Settings, runner: Children, scripts: Scripts, inherited: Mapping[str, str]) -> None:
        self._runner = runner
        self._scripts = scripts
        self._environment = tool_environment(settings, inherited)
        self._evaluator = evaluator(settings.host, self._environment.get("RABBITMQ_CTL_ERL_ARGS", ""))
        # False if the links between Erlang nodes use TLS, which `erl_call` cannot speak.
        self.speaks_plain_tcp = not any("-proto_dist" in flags for flags in self._environment.values())
        self._node = settings.node
        self._socket: ViewSocket | None = None
        self.replicas = Replicas(self, settings.node, settings.policy.replicas)
        self.repairs = PartRepairs(self, settings.node, self.replicas.queues)
        self.relocation = Relocation(self, self.replicas, settings.node, settings.policy.replicas_max)
        self.recovery = Recovery(self, self.replicas, settings.node, scripts.version)
        self.tables = Tables(self, settings.node)

    def use(self, scripts: Scripts) -> None:
        """Run the tools of another installation of RabbitMQ from now on."""
        self._scripts = scripts
        self._environment = scripts.first_on_path(self._environment)
        self.recovery.set_version(scripts.version)

    def use_socket(self, path: Path) -> ViewSocket:
        """Read our own broker through a Unix socket at `path` whenever that is open, and return the socket."""
        self._socket = ViewSocket(path, self._open_socket)
        return self._socket

    def _open_socket(self, opening: str, deadline_seconds: float = EVAL_SECONDS) -> None:
        """Evaluate what opens the socket. It is our first call in each boot, so it also prepares for SIGTERM."""
        self._read_by_program(f"{federation.GUARD_SIGTERM}, {opening}", deadline_seconds)

    @contextmanager
    def within(self, seconds: float | Callable[[], float]) -> Iterator[None]:
        """Refuse, inside the block, to start any command that could still be running `seconds` from now.

        For a deadline that moves, pass a function that returns the time left. This applies only to the calling thread.
        """
        began_at = time.monotonic()
        token = _SECONDS_LEFT.set(seconds if callable(seconds) else lambda: began_at + seconds - time.monotonic())
        try:
            yield
        finally:
            _SECONDS_LEFT.reset(token)

    def await_end(self, has_exited: Callable[[], bool]) -> bool:
        """Wait until a command that timed out has ended, or the broker `has_exited`. Return False if it hangs."""
        return orphaned_calls.await_end(self.read_json, has_exited)

    def run(self, tool: str, *arguments: str, deadline_seconds: float, input_bytes: bytes = b"", node: str = "") -> str:
        """Run one of RabbitMQ's tools, and return its standard output.

        Never pass a secret in `arguments`, which every user of the machine can see.
        """
        description = f"{tool} {arguments[0] if arguments else ''}".strip()
        return self._run(description, [self._scripts.path(tool), *arguments], deadline_seconds, input_bytes, node)

    def _run(self, description: str, argv: list[str], deadline_seconds: float, input_bytes: bytes, node: str) -> str:
        """Run a program against `node` or our own broker, and return its output. `description` names it in errors."""
        node = node or self._node
        _check_time_left(f"{description} on {node}", deadline_seconds)
        result = self._runner.run(
            argv,
            env=self._environment | {"RABBITMQ_NODENAME": node},
            cwd=_WORKING_DIRECTORY,
            deadline_seconds=deadline_seconds,
            input_bytes=input_bytes,
        )
        if result.timed_out:
            raise CommandFailed(f"{description} on {node} did not end within {deadline_seconds:.0f} s", timed_out=True)
        if result.code != 0:
            raise CommandFailed(f"{description} on {node} failed (exit {result.code}): {_error_text(result)}")
        if result.dropped_bytes:
            raise too_large(f"{description} on {node}", len(result.stdout) + result.dropped_bytes, len(result.stdout))
        return result.out

    def eval_json(self, expression: str, *, deadline_seconds: float = EVAL_SECONDS, node: str = "") -> Any:
        """Evaluate an Erlang expression in the broker, and return its result, which must be JSON in base64."""
        return self._answer_of(self._evaluator, _on_one_line(expression).encode(), deadline_seconds, node)

    def _answer_of(self, argv: list[str], input_bytes: bytes, deadline_seconds: float, node: str) -> Any:
        """Run a program that evaluates an expression, and decode the last answer in its output."""
        output = self._run("an expression", argv, deadline_seconds, input_bytes, node)
        answers = _ANSWER.findall(output)
        try:
            return parse_json(base64.b64decode(answers[-1], validate=True))
        except (IndexError, ValueError, binascii.Error) as error:
            raise CommandFailed(
                f"an expression on {node or self._node} gave no usable answer: {output.strip()[-200:]}"
            ) from error

    def read_json(self, expression: str, *, deadline_seconds: float = EVAL_SECONDS, node: str = "") -> Any:
        """Evaluate an expression that is safe to run twice, like `eval_json` but more cheaply where possible.

        Its error never has `timed_out` set, because that flag tells callers that a change may have taken effect.
        """
        try:
            return self._read(expression, deadline_seconds, node)
        except CommandFailed as error:
            raise CommandFailed(str(error)) from error

    def _read(self, expression: str, deadline_seconds: float, node: str) -> Any:
        """Evaluate through the socket, or with a program where none is open."""
        if node not in ("", self._node) or self._socket is None:
            return self._read_by_program(expression, deadline_seconds, node)
        with suppress(NotOpen):
            return self._read_socket(self._socket, expression, deadline_seconds)
        if self.speaks_plain_tcp:
            return self._read_by_program(expression, deadline_seconds)
        return self._open_and_read(self._socket, expression, deadline_seconds)

    def _open_and_read(self, socket: ViewSocket, expression: str, deadline_seconds: float) -> Any:
        """Have the socket opened, and evaluate through it. If it stays closed, use `eval_json` while time is left.

        Several threads read right after a boot. If each started an Erlang VM, a busy host would let all of them time
        out, again and again, including the one that is to open the socket.
        """
        ends_at = time.monotonic() + deadline_seconds

        def seconds_left() -> float:
            if (seconds := ends_at - time.monotonic()) <= 0:
                raise CommandFailed(f"an expression on {self._node} did not end within {deadline_seconds:.0f} s")
            return seconds

        with suppress(NotOpen):
            socket.open(lambda opening: self._open_socket(opening, min(EVAL_SECONDS, seconds_left())), seconds_left())
            return self._read_socket(socket, expression, seconds_left())
        return self.eval_json(expression, deadline_seconds=seconds_left())

    def _read_by_program(self, expression: str, deadline_seconds: float = EVAL_SECONDS, node: str = "") -> Any:
        """Try `erl_call`, and then `eval_json` if time is left.

        Only `eval_json` starts an Erlang VM, but it depends less on how the machine is set up than `erl_call`, and
        explains its failures. It is always used for another member, because it gives up on a silent host long before
        the deadline.
        """
        is_own_broker = node in ("", self._node)
        ends_at = time.monotonic() + deadline_seconds
        if self.speaks_plain_tcp and is_own_broker:
            try:
                return self._answer_of(*direct_call(self._node, _on_one_line(expression)), deadline_seconds, node)
            except CommandFailed as error:
                if error.timed_out or (deadline_seconds := ends_at - time.monotonic()) <= 0:
                    raise
        return self.eval_json(expression, deadline_seconds=deadline_seconds, node=node)

    def _read_socket(self, socket: ViewSocket, expression: str, deadline_seconds: float) -> Any:
        description = f"an expression on {self._node}"
        _check_time_left(description, deadline_seconds)
        try:
            value = socket.value_of(_on_one_line(expression), deadline_seconds)
        except CommandFailed as error:
            raise CommandFailed(f"{description} failed: {error}") from error
        try:
            return parse_json(base64.b64decode(value, validate=True))
        except ValueError as error:
            raise CommandFailed(f"{description} gave no usable answer: {error}") from error

    def facts(self, node: str = "") -> dict[str, Any]:
        """Return what a broker knows about its cluster.

        The keys are `members`, `running`, `alarms`, `broker_cluster_id`, `users`, `vhosts`, `queues` and `ours`.
        `broker_cluster_id` is RabbitMQ's own id for the cluster. `queues` counts only the queues in FOUNDING_VHOST.
        `ours` is the record that provisioning leaves, with our `cluster_id` and `stamp`, or None.
        """
        return dict(self.read_json(_FACTS, node=node))

    def view(self) -> View:
        """Return the members that this broker lists, and which of them it sees running."""
        return _view(self.facts())

    def unlinked_from(self, node: str) -> frozenset[str]:
        """List the brokers that report having no Erlang link to the broker `node`.

        Our own broker asks itself and those that it is linked to. If it has a link to `node`, it asks nobody, and the
        result is empty. A link ends with an exit, or after the grace period.
        """
        return _names(self.read_json(_UNLINKED.call("from", as_json(node)), deadline_seconds=LINKS_SECONDS))

    def broker_facts(self, node: str) -> BrokerFacts:
        """Return the view, the stamp and RabbitMQ's own cluster id from the broker `node`. Raises BrokerUnavailable."""
        try:
            answer = self.facts(node)
            view = _view(answer)
            provisioning_record = answer["ours"]
        except CommandFailed as error:
            raise BrokerUnavailable(str(error)) from error
        stamp, covers = stamp_in(provisioning_record)
        return BrokerFacts(view, stamp, answer["broker_cluster_id"], covers)

    def strange_contents(self) -> tuple[str, ...]:
        """Describe what this broker holds that a founding does not create. It is empty for a freshly founded broker.

        That is every account but the monitoring one, every virtual host but FOUNDING_VHOST, and the number of queues in
        FOUNDING_VHOST. Queues in other virtual hosts are not counted.
        """
        answer = self.facts()
        descriptions = [f"account {name}" for name in sorted({*answer["users"]} - {MONITOR_USER})]
        descriptions += [f"virtual host {name}" for name in sorted({*answer["vhosts"]} - {FOUNDING_VHOST})]
        queue_count: int = answer["queues"]
        if queue_count:
            descriptions.append(quantity(queue_count, "queue"))
        return tuple(descriptions)

    def join(self, target: str) -> None:
        """Make this broker a member of the cluster of `target`. It is this broker that loses its data.

        This is refused if the broker already lists another member, because on Khepri `join_cluster` would reset and
        restart it. The application is started again even if the join fails, or the broker would stay stopped.
        """
        if not is_node_name(target) or target == self._node:
            raise CommandFailed(f"{target!r} is not another member to join")
        members = self.view().members
        if members != {self._node}:
            others = ", ".join(sorted(members - {self._node}))
            raise CommandFailed(f"{self._node} already lists {others}: not joined again")
        self.run("rabbitmqctl", "stop_app", deadline_seconds=APP_SECONDS)
        try:
            self.run("rabbitmqctl", "join_cluster", target, deadline_seconds=JOIN_SECONDS)
        finally:
            self.run("rabbitmqctl", "start_app", deadline_seconds=APP_SECONDS)

    def import_definitions(self, definitions: bytes) -> None:
        """Import a JSON document of definitions.

        Users, virtual hosts, permissions and parameters are created or updated, and missing queues and exchanges are
        declared. This usually takes 1 s, and 13 s for 1.2 MiB (measured on 4.0.5).
        """
        expression = _importing(definitions)
        refusal = self.eval_json(expression, deadline_seconds=IMPORT_SECONDS)
        if refusal != "":
            raise CommandFailed(f"{self._node} refused the definitions: {str(refusal)[:_REASON_LIMIT]}")

    def close_sockets(self) -> None:
        """Cut the broker off from its clients and peers for good.

        A failure is ignored, as the broker is killed next.
        """
        with suppress(CommandFailed):
            self.eval_json(_CLOSE_SOCKETS, deadline_seconds=CLOSE_SECONDS)

    def ignore_partitions(self) -> None:
        """Turn `pause_minority` off in a running broker that uses Khepri, also for its open channels."""
        if self.eval_json(_IGNORE_PARTITIONS) is not True:
            raise CommandFailed(f"{self._node} does not use Khepri yet")

    def delete_user(self, name: str) -> None:
        self.run("rabbitmqctl", "delete_user", name, deadline_seconds=APP_SECONDS)

    def set_default_vhost(self, name: str) -> None:
        """Set the default virtual host on all running members, until they restart."""
        self.eval_json(_RECONFIGURE.call("set_default_vhost", as_json(name)))

    def delete_vhost(self, name: str) -> None:
        self.run("rabbitmqctl", "delete_vhost", name, deadline_seconds=APP_SECONDS)

    def set_global_parameter(self, name: str, value: Mapping[str, object]) -> None:
        """Set a global parameter. This uses an import, because the value may be too long for a tool's argument."""
        self.import_definitions(json.dumps({"global_parameters": [{"name": name, "value": value}]}).encode())

    def remove(self, things: Sequence[Thing]) -> frozenset[Thing]:
        """Delete these accounts, permissions and queues, and return those that stay.

        A queue is deleted only if it is known to be empty and unused, and a stream never. Whatever fails to be deleted
        is returned too.
        """
        return leftovers.read(self.eval_json(leftovers.removal(things), deadline_seconds=leftovers.REMOVE_SECONDS))


def too_large(source: str, size_bytes: int, limit_bytes: int) -> TooLarge:
    """Return the error for an answer from `source` that is over the limit."""
    return TooLarge(
        f"{source} answered with {size_bytes:,} bytes, and the limit is {limit_bytes:,}. "
        "Delete the queues and bindings that are no longer needed"
    )


def _check_time_left(description: str, deadline_seconds: float) -> None:
    """Raise CommandFailed if a command with this deadline could outlast the block of `Ctl.within` that it is in."""
    seconds_left = _SECONDS_LEFT.get()()
    if seconds_left < deadline_seconds:
        raise CommandFailed(
            f"{description} was not started: it may take {deadline_seconds:.0f} s, "
            f"and its operation ends in {max(0.0, seconds_left):.0f} s"
        )


def _importing(definitions: bytes) -> str:
    """Return the Erlang expression that imports this JSON document, with its arguments' AMQP types restored."""
    return IMPORT.call("provision", as_json(EXACT), f'<<"{base64.b64encode(definitions).decode()}">>')


def _on_one_line(expression: str) -> str:
    return " ".join(expression.split())


def _view(answer: Mapping[str, Any]) -> View:
    return View(_names(answer["members"]), _names(answer["running"]), tuple(sorted(answer["alarms"])))


def _names(value: object) -> frozenset[str]:
    """Return a broker's list of node names as a set. Raises CommandFailed if it is anything else."""
    if not isinstance(value, list) or not all(is_node_name(name) for name in value):
        raise CommandFailed("the broker did not answer with a list of nodes")
    return frozenset(value)


def _error_text(result: Completed) -> str:
    """Return the first lines of the tool's error output, or else of its standard output, as one short line.

    That usually cuts off the advice that follows an error. The tool's stdin, which may hold secrets, is not added.
    """
    text = result.err.strip() or result.out.strip()
    lines = [line.strip() for line in text.splitlines() if line.strip() and line.strip() != "Error:"]
    return " ".join(lines[:6])[:500] or "it gave no reason"
