"""The `adopt` command, which shows what taking over a hand-made cluster would change, and gives consent to it.

An adoption has two stages. First each member is *converted*: it is restarted under a supervisor, with its data. Then
the operator gives *consent* with this command, and rmqcluster's accounts and definitions are imported.
"""

from collections.abc import Iterator, Sequence

import click

from rmqcluster.access.broker_choice import own_first
from rmqcluster.base.commands import ADOPT
from rmqcluster.base.text import is_node_name
from rmqcluster.broker.admin.adoption_plan import CONSENT, CONVERSION, PlanItem
from rmqcluster.cli.completing import full_member_names
from rmqcluster.cli.maintain.operation_commands import Mode, nothing_to_do, operation_options, request_operation
from rmqcluster.cli.runner import Printout, render
from rmqcluster.cli.session import Session
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.control.plans import Plan
from rmqcluster.cluster.control.request import OperationRequest, refuse
from rmqcluster.cluster.core.adoption import is_pending
from rmqcluster.cluster.core.model import DiskKind
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.status.format import in_full
from rmqcluster.operate.adoption import plan_adoption


@click.command()
@click.option(
    "--node",
    metavar="NAME",
    shell_complete=full_member_names,
    help="Inspect this running member, such as rabbit@host. The default is the local member.",
)
@operation_options()
def adopt(session: Session, mode: Mode, node: str | None) -> int:
    """Take over a cluster that was made by hand, once all its members run under rmqcluster.

    Until then no account, policy, queue or replica is changed. Run it with a member's settings and files.
    With --plan it needs no Redis and no converted member.
    """
    if node is not None and not is_node_name(node):
        raise click.BadParameter("give a whole node name, like rabbit@host", param_hint="--node")
    nodes = [node] if node else own_first(session)
    if mode.only_plan:
        adoption = plan_adoption(session.settings, nodes)
        version_lines = [f"{name}: RabbitMQ {version or 'unknown'}" for name, version in adoption.versions.items()]
        lines = [*version_lines, *_in_words(adoption.items, CONVERSION), *_in_words(adoption.items, CONSENT)]
        lines += [f"warning: {line}" for line in adoption.warnings]
        return render(Printout("\n".join(lines), adoption.as_json()), mode)
    view = session.store.snapshot()
    with_data = [announcement for announcement in view.announcements.values() if announcement.disk is DiskKind.DATA]
    if with_data and not is_pending(view.announcements.values()):
        return nothing_to_do(mode, "rmqcluster has founded or adopted this cluster")
    refuse(guards.adopt(view))
    adoption = plan_adoption(session.settings, nodes)
    refuse(adoption.refusal(with_data, nodes[0]))
    consequences = (
        *_in_words(adoption.items, CONSENT),
        "From then on rmqcluster also replaces lost members and moves leaders.",
    )
    plan = Plan(OperationRequest(OperationKind.ADOPT), None, consequences)
    return request_operation(session, mode, session.store.snapshot(), plan)


def _in_words(items: Sequence[PlanItem], when: str) -> Iterator[str]:
    """Yield a heading, and the plan's items for the stage `when` by section. `when` is CONVERSION or CONSENT."""
    yield "When a member is converted:" if when == CONVERSION else f"After `{ADOPT}`:"
    section = None
    for item in items:
        if item.when != when:
            continue
        if item.section != section:
            section = item.section
            yield f"  {section.replace('_', ' ')}"
        yield "    " + in_full(f"{item.action} {item.name}" + (f": {item.detail}" if item.detail else ""))
