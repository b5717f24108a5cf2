"""Rules for a member whose disk hangs or fails.

If that lasts and the others can serve without it, `set_aside.py` stops its broker until the disk works again.
`why_not_stopped` has the exceptions. The reason to stop it is that, while it runs, its peers wait for it whenever a
queue is declared.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.actions import AbortBroker
from rmqcluster.cluster.core.disk import HANG_SECONDS, DiskState
from rmqcluster.cluster.core.hosts import host_name
from rmqcluster.cluster.core.model import Announcement, Observation
from rmqcluster.cluster.core.records import DISK_FAILED
from rmqcluster.cluster.rules.engine import Outcome, Rule, section, settled
from rmqcluster.cluster.rules.shared import broker_up, membership_confirmed, unregister

# How long a disk must at least be the only one that fails. This allows for two probes, because disks that stall
# or recover together are noticed up to one probe apart.
ALONE_SECONDS = 10.0


def disk_unusable(o: Observation) -> bool:
    """Tell whether the probe has found that this disk hangs or fails."""
    return o.disk_health is not None and o.disk_health.is_unusable


def fails_alone(o: Observation) -> bool:
    """Tell whether this disk is unusable while a majority of the members serves on disks that are known to work."""
    if not disk_unusable(o) or o.disk.marker is None:
        return False
    members = o.disk.marker.members
    views = {
        node: peer.view
        for node, peer in evidence.others(o).items()
        if node in members and _serves_on_sound_disk(peer) and peer.view is not None
    }
    # A peer's last announcement outlives it, so it counts only while the others see it running.
    sound = [node for node in views if all(node in view.running for view in views.values())]
    return len(sound) >= evidence.majority_of(len(members))


def _serves_on_sound_disk(peer: Announcement) -> bool:
    is_sound = peer.disk_health is not None and peer.disk_health.state == DiskState.OK
    return is_sound and peer.mutual is True and not peer.drained


def alone_for_long(o: Observation) -> bool:
    """Tell whether `fails_alone` has been true for long enough to stop the broker.

    An error is clear evidence, so a short time is enough. A disk that only hangs gets the whole grace period, counted
    from the start of the write that hangs.
    """
    has_failed = o.disk_health is not None and o.disk_health.state == DiskState.FAILED
    seconds = ALONE_SECONDS if has_failed else max(ALONE_SECONDS, o.policy.grace_seconds - HANG_SECONDS)
    return o.fails_alone_since is not None and o.waited(o.fails_alone_since, seconds)


def stop_allowed(o: Observation) -> bool:
    """Tell whether the broker may be stopped because of its disk."""
    return not why_not_stopped(o)


def why_not_stopped(o: Observation) -> str:
    """Return why the broker may not be stopped because of its disk, or "" if it may."""
    if not o.policy.set_aside:
        return "RMQCLUSTER_SET_ASIDE is off"
    if not o.policy.frozen_seconds:
        return "RMQCLUSTER_FROZEN_SECONDS is 0"
    if o.store is None:
        return "Redis is unreachable"
    if o.store.paused is not None:
        return "automatic actions are paused"
    return "" if fails_alone(o) else "no majority is known to serve on sound disks"


def wait_for_disk(o: Observation) -> Outcome:
    """Unregister this member, and keep its broker down until the disk works again."""
    return Outcome(unregister(o), f"{o.disk_health}; the broker boots when it works again", DISK_FAILED)


def stop_for_disk(o: Observation) -> Outcome:
    """Close the broker's connections and kill it, so that its peers no longer wait for it."""
    place = f" (host {host_name(o.host)})" if o.host else ""
    text = f"{o.me}{place}: {o.disk_health}. Its broker is stopped until it works again"
    return Outcome((AbortBroker(text),), text, DISK_FAILED)


def report_disk(o: Observation) -> Outcome:
    """Leave the broker running, and report the disk's state and whether the broker will be stopped."""
    obstacle = why_not_stopped(o)
    outlook = f"the broker is not stopped, because {obstacle}" if obstacle else "the broker is stopped if that lasts"
    return Outcome(text=f"{o.disk_health}; {outlook}", state=DISK_FAILED)


# fmt: off
RULES = settled(*section(disk_unusable,
    Rule(638, (broker_up, membership_confirmed), report_disk, "a stall may pass, or have a common cause"),
))
