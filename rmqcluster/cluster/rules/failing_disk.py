"""A disk that hangs or fails: its broker is stopped if the others can serve without it, and boots when it works again.

While that broker runs, its peers wait for it in every declaration of a queue.
"""

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import AbortBroker
from rmqcluster.cluster.core.disk import HANG_SECONDS, DiskState
from rmqcluster.cluster.core.hosts import host_name
from rmqcluster.cluster.core.model import Announcement, Observation
from rmqcluster.cluster.core.records import DISK_FAILED
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import broker_down, broker_up, membership_confirmed, unregister

# Two probes: disks that stall or recover together are noticed up to one probe apart.
ALONE_SECONDS = 10.0


def disk_unusable(o: Observation) -> bool:
    return o.disk_health is not None and o.disk_health.is_unusable


def fails_alone(o: Observation) -> bool:
    """My disk is unusable, and a majority of the members serves on disks that are known to be in order."""
    if not disk_unusable(o) or o.disk.marker is None:
        return False
    members = o.disk.marker.members
    sound = [node for node, said in e.others(o).items() if node in members and _serves_on_sound_disk(said)]
    return len(sound) >= e.majority_of(len(members))


def _serves_on_sound_disk(said: Announcement) -> bool:
    is_sound = said.disk_health is not None and said.disk_health.state == DiskState.OK
    return is_sound and said.mutual is True and not said.drained


def alone_for_long(o: Observation) -> bool:
    """An error is evidence. A disk that only hangs gets the whole grace period, counted from the write that waits."""
    has_failed = o.disk_health is not None and o.disk_health.state == DiskState.FAILED
    seconds = ALONE_SECONDS if has_failed else max(ALONE_SECONDS, o.policy.grace_seconds - HANG_SECONDS)
    return o.fails_alone_since is not None and o.waited(o.fails_alone_since, seconds)


def stop_allowed(o: Observation) -> bool:
    return not why_not_stopped(o)


def why_not_stopped(o: Observation) -> str:
    if not o.policy.frozen_seconds:
        return "RMQCLUSTER_FROZEN_SECONDS is 0"
    if o.store is None:
        return "Redis is unreachable"
    if o.store.paused is not None:
        return "automatic actions are paused"
    return "" if fails_alone(o) else "no majority is known to serve on sound disks"


def wait_for_disk(o: Observation) -> Outcome:
    return Outcome(unregister(o), f"{o.disk_health}; the broker boots when it works again", DISK_FAILED)


def stop_for_disk(o: Observation) -> Outcome:
    place = f" (host {host_name(o.host)})" if o.host else ""
    text = f"{o.me}{place}: {o.disk_health}. Its broker is stopped until it works again"
    return Outcome((AbortBroker(text),), text, DISK_FAILED)


def report_disk(o: Observation) -> Outcome:
    obstacle = why_not_stopped(o)
    then = f"the broker is not stopped, because {obstacle}" if obstacle else "the broker is stopped if that lasts"
    return Outcome(text=f"{o.disk_health}; {then}", state=DISK_FAILED)


# fmt: off
RULES = section(disk_unusable,
    Rule(221, (broker_down,), wait_for_disk, "no broker boots, and no data is judged, on a disk that does not work"),
    Rule(503, (broker_up, alone_for_long, stop_allowed), stop_for_disk,
         "it confirms nothing, and holds up declarations through all members"),
    Rule(638, (broker_up, membership_confirmed), report_disk, "a stall may pass, or have a common cause"),
)
