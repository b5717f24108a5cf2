"""Observations and announcements of a cluster that was made by hand, while its adoption is pending."""

from dataclasses import replace

from rmqcluster.cluster.core.model import Disk, Marker, Stage
from tests.support.builders.rule_builder import ID, A, B, C, member

ADOPTING = Disk(True, Marker(ID, Stage.MEMBER, 0, members=(A, B, C), adopting=True), 1)


def converted(node, **changes):
    known = {"adopting": True, "operations": frozenset({"adopt"}), "wanted": "as configured"}
    return member(node, **{**known, **changes})


def pending(o):
    """The same observation, before consent."""
    said = {node: replace(one, adopting=True) for node, one in o.store.announcements.items()}
    marker = replace(o.disk.marker, adopting=True)
    return o.but(disk=replace(o.disk, marker=marker), store=replace(o.store, announcements=said))
