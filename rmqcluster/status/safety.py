"""Whether a member may be stopped now.

Only redundancy counts. Sizes, versions, accounts and alarms do not, as a restart may be what fixes them.
"""

from collections.abc import Iterator

from rmqcluster.core.model import BrokerPhase
from rmqcluster.core.operations import in_words
from rmqcluster.status.checks import store_trouble
from rmqcluster.status.format import name, shown
from rmqcluster.status.members import known_views
from rmqcluster.status.model import MemberStatus
from rmqcluster.status.operations import uninspected
from rmqcluster.status.picture import Picture

NOT_CAUGHT_UP = "the monitor has not yet seen all replicas caught up"


def lacking(picture: Picture) -> str:
    """Why no member may be stopped; "" when all that the brokers list serve, and all replicas have caught up."""
    return next(_obstacles(picture), "")


def _obstacles(picture: Picture) -> Iterator[str]:
    if picture.sources.store is None:
        yield store_trouble(picture)
    if not picture.listed:
        yield "no broker lists any member"
    for member in picture.members:
        if member.node in picture.listed and (why := _not_serving(picture, member)):
            yield shown(f"{member.node} {why}")
    for node, view in sorted(known_views(picture.sources).items()):
        for other in sorted(picture.listed - view.running):
            yield f"{name(node)} does not see {name(other)}"
    if picture.operation is not None:
        yield f"an operation is under way: {shown(in_words(picture.operation), 200)}"
    yield from (note.reason for note in uninspected(picture))
    # The lease holder names the instances only after an inspection that began when all of them served.
    inspected = picture.coordinator.whole if picture.coordinator is not None else frozenset()
    if not all(
        (said := picture.said(node)) and said.instance in inspected for node in picture.listed - picture.unconverted
    ):
        yield NOT_CAUGHT_UP


def _not_serving(picture: Picture, member: MemberStatus) -> str:
    said = picture.said(member.node)
    if member.held is not None:
        return f"is held: {member.held}"
    if not (member.serves and member.takes_clients):
        return f"does not serve: {member.state or 'its state is unknown'}"
    if member.node in picture.unconverted:
        return ""
    if said is None or not member.proven:
        return "is not confirmed and registered"
    return "" if said.broker is BrokerPhase.READY and said.view is not None else "has a broker that does not answer"
