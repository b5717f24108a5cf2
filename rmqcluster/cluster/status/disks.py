"""Disks that hang, fail or are slow, as their members' probes find them."""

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
    for member in picture.members:
        node = member.node
        said = picture.said(node)
        health = said.disk_health if said is not None else None
        if said is None or health is None or health.state == DiskState.OK:
            continue
        place = f"{node}{picture.place(node)}"
        if remedy := _REMEDIES.get(health.shortage or ""):
            do: str = steps(remedy.format(place), "restart that member if it does not recover then")
            yield Note(in_full(f"{place}: {health}"), do=do, essential=True)
            continue
        if health.state == DiskState.UNKNOWN:
            do = f"check that the volume of {place} is mounted, has space and quota, and belongs to the broker's user"
            if said.broker is BrokerPhase.READY:  # one that is down has its own reason
                yield Note(in_full(f"{place}: {health}"), do=do, essential=True)
            continue
        if not health.is_unusable:
            do = f"check the load on the disk of {node}: it delays confirms whenever another member is away"
            yield Note(in_full(f"WARN {place}: {health}"), do=do, harmless=True, essential=True, is_warning=True)
            continue
        if said.broker in (BrokerPhase.STARTING, BrokerPhase.READY):
            then = f"the broker of {node} is stopped only if a majority serves on sound disks"
        else:
            then = f"the broker of {node} stays down, and boots by itself when its disk works again"
        yield Note(
            in_full(f"{node} DISK FAILED{picture.place(node)}: {health}"),
            then,
            f"repair the storage of {place}; dmesg there may say why it fails. See docs/disks.md",
            essential=True,
        )
