"""A broker that is down with data on its disk: it boots, unless that data may be worthless or harmful."""

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import ExitProcess
from rmqcluster.cluster.core.model import DiskKind, Observation, Stage
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import (
    boot_with_data,
    broker_down,
    has_member_data,
    unmarked,
    unregister,
    was_a_member,
)
from rmqcluster.errors import ExitCode

PEERS_WORD_SECONDS = 6.0  # as long as the supervisors of two silent hosts take
FIRST_WORD_SECONDS = 3.0  # above the longest that Redis may take for one reply


def restart_delay_seconds(o: Observation) -> float:
    """How long after its last unexpected exit the broker may restart: at once, then 1, 2, 4 … 30 s."""
    ends = len(o.broker.exits)
    return 0.0 if ends <= 1 else float(min(2 ** (ends - 2), 30))


def first_answer_due(o: Observation) -> bool:
    """Redis has returned neither a reading nor an error yet, or, without Redis, not every peer has answered."""
    if o.store is not None or o.waited(o.started_at, PEERS_WORD_SECONDS):
        return False
    peers = {n for n, _ in o.disk.marker.supervisors} - {o.me} if o.disk.marker is not None else set()
    return not peers <= o.peer_disks.keys() or not (o.store_trouble or o.waited(o.started_at, FIRST_WORD_SECONDS))


def broken_configuration(o: Observation) -> bool:
    return bool(o.broker.exits) and o.broker.exits[-1].configuration


def backing_off(o: Observation) -> bool:
    return bool(o.broker.exits) and not o.waited(o.broker.exits[-1].at, restart_delay_seconds(o))


def founding_was_committed(o: Observation) -> bool:
    return o.disk.kind is DiskKind.UNCOMMITTED and e.stage(o) is Stage.FOUNDING and e.is_committed(o)


def unproven_data(o: Observation) -> bool:
    """A founding or join that began here and whose outcome this disk does not know."""
    return o.disk.kind is DiskKind.UNCOMMITTED


def reading_predates_exit(o: Observation) -> bool:
    """Is the newest reading older than my broker's exit? A process that was paused resumes with one like that."""
    return o.store is not None and o.store.at < o.broker.since


def join_may_have_succeeded(o: Observation) -> bool:
    """A joiner's data that members list or may list, or that had peers in the cluster that is committed or claimed now.

    The founder may have counted on this disk already: its majority must not be emptied again. One that proven members
    do not list, and nobody else, was forgotten before it became a member; an announcement may be older than its join.
    """
    newer = o.waited(max(o.started_at, o.broker.since), o.policy.ttl_seconds + o.policy.heartbeat_seconds)
    if newer and e.unlisted_by(o) and not e.listed_by(o):
        return False
    uncommitted = o.disk.kind is DiskKind.UNCOMMITTED and e.stage(o) is Stage.JOINING and not o.strayed
    current = e.is_committed(o) or (o.store is not None and e.target_cluster_id(o) == o.disk.cluster_id)
    listed = bool(e.listed_by(o)) or not e.all_said_whom_they_list(o)
    return uncommitted and (listed or (current and (e.was_in_company(o) or not newer)))


def wait_for_first_answer(o: Observation) -> Outcome:
    return Outcome(text="own data: asking Redis first whether a member objects to this disk", state="starting")


def exit_configuration(o: Observation) -> Outcome:
    reason = o.broker.exits[-1].reason
    return Outcome((ExitProcess(ExitCode.CONFIGURATION, reason),), reason, "failed")


def wait_for_backoff(o: Observation) -> Outcome:
    last = o.broker.exits[-1]
    left = restart_delay_seconds(o) - (o.now - last.at)
    return Outcome(unregister(o), f"broker exited: {last.reason}; restarts in {left:.0f} s", "crashed")


def read_again(o: Observation) -> Outcome:
    return Outcome(text="the broker exited: asking Redis for the outcome of its founding or join", state="waiting")


# fmt: off
RULES = section(broker_down,
    Rule(310, (was_a_member, first_answer_due), wait_for_first_answer,
         "peers that could object to this disk are asked first; Redis need not answer"),
    Rule(320, (broken_configuration,), exit_configuration, "the broker fails the same way until a file changes"),
    Rule(330, (backing_off,), wait_for_backoff, "a broker that dies at once is not restarted in a tight loop"),
    Rule(340, (has_member_data,), boot_with_data, "RabbitMQ rejoins by itself; Redis is not needed"),
    Rule(350, (unmarked,), boot_with_data, "rmqcluster did not create this data: boot, then ask the peers"),
    Rule(355, (unproven_data, reading_predates_exit), read_again, "others may have counted on this disk since then"),
    Rule(360, (founding_was_committed,), boot_with_data, "the founding was committed before the crash"),
    Rule(370, (join_may_have_succeeded,), boot_with_data, "the members list this node: it may have joined"),
)
