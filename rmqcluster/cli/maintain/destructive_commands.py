"""The commands `forget` and `recover`, which give up members for good.

Neither can be undone. So the operator has to type the node's full name, and there is no --force.
"""

import click

from rmqcluster.cli.completing import full_member_names, member_names
from rmqcluster.cli.maintain.operation_commands import Mode, member_argument, operation_options, request_operation
from rmqcluster.cli.runner import TypedName, TypedNames
from rmqcluster.cli.session import Session
from rmqcluster.cluster.control import guards, members
from rmqcluster.cluster.control.names import resolve
from rmqcluster.cluster.control.plans import Plan
from rmqcluster.cluster.control.request import OperationRequest
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.status.format import name
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.losses import losses, old_replicas
from rmqcluster.operate.status_sources import read_status

# The refusal if data may be lost and --accept-data-loss is missing.
SAY_SO = "refused: this may lose data; confirm with --accept-data-loss. Nothing was changed"
TYPE_THE_NAME = "Type the full node name to continue"
accept_option = click.option(
    "--accept-data-loss", is_flag=True, help="Go ahead although the data that the plan lists as lost will be lost."
)


@click.command()
@member_argument
@click.option(
    "--node", "typed", metavar="NAME", help="Confirm by repeating the full node name. This is required with --yes."
)
@accept_option
@operation_options()
def forget(session: Session, mode: Mode, node: str, typed: str | None, accept_data_loss: bool) -> int:
    """Remove node N, which is down for good, from the cluster. Its disk must not come back afterwards.

    Refused while a queue would lose its majority, and, without --accept-data-loss, while one would be lost. Replicas
    on running members that only have to catch up are waited for, for at most a minute.
    """
    if mode.yes and typed is None and not mode.only_plan:
        raise click.UsageError("--yes also needs --node with the full node name")
    view = session.store.snapshot()
    node = resolve(node, members.known(view))
    request = OperationRequest(OperationKind.FORGET, node, consent=accept_data_loss)
    if refusal := guards.forget(view, node):
        return request_operation(session, mode, view, Plan(request, refusal))
    expected_losses = losses(session, view, frozenset({node}))
    consequences = (
        f"{name(node)} is removed from the cluster. If its disk returns, it is held and accepts no clients.",
        *expected_losses.sentences,
        "It is refused if a queue needs that node"
        + ("." if accept_data_loss else ", or has its only copy there and --accept-data-loss is not given."),
    )
    missing_consent = OperationRefused(SAY_SO) if expected_losses.dying and not accept_data_loss else None
    confirmations = [TypedName(TYPE_THE_NAME, node, typed, "--node NAME")]
    return request_operation(session, mode, view, Plan(request, None, consequences), confirmations, missing_consent)


@click.command()
@click.option(
    "--from",
    "source",
    metavar="N",
    required=True,
    shell_complete=member_names,
    help="Continue with this member and the data on its disk.",
)
@click.option(
    "--lost",
    metavar="NAME",
    multiple=True,
    shell_complete=full_member_names,
    help="Name a member that is lost for good. Repeat the option for each one.",
)
@click.option(
    "--node", "typed", metavar="NAME", help="Confirm by repeating the full node name, instead of being asked for it."
)
@accept_option
@operation_options()
def recover(
    session: Session, mode: Mode, source: str, lost: tuple[str, ...], typed: str | None, accept_data_loss: bool
) -> int:
    """Continue with member N alone after the majority was lost FOR GOOD. Never done automatically.

    The lost members are contacted directly for a minute before, and between the steps: any answer ends it.
    """
    if mode.yes and (typed is None or not lost) and not mode.only_plan:
        raise click.UsageError("--yes also needs --node with the full node name, and --lost for each lost member")
    view = session.store.snapshot()
    node = resolve(source, members.known(view))
    if refusal := guards.recover(view, read_status(session).verdict, node):
        return request_operation(session, mode, view, Plan(OperationRequest(OperationKind.RECOVER, node), refusal))
    given_up = frozenset(view.announcements[node].listed | members.listed(view)) - {node}
    request = OperationRequest(OperationKind.RECOVER, node, consent=True, lost=given_up)
    refusal = None if given_up else f"{node} lists no other member: there is none to give up"
    consequences = (
        f"{name(node)} continues ALONE with its disk. Given up: {', '.join(map(name, sorted(given_up))) or 'none'};",
        "if their disks return, they are held. Messages confirmed without a copy here are lost.",
        *losses(session, view, given_up).sentences,
        *old_replicas(session, view, node),
        f"If one of them can be powered on with its disk, do that instead: {name(node)} is kept running in place.",
    )
    missing_consent = None if accept_data_loss else OperationRefused(SAY_SO)
    confirmations = (TypedName(TYPE_THE_NAME, node, typed, "--node NAME"), _each_lost_member(given_up, lost))
    return request_operation(session, mode, view, Plan(request, refusal, consequences), confirmations, missing_consent)


def _each_lost_member(given_up: frozenset[str], lost: tuple[str, ...]) -> TypedNames:
    """Return the confirmation for which the operator names exactly the members that are given up.

    Their silence alone is not enough, because a network partition looks the same. `lost` has the values of `--lost`.
    """
    options = " ".join(f"--lost {name(node)}" for node in sorted(given_up))
    refusal = f"refused: these would be given up; name each of them: {options}. Nothing was changed"
    return TypedNames("Type the full name of each member that is lost for good", given_up, refusal, lost)
