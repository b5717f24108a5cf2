"""Keeps `finalize` from enabling a feature flag that a quorum queue's state machine does not understand yet.

With `rabbitmq_4.0.0`, clients send commands of machine version 4, whichever version a queue runs. A queue that still
runs version 3 confirms messages and discards them, and its first consumer makes it crash at every start.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass

from rmqcluster.access.broker_choice import evaluator, members_cookie
from rmqcluster.access.session import Session
from rmqcluster.base.commands import Command
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import listed, printable
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, OperationRefused

FLAG = "rabbitmq_4.0.0"
VERSION_MIN = 4
EVALUATE_SECONDS = 45.0
STALL_SECONDS = 30.0  # how long the elections may go on without upgrading another queue
VAIN_ROUNDS_MAX = 2  # rounds of elections in a row that upgrade no queue; one may fail because a replica lags
POLL_SECONDS = 1.0
NAMED_MAX = 10

_VERSIONS = Modules("rmqcluster_machine_versions")
READ = _VERSIONS.call("behind", VERSION_MIN, "false")
ELECT = _VERSIONS.call("behind", VERSION_MIN, "true")


@dataclass(frozen=True, slots=True)
class OldMachine:
    """A quorum queue that is not known to be ready for `FLAG`. Its `version` is None if no replica reports one."""

    vhost: str
    name: str
    version: int | None


def old_machines(session: Session, node: str, flags: Collection[str]) -> list[OldMachine]:
    """Ask `node` for the queues that enabling these flags might break. Raises BrokerUnavailable."""
    return _evaluate(session, node, READ) if FLAG in flags else []


def in_words(machines: Collection[OldMachine]) -> str:
    """List the first queues, each with its version."""
    labels = (
        f"{printable(machine.vhost)} {printable(machine.name)} "
        f"({'no replica answers' if machine.version is None else f'version {machine.version}'})"
        for machine in machines
    )
    return listed(tuple(sorted(labels)), NAMED_MAX)


def upgrade(session: Session, node: str, flags: Collection[str], tell: Callable[[str], None]) -> None:
    """Make every quorum queue ready for these flags, by electing other leaders for as long as that helps.

    Raises OperationRefused if a queue stays behind, and BrokerUnavailable if the versions cannot be read.
    """
    behind = old_machines(session, node, flags)
    if not behind:
        return
    tell(f"electing new leaders, so that these queues upgrade their state machines: {in_words(behind)}")
    vain_rounds = 0
    while behind and vain_rounds < VAIN_ROUNDS_MAX:
        _evaluate(session, node, ELECT)
        remaining = _await_upgrades(session, node, behind)
        vain_rounds = 0 if len(remaining) < len(behind) else vain_rounds + 1
        behind = remaining
    if behind:
        raise OperationRefused(
            f"stopped before the first flag: {FLAG} would destroy quorum queues that do not run machine version "
            f"{VERSION_MIN} yet: {in_words(behind)}. A queue upgrades at an election in which all its replicas "
            f"answer. Bring back those that `{Command('queues --problems')}` names. To force an election, also in a "
            f"queue with one replica, type: {Command('restart')}"
        )


def _await_upgrades(session: Session, node: str, behind: list[OldMachine]) -> list[OldMachine]:
    """Wait until no queue is behind, or none has upgraded for STALL_SECONDS. Return those that still are."""

    def read_fewer_than(count: int) -> list[OldMachine]:
        retry = Retry(STALL_SECONDS, POLL_SECONDS)
        return retry.until(lambda: _evaluate(session, node, READ), lambda machines: len(machines) < count)

    remaining = read_fewer_than(len(behind))
    while 0 < len(remaining) < len(behind):
        behind = remaining
        remaining = read_fewer_than(len(behind))
    return remaining


def _evaluate(session: Session, node: str, expression: str) -> list[OldMachine]:
    try:
        rows = evaluator(session, members_cookie(session))(node, expression, EVALUATE_SECONDS)
    except (CommandFailed, ConfigurationError) as error:
        raise BrokerUnavailable(f"the quorum queues' machine versions cannot be read for {FLAG}: {error}") from error
    return [OldMachine(*row) for row in rows]
