"""Works out which members stand in the way of `recover`, which keeps only one disk. Pure.

The command's guard and the advice to run it share this, so that the advice names every member that has to be stopped.
"""

from collections.abc import Mapping

from rmqcluster.cluster.core.disk import CLUSTER_DATA
from rmqcluster.cluster.core.evidence import newcomers
from rmqcluster.cluster.core.model import Announcement


def other_sound_disks(announcements: Mapping[str, Announcement], source: str) -> list[str]:
    """Return the nodes that are present with sound data, which continuing from `source` would give up.

    Those are members that `source` lists, and nodes that have joined since it last ran.
    """
    kept = announcements[source]
    listed = {
        node
        for node, peer in announcements.items()
        if node in kept.listed and peer.disk in CLUSTER_DATA and not peer.damage
    }
    return sorted((listed | newcomers(announcements, kept.cluster_id, kept.listed)) - {source})
