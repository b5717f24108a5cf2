"""`clear`: delete the coordination state, or forget the cluster. The only command here that destroys something."""

import click

from rmqcluster.cli import questions
from rmqcluster.cli.session import Session, command_options, echo_result, warn
from rmqcluster.core.model import StoreView
from rmqcluster.errors import OperationRefused
from rmqcluster.status.format import names, shown


@click.command()
@click.option("--identity", is_flag=True, help="Also forget the cluster itself. Its id has to be typed.")
@click.option("--id", "cluster_id", help="With --identity --yes: the cluster id.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@command_options()
def clear(session: Session, identity: bool, cluster_id: str | None, yes: bool, as_json: bool) -> int:
    """Delete members, master and heartbeats from Redis; brokers are untouched and all members register again."""
    if cluster_id is not None and not identity:
        raise click.UsageError("--id goes with --identity")
    if identity and yes and cluster_id is None:
        raise click.UsageError("--identity --yes also needs --id with the cluster id")
    view = session.store.snapshot()
    done = _clear_identity(session, view, cluster_id, yes) if identity else _clear_state(session, view, yes)
    return echo_result(as_json, {"cleared": done}, f"cleared: {', '.join(done)}")


def _clear_state(session: Session, view: StoreView, yes: bool) -> list[str]:
    warn(
        f"This deletes members ({names(sorted(view.members)) or 'none'}), master, heartbeats and the monitor's lease",
        f"under {session.settings.prefix}: in Redis at {session.settings.redis.address}.",
        "The cluster's id and epoch stay. Brokers are not touched. All register again with their next heartbeat",
        f"(about {session.settings.policy.heartbeat_seconds:g} s); until then status says degraded.",
    )
    if not yes:
        questions.confirm("Continue?", err=True)
    session.store.clear()
    return ["members", "master", "heartbeats"]


def _clear_identity(session: Session, view: StoreView, given: str | None, yes: bool) -> list[str]:
    """Refused while a member is alive or announces a disk with data: the next cluster would not know them."""
    known = view.record.cluster_id if view.record else None
    if known is None:
        raise OperationRefused("there is no cluster record in Redis: nothing to forget. Nothing was changed")
    there = set(view.heartbeats) | {node for node, said in view.announcements.items() if said.has_identity}
    if there:
        raise OperationRefused(
            f"refused: {names(sorted(there))} are still alive or hold data of cluster {shown(known)}. "
            "Nothing was changed. Stop them, wait for the TTL, and try again; a node with data needs a new volume first"
        )
    warn(
        f"This forgets cluster {shown(known)}: blank nodes that start afterwards may found a new one in its place.",
        "Data disks of the old cluster that come back later will be held. The epoch stays.",
    )
    typed = given if yes else questions.prompt("Type the cluster id to continue", err=True)
    if typed != known:
        raise OperationRefused(f"{shown(str(typed))} is not the id of this cluster. Nothing was changed")
    session.store.clear()
    obstacles = session.store.clear_identity(known)
    if obstacles:
        raise OperationRefused(f"refused: {names(obstacles)} appeared in the meantime. The identity was not changed")
    return ["members", "master", "heartbeats", "identity"]
