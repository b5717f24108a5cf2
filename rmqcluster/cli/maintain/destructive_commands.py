"""`forget` and `recover`: what cannot be undone. Each needs the node's full name typed; there is no --force."""

import click

from rmqcluster.cli import questions
from rmqcluster.cli.maintain.operation_commands import Mode, carry_out, operation_options
from rmqcluster.cli.session import Session, warn
from rmqcluster.control import guards, members
from rmqcluster.control.names import resolve
from rmqcluster.control.request import OperationRequest, check_free, refuse
from rmqcluster.core.operations import OperationKind
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.losses import losses
from rmqcluster.operate.status_sources import read_status
from rmqcluster.status.format import name

SAY_SO = "refused: this may lose data; confirm with --accept-data-loss. Nothing was changed"
accept_option = click.option("--accept-data-loss", is_flag=True, help="Accept the loss of what is listed as lost.")


@click.command()
@click.argument("node", metavar="N")
@click.option("--node", "typed", metavar="NAME", help="The full node name once more; required with --yes.")
@accept_option
@operation_options()
def forget(session: Session, mode: Mode, node: str, typed: str | None, accept_data_loss: bool) -> int:
    """Remove node N, which is down for good, from the cluster. Its disk must not come back afterwards.

    Refused while a queue would lose its majority, and, without --accept-data-loss, while one would be lost. Replicas
    on running members that only have to catch up are waited for, for at most a minute.
    """
    if mode.yes and typed is None:
        raise click.UsageError("--yes also needs --node with the full node name")
    view = session.store.snapshot()
    node = resolve(node, members.known(view))
    refuse(guards.forget(view, node))
    check_free(view)
    found = losses(session, view, frozenset({node}))
    warn(
        f"{name(node)} is removed from the cluster. If its disk returns, it is held and accepts no clients.",
        *found.sentences,
        "It is refused if a queue needs that node"
        + ("." if accept_data_loss else ", or has its only copy there and --accept-data-loss is not given."),
    )
    if found.dying and not accept_data_loss:
        raise OperationRefused(SAY_SO)
    _typed_exactly(node, typed)
    return carry_out(session, mode, view, OperationRequest(OperationKind.FORGET, node, consent=accept_data_loss), ())


@click.command()
@click.option("--from", "source", metavar="N", required=True, help="The member whose disk is kept.")
@click.option("--lost", metavar="NAME", multiple=True, help="A member that is lost for good; repeatable.")
@click.option("--node", "typed", metavar="NAME", help="The full node name once more, instead of a question.")
@accept_option
@operation_options()
def recover(
    session: Session, mode: Mode, source: str, lost: tuple[str, ...], typed: str | None, accept_data_loss: bool
) -> int:
    """Continue with member N alone after the majority was lost FOR GOOD. Never done automatically.

    The lost members are contacted directly for a minute before, and between the steps: any answer ends it.
    """
    if mode.yes and (typed is None or not lost):
        raise click.UsageError("--yes also needs --node with the full node name, and --lost for each lost member")
    view = session.store.snapshot()
    node = resolve(source, members.known(view))
    refuse(guards.recover(view, read_status(session).verdict, node))
    check_free(view)
    given_up = frozenset(view.announcements[node].listed | members.listed(view)) - {node}
    refuse(None if given_up else f"{node} lists no other member: there is none to give up")
    warn(
        f"{name(node)} continues ALONE with its disk. Given up: {', '.join(map(name, sorted(given_up))) or 'none'};",
        "if their disks return, they are held. Messages confirmed without a copy here are lost.",
        *losses(session, view, given_up).sentences,
        f"If one of them can be powered on with its disk, do that instead: {name(node)} is kept running in place.",
    )
    if not accept_data_loss:
        raise OperationRefused(SAY_SO)
    _typed_exactly(node, typed)
    _named_each(given_up, lost)
    return carry_out(
        session, mode, view, OperationRequest(OperationKind.RECOVER, node, consent=True, lost=given_up), ()
    )


def _named_each(given_up: frozenset[str], lost: tuple[str, ...]) -> None:
    """Raises OperationRefused unless exactly those were named: silence alone may be a network partition."""
    asked = "Type the full name of each member that is lost for good"
    named = set(lost or questions.prompt(asked, err=True).replace(",", " ").split())
    if named != given_up:
        wanted = " ".join(f"--lost {name(node)}" for node in sorted(given_up))
        raise OperationRefused(f"refused: these would be given up; name each of them: {wanted}. Nothing was changed")


def _typed_exactly(node: str, typed: str | None) -> None:
    """Raises OperationRefused unless the full name was typed."""
    given = typed if typed is not None else questions.prompt("Type the full node name to continue", err=True)
    if given != node:
        raise OperationRefused(f"refused: {name(str(given))!r} is not {name(node)}. Nothing was changed")
