"""A planned change that is under way, and what an upgrade leaves to do."""

from collections.abc import Iterator

from rmqcluster.commands import FINALIZE
from rmqcluster.core.differences import VERSIONS_DIFFER, by_node, differences
from rmqcluster.status.format import shown
from rmqcluster.status.picture import Note, Picture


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
    if pending := picture.pending_flags:
        ready = picture.change is None and all(member.proven and member.takes_clients for member in picture.members)
        do = f"{FINALIZE}, to end the upgrade" if ready and not picture.is_adopting else ""
        yield Note(f"feature flags not enabled yet: {', '.join(sorted(pending))}", do=do, harmless=True)
