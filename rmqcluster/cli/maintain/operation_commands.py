"""The commands that request one operation, and the helpers that other such commands share.

The commands are `failover`, `rebalance`, `drain`, `revive`, `replace`, `rejoin` and `accept`. Each checks its *guard*,
a function that says why the operation is not allowed now. It then asks for confirmation if there are consequences,
writes the request to Redis, and follows the progress of the supervisor that carries it out.
`rebalance --replicas` and `drain --wait` ask first, and leave the checks and requests to `operate/waiting.py`.

In a `Plan`, `follows` lists the consequences, and `is_so` says why there is nothing to do, if that is the case.
"""

import functools
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

import click

from rmqcluster.base.commands import from_member
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say
from rmqcluster.cli.completing import member_names
from rmqcluster.cli.durations import Seconds
from rmqcluster.cli.runner import (
    Confirmation,
    Printout,
    Proposal,
    Question,
    RunOptions,
    carry_out,
    plan_printout,
    render,
    run_options,
)
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cluster.control import guards, members, plans
from rmqcluster.cluster.control.names import resolve
from rmqcluster.cluster.control.plans import Plan
from rmqcluster.cluster.control.request import SENTENCE_CHARACTERS, OperationRequest, check_free_soon, refuse
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.status.format import name, shown
from rmqcluster.errors import Busy, ExitCode, OperationRefused, RmqclusterError
from rmqcluster.operate.draining import with_transient_losses
from rmqcluster.operate.losses import losses
from rmqcluster.operate.operation_progress import OperationOutcome, ask_after_upkeep, escaping
from rmqcluster.operate.waiting import SAFE_MOMENT_SECONDS, drain_when_safe, spread_replicas

F = TypeVar("F", bound=Callable[..., Any])
Guard = Callable[[StoreView, str], str | None]
# A placeholder among the consequences, for the sentences about what would be lost with the member's disk.
LOSSES = "what only its old disk has"
DRAIN_SECONDS = SAFE_MOMENT_SECONDS
ACCEPT_SECONDS = 60.0  # how long `accept` waits for the lease holder
member_argument = click.argument("node", metavar="N", shell_complete=member_names)


@dataclass(frozen=True, slots=True)
class Mode(RunOptions):
    """The options of a command that requests an operation. `follow` is false with `--no-wait`."""

    follow: bool = True


def operation_options() -> Callable[[F], F]:
    """Return a decorator that adds `--no-wait`, and the options of `command_options` and `run_options`.

    The command gets a `Session` and a `Mode` as its first arguments.
    """

    def decorate(function: F) -> F:
        @functools.wraps(function)
        def with_mode(session: Session, *args: Any, options: RunOptions, no_wait: bool, **others: Any) -> Any:
            mode = Mode(options.only_plan, options.yes, options.as_json, follow=not no_wait)
            return function(session, mode, *args, **others)

        decorated: Any = click.option(
            "--no-wait", is_flag=True, help="Request the operation, and return without waiting for it to end."
        )(with_mode)
        return command_options()(run_options(decorated))  # type: ignore[no-any-return]

    return decorate


@click.command()
@click.option(
    "--to",
    "target",
    metavar="N",
    shell_complete=member_names,
    help="Make this member the master. The default is any other member.",
)
@operation_options()
def failover(session: Session, mode: Mode, target: str | None) -> int:
    """Move the master label to another member. Joiners use the new master; queues and clients are not touched."""
    view = session.store.snapshot()
    return request_operation(session, mode, view, plans.failover(view, target))


@click.command()
@click.option("--replicas", is_flag=True, help="First spread the replicas of quorum queues and streams.")
@click.option(
    "--timeout",
    type=Seconds(0),
    help="With --replicas, give up after this many seconds. By default, go on while the work advances.",
)
@operation_options()
def rebalance(session: Session, mode: Mode, replicas: bool, timeout: float | None) -> int:
    """Spread the leaders of the quorum queues over the running members. Publishers may pause for a moment."""
    if not replicas:
        view = session.store.snapshot()
        return request_operation(session, mode, view, plans.rebalance(view))
    if not mode.follow:
        raise click.UsageError("--replicas may take several operations, so it does not go with --no-wait")
    consequences = ("Replicas are copied to other members, then leaders move; publishers may pause for a moment.",)
    plan = Plan(OperationRequest(OperationKind.REBALANCE), None, consequences)
    return _run_plan(mode, plan, functools.partial(spread_replicas, session, timeout))


@click.command()
@member_argument
@click.option(
    "--wait", is_flag=True, help="If the drain is refused or another operation runs, keep trying until it is safe."
)
@click.option(
    "--timeout",
    type=Seconds(0),
    help="With --wait, give up after this many seconds. "
    f"By default, give up once no copy or boot has advanced for {DRAIN_SECONDS:g} s.",
)
@operation_options()
def drain(session: Session, mode: Mode, node: str, wait: bool, timeout: float | None) -> int:
    """Take member N into maintenance: its leaders move away, its clients are disconnected and reconnect elsewhere."""
    if wait and not mode.follow:
        raise click.UsageError("--wait and --no-wait contradict each other")
    view = session.store.snapshot()
    plan = plans.drain(view, node)
    waits = wait and not guards.is_too_small_to_drain(view, session.settings.policy.size)
    # A rollout, which gives --yes and --json, has counted already.
    if not plan.is_so and (waits or not plan.refusal) and (mode.is_plan_read or not mode.as_json):
        plan = with_transient_losses(session, plan)
    if plan.is_so or not waits:
        return request_operation(session, mode, view, plan)
    return _run_plan(mode, plan, functools.partial(drain_when_safe, session, plan.request, timeout))


def _of_member(kind: OperationKind, guard: Guard, help_text: str, *follows: str) -> click.Command:
    """Build a command that requests an operation of this `kind` on member N.

    `follows` are the consequences, which are shown and confirmed first. In them, `{N}` is replaced by the member's
    name, and the item `LOSSES` by what would be lost with the member's disk.
    """

    @member_argument
    @operation_options()
    def run(session: Session, mode: Mode, node: str) -> int:
        view = session.store.snapshot()
        node = resolve(node, members.known(view))
        refusal = guard(view, node)
        loss_sentences = (
            losses(session, view, frozenset({node})).sentences if LOSSES in follows and refusal is None else ()
        )
        # Confirming any consequence gives consent, which `replace` takes as permission to lose data.
        request = OperationRequest(kind, node, consent=bool(follows))
        consequences: list[str] = []
        for template in follows:
            if template is LOSSES:
                consequences.extend(loss_sentences)
            else:
                consequences.append(template.replace("{N}", name(node)))
        return request_operation(session, mode, view, Plan(request, refusal, tuple(consequences)))

    return click.command(kind.value, help=help_text)(run)


revive = _of_member(
    OperationKind.REVIVE, guards.revive, "Bring member N back from maintenance: it takes clients and leaders again."
)
replace = _of_member(
    OperationKind.REPLACE,
    guards.replace,
    "Give up the old disk of N, which is blank, foreign or cannot boot: it is forgotten, and joins again.",
    "{N} cannot start from its data. Its OLD DISK IS GIVEN UP: what its volume holds is moved aside, never deleted.",
    "If it is started with that data later, it is held as forgotten.",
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
@member_argument
@click.option(
    "--lost",
    metavar="NAME",
    multiple=True,
    shell_complete=member_names,
    help="Give up the newer disk of this member. May be repeated.",
)
@operation_options()
def accept(session: Session, mode: Mode, node: str, lost: tuple[str, ...]) -> int:
    """Boot member N with an old copy of its disk, or with damaged files, and give up what they are missing.

    Where the copies make a majority, all of them are accepted. The other members' disks never vote again: each is
    replaced, and its data is kept aside. One that is present has to be named with --lost.
    """
    view = session.store.snapshot()
    subject = plans.accept(view, node, lost).request.subject
    if not mode.only_plan and guards.accept_must_wait(view, subject):
        view = await_monitor(session, subject)
    return request_operation(session, mode, view, plans.accept(view, node, lost))


def await_monitor(session: Session, damaged: str) -> StoreView:
    """Wait while the lease holder is still deciding about the member `damaged`, or is busy with another operation.

    Returns a fresh reading of Redis, even if `ACCEPT_SECONDS` have passed. The guards then say what is in the way.
    """
    message = f"waiting up to {ACCEPT_SECONDS:g} s for the monitor"
    click.echo(message, err=True)
    retry = Retry(ACCEPT_SECONDS, 0.2)
    retry.until_gone(lambda: message if guards.accept_must_wait(session.store.snapshot(), damaged) else "")
    return session.store.snapshot()


def request_operation(
    session: Session,
    mode: Mode,
    view: StoreView,
    plan: Plan,
    confirmations: Sequence[Confirmation] | None = None,
    missing_consent: RmqclusterError | None = None,
) -> int:
    """Show the plan's consequences, get confirmation, request the operation, follow it, and return the exit code.

    Without `confirmations`, the operator is asked only if there are consequences. `missing_consent` is raised after the
    consequences are shown. Raises OperationRefused if the plan has a refusal, and Busy if another operation is under
    way. Both are checked before the operator is asked. With `--plan`, these errors are printed instead of raised, and
    nothing is requested. The monitor's upkeep is waited for instead, after the operator has agreed.
    """
    if plan.is_so:
        return nothing_to_do(mode, plan.is_so)

    def request(progress: Say) -> OperationOutcome:
        return ask_after_upkeep(session, plan.request, follow=mode.follow, say=progress)

    try:
        refuse(plan.refusal)
        check_free_soon(view)
    except (OperationRefused, Busy) as refusal:
        return _run_plan(mode, Plan(plan.request, plan.refusal), request, refusal=refusal)
    return _run_plan(mode, plan, request, confirmations, missing_consent)


def _run_plan(
    mode: Mode,
    plan: Plan,
    operate: Callable[[Say], OperationOutcome],
    confirmations: Sequence[Confirmation] | None = None,
    refusal: RmqclusterError | None = None,
) -> int:
    """Pass the plan to `carry_out` as a proposal that `operate` applies, and return the exit code."""
    request = plan.request
    consequences = plan.follows
    if confirmations is None:
        confirmations = [Question()] if consequences else []
    if mode.only_plan and not consequences and refusal is None:
        consequences = (f"This would request: {shown(request.words)}.",)
    fields = {"operation": None, "kind": request.kind.value, "subject": request.subject, "target": request.target}
    proposal = Proposal(
        plan_printout(consequences, fields, refusal, mode),
        lambda progress: outcome_printout(operate(escaping(progress))),
        request.words,
        confirmations,
        refusal,
        only_result_on_stdout=True,
    )
    return carry_out(proposal, mode)


def outcome_printout(outcome: OperationOutcome) -> Printout:
    """Return the printout for an operation's outcome. The text of a failure goes to standard error."""
    text = from_member(f"{outcome.word}: {shown(outcome.text, SENTENCE_CHARACTERS)}")
    return Printout(text, outcome.as_json(), outcome.exit_code, is_error=outcome.exit_code is not ExitCode.OK)


def nothing_to_do(options: RunOptions, reason: str) -> int:
    """Print that no operation is needed, and why. Return the exit code for success."""
    return render(Printout(f"nothing to do: {reason}", {"operation": None, "outcome": "done", "text": reason}), options)
