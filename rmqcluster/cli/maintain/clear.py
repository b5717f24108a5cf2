"""The `clear` command, which deletes the coordination state from Redis.

The members write that state again by themselves. `--identity` also deletes the record that the cluster exists, so that
blank nodes may found a new one.
"""

from collections.abc import Callable, Sequence

import click

from rmqcluster.base.commands import STATUS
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
    recorded,
    run_options,
)
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.status.format import names, shown
from rmqcluster.cluster.store.founding import NOT_ON_RECORD
from rmqcluster.errors import OperationRefused

STATE = ("members", "master", "heartbeats")  # the parts that are always cleared, as the output names them


@click.command()
@click.option(
    "--identity",
    is_flag=True,
    help="Also delete the record that the cluster exists. You have to type the cluster's id to confirm.",
)
@click.option("--id", "cluster_id", help="Confirm --identity --yes by giving the cluster's id.")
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


def _identity_proposal(session: Session, view: StoreView, given_id: str | None, options: RunOptions) -> Proposal:
    """Return the proposal to clear the state and forget the cluster. `given_id` is the value of `--id`."""
    stored_id = (view.record.cluster_id if view.record else None) or ""
    refusal = _identity_refusal(view, stored_id)
    consequences = (
        f"This forgets cluster {shown(stored_id)}: blank nodes that start afterwards may found a new one in its place.",
        "Data disks of the old cluster that come back later will be held. The epoch stays.",
    )

    def delete() -> None:
        session.store.clear()
        if obstacles := session.store.clear_identity(stored_id):
            raise _late_refusal(obstacles, stored_id)

    confirmation = TypedName(
        "Type the cluster id to continue", stored_id, given_id if options.yes else None, "--yes --id ID"
    )
    return _proposal((*STATE, "identity"), () if refusal else consequences, confirmation, delete, options, refusal)


def _identity_refusal(view: StoreView, stored_id: str) -> OperationRefused | None:
    """Return the reason why the cluster cannot be forgotten now, or None if it can.

    It cannot if Redis has no record of it. Nor can it while a member is alive or announces a disk with data, because
    the next cluster would not know that member.
    """
    if not stored_id:
        return OperationRefused("there is no cluster record in Redis: nothing to forget. Nothing was changed")
    remaining_nodes = set(view.heartbeats) | {
        node for node, announcement in view.announcements.items() if announcement.has_identity
    }
    if remaining_nodes:
        return OperationRefused(
            f"refused: {names(sorted(remaining_nodes))} are still alive or hold data of cluster {shown(stored_id)}. "
            "Nothing was changed. Stop them, wait for the TTL, and try again; a node with data needs a new volume first"
        )
    return None


def _late_refusal(obstacles: tuple[str, ...], stored_id: str) -> OperationRefused:
    """Return the error for the `obstacles` that `clear_identity` has found after the state was cleared."""
    if obstacles == NOT_ON_RECORD:
        reason = f"Redis no longer holds the record of cluster {shown(stored_id)}"
        advice = f"See: {STATUS}"
    else:
        reason = f"these nodes are alive or may hold data: {names(obstacles)}"
        advice = "Stop those nodes, wait for the TTL, and try again"
    return OperationRefused(f"refused: {reason}. Only {', '.join(STATE)} were cleared. {advice}")


def _proposal(
    parts: Sequence[str],
    consequences: Sequence[str],
    confirmation: Confirmation,
    delete: Callable[[], object],
    options: RunOptions,
    refusal: OperationRefused | None = None,
) -> Proposal:
    """Return a proposal that calls `delete`, and then reports these `parts` as cleared."""

    def apply(_progress: Say) -> Printout:
        with recorded():
            delete()
        return Printout(f"cleared: {', '.join(parts)}", {"cleared": parts})

    plan = plan_printout(consequences, {"clears": parts}, refusal, options)
    return Proposal(plan, apply, "Redis", [confirmation], refusal, only_result_on_stdout=True)
