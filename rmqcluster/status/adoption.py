"""A cluster that rmqcluster did not found: who is still to be converted, and the consent that is awaited."""

from collections.abc import Iterator

from rmqcluster.commands import ADOPT
from rmqcluster.status.format import names
from rmqcluster.status.picture import Note, Picture


def pending(picture: Picture) -> Iterator[Note]:
    if not picture.is_adopting:
        return
    do = f"{ADOPT} (on Swarm: rmqcluster swarm adopt) shows what would change, and asks"
    if left := sorted(picture.unconverted):
        do = f"convert {names(left, ', then ')} (first: rmqcluster wait --whole); then {do}"
        yield Note(f"not converted yet: {names(left)}", harmless=True, essential=True)
    reason = "ADOPTION PENDING: rmqcluster did not found this cluster, and changes no account, queue or replica"
    yield Note(reason, do=do, harmless=True, essential=True)
