"""`failover`, `rebalance`, `drain`, `revive`, `replace`, `rejoin`: checked, confirmed, requested and followed."""

import functools
from collections.abc import Callable
from dataclasses import dataclass
from itertools import chain
from typing import Any, TypeVar

import click

from rmqcluster.cli import questions
from rmqcluster.cli.durations import Seconds
from rmqcluster.cli.session import Session, command_options, echo_json, echo_result
from rmqcluster.cli.terminal import waiting_for
from rmqcluster.commands import from_member
from rmqcluster.control import guards, members, plans
from rmqcluster.control.names import resolve
from rmqcluster.control.plans import Plan
from rmqcluster.control.request import SENTENCE_CHARACTERS, OperationRequest, check_free, refuse
from rmqcluster.core.model import StoreView
from rmqcluster.core.operations import OperationKind
from rmqcluster.errors import ExitCode
from rmqcluster.operate.losses import losses
from rmqcluster.operate.operation_progress import OperationOutcome, ask
from rmqcluster.operate.waiting import TIMEOUT_SECONDS, drain_when_safe, spread_replicas
from rmqcluster.status.format import name, shown

F = TypeVar("F", bound=Callable[..., Any])
Guard = Callable[[StoreView, str], str | None]
LOSSES = "what only its old disk has"
DRAIN_SECONDS = 600.0


@dataclass(frozen=True, slots=True)
class Mode:
    """How an operation is requested."""

    yes: bool
    follow: bool
    as_json: bool


def operation_options() -> Callable[[F], F]:
    """Adds `--yes`, `--no-wait`, `--json` and `--demo`; the command gets a `Session` and a `Mode`."""

    def decorate(function: F) -> F:
        @functools.wraps(function)
        def with_mode(session: Session, *args: Any, yes: bool, no_wait: bool, as_json: bool, **options: Any) -> Any:
            return function(session, Mode(yes, not no_wait, as_json), *args, **options)

        decorated: Any = click.option("--no-wait", is_flag=True, help="Request it and return at once.")(with_mode)
        decorated = click.option("--yes", is_flag=True, help="Do not ask.")(decorated)
        return command_options()(decorated)  # type: ignore[no-any-return]

    return decorate


@click.command()
@click.option("--to", "target", metavar="N", help="The member to become master; default is any other.")
@operation_options()
def failover(session: Session, mode: Mode, target: str | None) -> int:
    """Move the master label to another member. Joiners use the new master; queues and clients are not touched."""
    view = session.store.snapshot()
    return _carry_out_plan(session, mode, view, plans.failover(view, target))


@click.command()
@click.option("--replicas", is_flag=True, help="First spread the replicas of quorum queues and streams.")
@click.option("--timeout", type=Seconds(0), default=TIMEOUT_SECONDS, show_default=True, help="For --replicas.")
@operation_options()
def rebalance(session: Session, mode: Mode, replicas: bool, timeout: float) -> int:
    """Spread the leaders of the quorum queues over the running members. Publishers may pause for a moment."""
    if not replicas:
        view = session.store.snapshot()
        return _carry_out_plan(session, mode, view, plans.rebalance(view))
    if not mode.follow:
        raise click.UsageError("--replicas may take several operations, so it does not go with --no-wait")
    confirm(mode, ("Replicas are copied to other members, then leaders move; publishers may pause for a moment.",))
    with waiting_for("rebalance --replicas", say) as tell:
        outcome = spread_replicas(session, timeout, tell)
    return show(outcome, mode)


@click.command()
@click.argument("node", metavar="N")
@click.option("--wait", is_flag=True, help="While it is refused or another operation runs, retry until it is safe.")
@click.option("--timeout", type=Seconds(0), default=DRAIN_SECONDS, show_default=True, help="For --wait.")
@operation_options()
def drain(session: Session, mode: Mode, node: str, wait: bool, timeout: float) -> int:
    """Take member N into maintenance: its leaders move away, its clients are disconnected and reconnect elsewhere."""
    if wait and not mode.follow:
        raise click.UsageError("--wait and --no-wait contradict each other")
    view = session.store.snapshot()
    plan = plans.drain(view, node)
    if plan.is_so or not wait:
        return _carry_out_plan(session, mode, view, plan)
    confirm(mode, plan.follows)
    with waiting_for(plan.request.words, say) as tell:
        outcome = drain_when_safe(session, plan.request, timeout, tell)
    return show(outcome, mode)


def _of_member(kind: OperationKind, guard: Guard, help_text: str, *follows: str) -> click.Command:
    """A command about member N. `follows` is shown and confirmed first; {N} in it is the member's name."""

    @click.argument("node", metavar="N")
    @operation_options()
    def run(session: Session, mode: Mode, node: str) -> int:
        view = session.store.snapshot()
        node = resolve(node, members.known(view))
        refuse(guard(view, node))
        lost = losses(session, view, frozenset({node})).sentences if LOSSES in follows else ()
        words = (lost if one is LOSSES else (one.replace("{N}", name(node)),) for one in follows)
        wanted = OperationRequest(kind, node, consent=bool(follows))
        return carry_out(session, mode, view, wanted, tuple(chain.from_iterable(words)))

    return click.command(kind.value, help=help_text)(run)


revive = _of_member(
    OperationKind.REVIVE, guards.revive, "Bring member N back from maintenance: it takes clients and leaders again."
)
replace = _of_member(
    OperationKind.REPLACE,
    guards.replace,
    "Give up the old disk of N, which came back blank: its old membership is forgotten, and it joins again.",
    "{N} announces a blank disk. Its OLD DISK IS GIVEN UP: if it returns, it is held as forgotten.",
    LOSSES,
    "Then it joins as a new member, and replicas grow back to each queue's target.",
)
rejoin = _of_member(
    OperationKind.REJOIN,
    guards.rejoin,
    "Let N, which was forgotten while it was away, join again. Its old data is kept beside the new.",
    "{N} joins as a new, empty member. Data that only its old disk holds is missing afterwards;",
    "the old directory is kept beside the new one and is never deleted by rmqcluster.",
)


@click.command()
@click.argument("node", metavar="N")
@click.option("--lost", metavar="NAME", multiple=True, help="A member whose newer disk is given up; repeatable.")
@operation_options()
def accept(session: Session, mode: Mode, node: str, lost: tuple[str, ...]) -> int:
    """Go back to the old copy of the disk of member N, and give up what is newer.

    Where the copies make a majority, all of them are accepted. The other members' disks never vote again: each is
    replaced, and its data is kept aside. One that is present has to be named with --lost.
    """
    view = session.store.snapshot()
    return _carry_out_plan(session, mode, view, plans.accept(view, node, lost))


def _carry_out_plan(session: Session, mode: Mode, view: StoreView, plan: Plan) -> int:
    if plan.is_so:
        return nothing_to_do(mode, plan.is_so)
    refuse(plan.refusal)
    return carry_out(session, mode, view, plan.request, plan.follows)


def carry_out(session: Session, mode: Mode, view: StoreView, wanted: OperationRequest, follows: tuple[str, ...]) -> int:
    """Show the consequences, confirm, write the record, follow it. Raises Busy, also before confirming."""
    check_free(view)
    confirm(mode, follows)
    with waiting_for(wanted.words, say) as tell:
        outcome = ask(session, wanted, follow=mode.follow, say=tell)
    return show(outcome, mode)


def confirm(mode: Mode, follows: tuple[str, ...]) -> None:
    """Ask only if there are consequences. Raises click.Abort for a no."""
    if not follows:
        return
    click.echo("\n".join(follows), err=True)
    if not mode.yes:
        questions.confirm("Continue?", err=True)


def show(outcome: OperationOutcome, mode: Mode) -> int:
    """Print how it ended; returns the exit code."""
    if mode.as_json:
        echo_json(outcome.as_json())
    else:
        words = f"{outcome.word}: {shown(outcome.text, SENTENCE_CHARACTERS)}"
        click.echo(from_member(words), err=outcome.exit_code is not ExitCode.OK)
    return int(outcome.exit_code)


def say(words: str) -> None:
    """Progress goes to stderr; it may quote what came from Redis."""
    click.echo(from_member(shown(words, SENTENCE_CHARACTERS)), err=True)


def nothing_to_do(mode: Mode, words: str) -> int:
    return echo_result(mode.as_json, {"operation": None, "outcome": "done", "text": words}, f"nothing to do: {words}")
