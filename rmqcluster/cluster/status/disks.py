"""The status check for disks that hang, fail, are slow or are full, as the members' own probes find them.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.disk import DiskState, Shortage
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.status.format import in_full
from rmqcluster.cluster.status.picture import Note, Picture

_REMEDIES: dict[str, str] = {
    Shortage.SPACE: "free space on the volume of {}",
    Shortage.INODES: "remove files that are not the broker's from the volume of {}; df -i there counts its inodes",
    Shortage.QUOTA: "raise the disk quota of the broker's user or directory on {}",
}


def notes(picture: Picture) -> Iterator[Note]:
    """Report each member whose disk is not in order. A slow disk is only a warning."""
    for member in picture.members:
        node = member.node
        announced = picture.said(node)
        health = announced.disk_health if announced is not None else None
        if announced is None or health is None or health.state == DiskState.OK:
            continue
        location = f"{node}{picture.place(node)}"
        if remedy := _REMEDIES.get(health.shortage or ""):
            advice: str = steps(remedy.format(location), "restart that member if it does not recover then")
            yield Note(in_full(f"{location}: {health}"), do=advice, essential=True)
            continue
        if health.state == DiskState.UNKNOWN:
            advice = (
                f"check that the volume of {location} is mounted, has space and quota, and belongs to the broker's user"
            )
            if announced.broker is BrokerPhase.READY:  # For a broker that is not up, another check reports the reason.
                yield Note(in_full(f"{location}: {health}"), do=advice, essential=True)
            continue
        if not health.is_unusable:
            advice = f"check the load on the disk of {node}: it delays confirms whenever another member is away"
            yield Note(in_full(f"WARN {location}: {health}"), do=advice, harmless=True, essential=True, is_warning=True)
            continue
        if announced.broker in (BrokerPhase.STARTING, BrokerPhase.READY):
            outlook = f"the broker of {node} is stopped only if a majority serves on sound disks"
        else:
            outlook = f"the broker of {node} stays down, and boots by itself when its disk works again"
        yield Note(
            in_full(f"{node} DISK FAILED{picture.place(node)}: {health}"),
            outlook,
            f"repair the storage of {location}; dmesg there may say why it fails. See docs/disks.md",
            essential=True,
        )
