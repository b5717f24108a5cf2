"""What guards and advice share about the last ways out of a lost majority: `recover`, and a new start. Pure.

`recover` keeps only one disk, so its advice has to name every member that its guard wants stopped.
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


def start_again_empty(members: str) -> str:
    """Advise giving up the cluster. `members` names those whose volumes still belong to it."""
    return f"only if all data is gone for good, give {members} a new volume too, to start again empty"
