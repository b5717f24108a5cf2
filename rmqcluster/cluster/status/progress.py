"""The status check for copies of replicas and long boots."""

from collections.abc import Iterator

from rmqcluster.base.commands import Advice, Command
from rmqcluster.cluster.core.progress import COPY
from rmqcluster.cluster.status.format import name
from rmqcluster.cluster.status.picture import Note, Picture
from rmqcluster.cluster.status.progress_text import progress_line


def notes(picture: Picture) -> Iterator[Note]:
    """Report how far each copy and boot has come. Other checks decide what the missing replicas or member mean."""
    for work in picture.progress:
        node = name(work.node)
        outlook = ""
        advice = ""
        if work.kind == COPY and not picture.alarms and not picture.majority_lost:
            if work.is_stalled:
                advice = Advice(f"check the disk and the network of {node}, and its log: ", Command(f"logs {node}"))
            elif work.worked_seconds:
                outlook = f"the copy to {node} continues by itself"
        yield Note(progress_line(work), outlook, advice, harmless=True, essential=True)
