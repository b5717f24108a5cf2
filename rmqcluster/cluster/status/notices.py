"""What degrades nothing, but asks for attention: a planned change, an upgrade, an adoption."""

from collections.abc import Iterator

from rmqcluster.base.commands import ADOPT, FINALIZE, Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import certificates
from rmqcluster.cluster.core.differences import VERSIONS_DIFFER, by_node, differences
from rmqcluster.cluster.core.queues.plugin_data import DRAIN, MANUAL, PluginData, why_not_migrate
from rmqcluster.cluster.core.risks import RiskKind
from rmqcluster.cluster.core.versions import KHEPRI, turned_off
from rmqcluster.cluster.status import risks
from rmqcluster.cluster.status.format import in_full, names, shown
from rmqcluster.cluster.status.picture import Note, Picture


def change(picture: Picture) -> Iterator[Note]:
    """The member that it restarts is expected to be away, but the redundancy is lost all the same."""
    if picture.change is None:
        return
    yield Note(f"CHANGE {shown(picture.change.text)}", "the change continues", harmless=True, essential=True)
    for member in picture.members:
        if picture.is_restarted(member.node) and member.held is None and not (member.proven and member.takes_clients):
            reason = f"{member.node} is out of service for this change: {member.state or 'state unknown'}"
            yield Note(reason, harmless=member.node not in picture.listed)


def versions(picture: Picture) -> Iterator[Note]:
    store = picture.sources.store
    reported = differences(store.announcements.values() if store else ())
    if len(set(picture.versions.values())) > 1 and not any(one.of_versions for one in reported):
        do = "" if picture.change else "finish the upgrade, so that all members run the same RabbitMQ"
        yield Note(shown(f"{VERSIONS_DIFFER} ({by_node(picture.versions)})"), do=do, harmless=True)
    for protections in sorted(set(map(turned_off, picture.versions.values())) - {""}):
        do = "update rmqcluster: see docs/versions.md"
        yield Note(f"WARN {protections}", do=do, harmless=True, essential=True, is_warning=True)
    if pending := picture.pending_flags:
        ready = picture.change is None and all(member.proven and member.takes_clients for member in picture.members)
        do = _finalizing(pending, picture.plugin_data) if ready and not picture.is_adopting else ""
        yield Note(f"feature flags not enabled yet: {', '.join(sorted(pending))}", do=do, harmless=True)
        if KHEPRI in pending and picture.plugin_data and any(table.rows for table in picture.plugin_data.unmigrated):
            yield Note(in_full(why_not_migrate(picture.plugin_data)), harmless=True)


def _finalizing(flags: frozenset[str], data: PluginData | None) -> str:
    """The move to Khepri is advised only where it is known to lose nothing."""
    if KHEPRI not in flags or (data is not None and not why_not_migrate(data)):
        return Advice("to end the upgrade: ", FINALIZE)
    if data is None or not any(table.rows for table in data.unmigrated):
        return Advice("see whether the upgrade can be ended without a loss: ", Command("finalize --plan"))
    if flags - {KHEPRI}:
        return Advice("to enable the other flags: ", Command("finalize --keep-mnesia"))
    return f"before the move to Khepri, {DRAIN}: see {MANUAL}"


def pending(picture: Picture) -> Iterator[Note]:
    if not picture.is_adopting:
        return
    do = Advice("see what would change, and confirm it: ", ADOPT)
    if left := sorted(picture.unconverted):
        do = steps(Advice(f"convert {names(left, ', then ')}. Before each of them, run: ", Command("wait --whole")), do)
        yield Note(f"not converted yet: {names(left)}", harmless=True, essential=True)
    reason = "ADOPTION PENDING: rmqcluster did not found this cluster, and changes no account, queue or replica"
    yield Note(reason, do=do, harmless=True, essential=True)


# Released names.
expiring = risks.notes
WARNING_DAYS = certificates.WARNING_DAYS[RiskKind.CERTIFICATE]
PUBLIC_WARNING_DAYS = certificates.WARNING_DAYS[RiskKind.PUBLIC_CERTIFICATE]
