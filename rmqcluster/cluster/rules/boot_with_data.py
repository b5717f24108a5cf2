"""Rules for a broker that is down and has data on its disk: it boots, unless that data may be worthless or harmful.

Rules 320 and 330, for a broken configuration and the delay after an exit, also apply to a disk without data.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.base.text import listed
from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.actions import ExitProcess
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation, Stage
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.joining import meant_for_another_cluster
from rmqcluster.cluster.rules.shared import (
    boot_with_data,
    broker_down,
    unregister,
    was_a_member,
)
from rmqcluster.errors import ExitCode

# How long a first boot waits for the peers' supervisors. Asking two silent hosts takes this long.
PEERS_WORD_SECONDS = 6.0
FIRST_WORD_SECONDS = 3.0  # How long it waits for a first answer from Redis. This is longer than one reply may take.


def restart_delay_seconds(o: Observation) -> float:
    """Return how long the broker must wait after an unexpected exit: 0 s at first, then 1, 2, 4 and up to 30 s."""
    exit_count = len(o.broker.exits)
    return 0.0 if exit_count <= 1 else float(min(2 ** (exit_count - 2), 30))


def first_answer_due(o: Observation) -> bool:
    """Tell whether a supervisor that has just started should still wait for word about its disk.

    It waits a few seconds at most for a reading of Redis. Without one, it goes on early only if every peer's supervisor
    has answered, and Redis has returned an error or had its time.
    """
    if o.store is not None or o.waited(o.started_at, PEERS_WORD_SECONDS):
        return False
    peers = {node for node, _ in o.disk.marker.supervisors} - {o.me} if o.disk.marker is not None else set()
    return not peers <= o.peer_disks.keys() or not (o.store_trouble or o.waited(o.started_at, FIRST_WORD_SECONDS))


def broken_configuration(o: Observation) -> bool:
    """Tell whether the broker's last exit was caused by its configuration."""
    return bool(o.broker.exits) and o.broker.exits[-1].configuration


def backing_off(o: Observation) -> bool:
    """Tell whether the delay after the broker's last unexpected exit is still running."""
    return bool(o.broker.exits) and not o.waited(o.broker.exits[-1].at, restart_delay_seconds(o))


def founding_was_committed(o: Observation) -> bool:
    """Tell whether this disk is still marked as founding, although its cluster has been committed."""
    return o.disk.kind is DiskKind.UNCOMMITTED and evidence.stage(o) is Stage.FOUNDING and evidence.is_committed(o)


def unproven_data(o: Observation) -> bool:
    """Tell whether this disk holds a founding or a join, and does not record that it succeeded."""
    return o.disk.kind is DiskKind.UNCOMMITTED


def reading_predates_exit(o: Observation) -> bool:
    """Tell whether the newest reading of Redis is older than the broker's exit.

    A supervisor that was suspended resumes with such a reading.
    """
    return o.store is not None and o.store.at < o.broker.since


def join_may_have_succeeded(o: Observation) -> bool:
    """Tell whether this disk holds an unfinished join that may have succeeded, so that it must not be emptied.

    That is so if members list this node, or have not all said whom they list. It is also so if the node had peers in
    the cluster that is committed or claimed now, because the founder may have counted it towards its majority, even if
    its marker names another. It is never so once its broker was seen running outside the cluster (`o.strayed`).

    A node that confirmed members do not list, and nobody else does, was forgotten before it became a member. Such
    negative evidence counts only once the announcements must be newer than the join. A member whose broker does not run
    announces the list in its marker, which may be older than the join.
    """
    announcements_are_newer = evidence.was_read_after(
        o, max(o.started_at, o.broker.since), o.policy.ttl_seconds + o.policy.heartbeat_seconds
    )
    if announcements_are_newer and evidence.unlisted_by(o) and not evidence.listed_by(o):
        return False
    is_unfinished_join = o.disk.kind is DiskKind.UNCOMMITTED and evidence.stage(o) is Stage.JOINING and not o.strayed
    is_current_cluster = evidence.is_committed(o) or (
        o.store is not None and evidence.target_cluster_id(o) == o.disk.cluster_id
    )
    may_be_listed = bool(evidence.listed_by(o)) or evidence.arrived(o) or not evidence.all_said_whom_they_list(o)
    lists_may_be_old = not announcements_are_newer or _only_markers_list_members(o)
    return is_unfinished_join and (
        may_be_listed or (is_current_cluster and (evidence.was_in_company(o) or lists_may_be_old))
    )


def _only_markers_list_members(o: Observation) -> bool:
    """Tell whether a member's broker is booting, and no member's broker runs that could say whom it lists now."""
    members = [peer for peer in evidence.others(o).values() if peer.disk is DiskKind.DATA]
    return any(peer.broker is BrokerPhase.STARTING for peer in members) and all(peer.view is None for peer in members)


def wait_for_first_answer(o: Observation) -> Outcome:
    return Outcome(text="own data: asking Redis first whether a member objects to this disk", state="starting")


def exit_configuration(o: Observation) -> Outcome:
    """Exit with a configuration error, and give the broker's own reason."""
    reason = o.broker.exits[-1].reason
    return Outcome((ExitProcess(ExitCode.CONFIGURATION, reason),), reason, "failed")


def wait_for_backoff(o: Observation) -> Outcome:
    """Unregister this member, and wait until its broker may be restarted."""
    last_exit = o.broker.exits[-1]
    seconds_left = restart_delay_seconds(o) - (o.now - last_exit.at)
    return Outcome(unregister(o), f"broker exited: {last_exit.reason}; restarts in {seconds_left:.0f} s", "crashed")


def read_again(o: Observation) -> Outcome:
    """Wait for a reading of Redis that is newer than the broker's exit."""
    return Outcome(text="the broker exited: asking Redis for the outcome of its founding or join", state="waiting")


def wait_for_lists(o: Observation) -> Outcome:
    """Keep the data of a join into another founding without booting it, until it is known whether it is needed."""
    nodes = listed(tuple(sorted({*evidence.peers_without_list(o), *evidence.listed_by(o)})))
    text = f"it began to join another founding, and keeps that data while {nodes} may count on it"
    return Outcome(text=text, state="waiting")


# fmt: off
RULES = section(broker_down,
    Rule(310, (was_a_member, first_answer_due), wait_for_first_answer,
         "peers that could object to this disk are asked first; Redis need not answer"),
    Rule(320, (broken_configuration,), exit_configuration, "the broker fails the same way until a file changes"),
    Rule(330, (backing_off,), wait_for_backoff, "a broker that dies at once is not restarted in a tight loop"),
    Rule(340, (was_a_member,), boot_with_data, "RabbitMQ rejoins by itself; Redis is not needed"),
    Rule(355, (unproven_data, reading_predates_exit), read_again, "others may have counted on this disk since then"),
    Rule(360, (founding_was_committed,), boot_with_data, "the founding was committed before the crash"),
    Rule(365, (join_may_have_succeeded, meant_for_another_cluster), wait_for_lists,
         "data of another founding is kept unbooted while a peer may list this node"),
    Rule(370, (join_may_have_succeeded,), boot_with_data, "the members may count on this node: it may have joined"),
)
