"""`clear`: delete the coordination state, or forget the cluster. The only command here that destroys something."""

from collections.abc import Callable, Sequence

import click

from rmqcluster.base.text import Say
from rmqcluster.cli.runner import (
    Confirmation,
    Printout,
    Proposal,
    Question,
    RunOptions,
    TypedName,
    carry_out,
    plan_printout,
    run_options,
)
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.status.format import names, shown
from rmqcluster.errors import OperationRefused

STATE = ("members", "master", "heartbeats")


@click.command()
@click.option("--identity", is_flag=True, help="Also forget the cluster itself. Its id has to be typed.")
@click.option("--id", "cluster_id", help="With --identity --yes: the cluster id.")
@command_options()
@run_options
def clear(session: Session, identity: bool, cluster_id: str | None, options: RunOptions) -> int:
    """Delete members, master and heartbeats from Redis; brokers are untouched and all members register again."""
    if cluster_id is not None and not identity:
        raise click.UsageError("--id goes with --identity")
    if identity and options.yes and cluster_id is None and not options.only_plan:
        raise click.UsageError("--identity --yes also needs --id with the cluster id")
    view = session.store.snapshot()
    if identity:
        return carry_out(_identity_proposal(session, view, cluster_id, options), options)
    consequences = (
        f"This deletes members ({names(sorted(view.members)) or 'none'}), master, heartbeats and the monitor's lease",
        f"under {session.settings.prefix}: in Redis at {session.settings.redis.address}.",
        "The cluster's id and epoch stay. Brokers are not touched. All register again with their next heartbeat",
        f"(about {session.settings.policy.heartbeat_seconds:g} s); until then status says degraded.",
    )
    return carry_out(_proposal(STATE, consequences, Question(), session.store.clear, options), options)


def _identity_proposal(session: Session, view: StoreView, given: str | None, options: RunOptions) -> Proposal:
    known = (view.record.cluster_id if view.record else None) or ""
    refusal = _identity_refusal(view, known)
    consequences = (
        f"This forgets cluster {shown(known)}: blank nodes that start afterwards may found a new one in its place.",
        "Data disks of the old cluster that come back later will be held. The epoch stays.",
    )

    def delete() -> None:
        session.store.clear()
        if obstacles := session.store.clear_identity(known):
            raise OperationRefused(
                f"refused: {names(obstacles)} appeared in the meantime. The identity was not changed"
            )

    typed_id = TypedName("Type the cluster id to continue", known, given if options.yes else None, "--yes --id ID")
    return _proposal((*STATE, "identity"), () if refusal else consequences, typed_id, delete, options, refusal)


def _identity_refusal(view: StoreView, known: str) -> OperationRefused | None:
    """Refused while a member is alive or announces a disk with data: the next cluster would not know them."""
    if not known:
        return OperationRefused("there is no cluster record in Redis: nothing to forget. Nothing was changed")
    there = set(view.heartbeats) | {node for node, said in view.announcements.items() if said.has_identity}
    if there:
        return OperationRefused(
            f"refused: {names(sorted(there))} are still alive or hold data of cluster {shown(known)}. "
            "Nothing was changed. Stop them, wait for the TTL, and try again; a node with data needs a new volume first"
        )
    return None


def _proposal(
    parts: Sequence[str],
    consequences: Sequence[str],
    confirmation: Confirmation,
    delete: Callable[[], object],
    options: RunOptions,
    refusal: OperationRefused | None = None,
) -> Proposal:
    def apply(_progress: Say) -> Printout:
        delete()
        return Printout(f"cleared: {', '.join(parts)}", {"cleared": parts})

    plan = plan_printout(consequences, {"clears": parts}, refusal, options)
    return Proposal(plan, apply, "Redis", [confirmation], refusal, only_result_on_stdout=True)
