"""Status checks for planned states: a rollout that runs or has stopped, an unfinished upgrade, and a pending adoption.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.commands import ADOPT, FINALIZE, Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.differences import VERSIONS_DIFFER, by_node, differences
from rmqcluster.cluster.core.queues.plugin_data import DRAIN, MANUAL, PluginData, why_not_migrate
from rmqcluster.cluster.core.versions import KHEPRI
from rmqcluster.cluster.status.format import in_full, names, shown
from rmqcluster.cluster.status.incidents.changes import FINISH_ROLLOUT
from rmqcluster.cluster.status.picture import Note, Picture


def change(picture: Picture) -> Iterator[Note]:
    """Report the planned change that is under way, and the member that it has taken out of service.

    That member is expected to be away, but it still degrades the cluster, because its redundancy is missing.
    """
    if picture.change is None:
        return
    # A `harmless` note does not degrade the verdict, and an `essential` one is never left out for brevity.
    yield Note(f"CHANGE {shown(picture.change.text)}", "the change continues", harmless=True, essential=True)
    for member in picture.members:
        # A held member is reported by another check, and one that serves again needs no note.
        if picture.is_restarted(member.node) and member.held is None and not (member.proven and member.takes_clients):
            reason = f"{member.node} is out of service for this change: {member.state or 'state unknown'}"
            # A node that no broker lists, such as one that is being added, takes no redundancy away.
            yield Note(reason, harmless=member.node not in picture.listed)


def unfinished(picture: Picture) -> Iterator[Note]:
    """Report a rollout that has stopped half-way. Other checks report what it has left out of service."""
    if picture.unfinished_rollout is not None:
        reason = f"UNFINISHED {picture.unfinished_rollout}"
        yield Note(reason, do=FINISH_ROLLOUT, harmless=True, essential=True, is_last_resort=True)


def versions(picture: Picture) -> Iterator[Note]:
    """Report mixed RabbitMQ versions, restarts that an upgrade needs, and feature flags that are yet to be enabled."""
    store = picture.sources.store
    reported = differences(store.announcements.values() if store else ())
    # If the members' differing settings are already explained by their versions, that note is enough.
    if len(set(picture.versions.values())) > 1 and not any(difference.of_versions for difference in reported):
        advice = "" if picture.change else "finish the upgrade, so that all members run the same RabbitMQ"
        yield Note(shown(f"{VERSIONS_DIFFER} ({by_node(picture.versions)})"), do=advice, harmless=True)
    yield from _pending_restarts(picture)
    if flags := picture.pending_flags:
        all_serve = picture.change is None and all(member.proven and member.takes_clients for member in picture.members)
        advice = _finalizing(flags, picture.plugin_data) if all_serve and not picture.is_adopting else ""
        yield Note(f"feature flags not enabled yet: {', '.join(sorted(flags))}", do=advice, harmless=True)
        if KHEPRI in flags and picture.plugin_data and any(table.rows for table in picture.plugin_data.unmigrated):
            yield Note(in_full(why_not_migrate(picture.plugin_data)), harmless=True)


def _pending_restarts(picture: Picture) -> Iterator[Note]:
    """Warn of the members whose RabbitMQ was replaced while they ran."""
    store = picture.sources.store
    announcements = store.announcements.values() if store else ()
    installed = {member.node: member.pending_version for member in announcements if member.pending_version}
    if installed:
        reason = shown(f"WARN RESTART PENDING: another RabbitMQ was installed ({by_node(installed)})")
        advice = (
            ""
            if picture.change
            else f"restart {names(sorted(installed), ', then ')}: see docs/hosts.md#patch-the-hosts"
        )
        yield Note(reason, do=advice, harmless=True, essential=True, is_warning=True)


def _finalizing(flags: frozenset[str], data: PluginData | None) -> str:
    """Advise how to enable the pending flags. The move to Khepri is advised only if it is known to lose nothing."""
    if KHEPRI not in flags or (data is not None and not why_not_migrate(data)):
        return Advice("to end the upgrade: ", FINALIZE)
    if data is None or not any(table.rows for table in data.unmigrated):
        return Advice("see whether the upgrade can be ended without a loss: ", Command("finalize --plan"))
    if flags - {KHEPRI}:
        return Advice("to enable the other flags: ", Command("finalize --keep-mnesia"))
    # Only Khepri's flag is left, and the move would delete rows of a plugin's Mnesia table. `DRAIN` says how to empty
    # that table, and has nothing to do with draining a member.
    return f"before the move to Khepri, {DRAIN}: see {MANUAL}"


def pending(picture: Picture) -> Iterator[Note]:
    """Report that the cluster's adoption is pending, and which members still run without a supervisor."""
    if not picture.is_adopting:
        return
    advice = Advice("see what would change, and confirm it: ", ADOPT)
    # To convert a member is to restart it under a supervisor. `wait --whole` waits until every queue has all its
    # replicas, so that the next restart is safe.
    if unconverted := sorted(picture.unconverted):
        advice = steps(
            Advice(f"convert {names(unconverted, ', then ')}. Before each of them, run: ", Command("wait --whole")),
            advice,
        )
        yield Note(f"not converted yet: {names(unconverted)}", harmless=True, essential=True)
    reason = "ADOPTION PENDING: rmqcluster did not found this cluster, and changes no account, queue or replica"
    yield Note(reason, do=advice, harmless=True, essential=True)
