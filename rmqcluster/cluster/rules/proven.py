"""Rules for a member whose broker boots or runs. It serves while it and a majority of the members list each other.

These rules also help a boot that is stuck, stop a broker that the cluster has forgotten, and write a marker for data
that rmqcluster did not create. A volume is *foreign* if it belongs to another cluster. A forgotten or foreign broker is
stopped only once its peers' brokers confirm that directly. On the word of Redis alone, it keeps running, and is held
once ready.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.actions import EndOperation, KillBroker, LoadTables, RaiseEpoch, StopBroker, WriteMarker
from rmqcluster.cluster.core.mnesia import APART, STANDING, have_waited, missed_with_joiners, patience_seconds
from rmqcluster.cluster.core.model import Observation, Purpose, Stage
from rmqcluster.cluster.core.operations import LATE, ON_A_SERVING_BROKER, OperationKind
from rmqcluster.cluster.core.records import NO_MAJORITY
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.rules.engine import Outcome, Rule, section, settled
from rmqcluster.cluster.rules.shared import (
    STANDING_SECONDS,
    broker_ready,
    broker_starting,
    cluster_name,
    foreign_or_forgotten,
    found_for,
    has_member_data,
    hold_outsider,
    membership_confirmed,
    name_taken,
    owner_proven_dead,
    perform,
    tables_checked_lately,
    take_name,
    under_way,
    unmarked,
    unregister,
)

APART_SECONDS = 60.0  # how long a booting broker may need to reach the metadata of peers that run


def forgotten_confirmed(o: Observation) -> bool:
    """Tell whether the peers' brokers, asked directly, confirm that they no longer list this member.

    That happens if it was forgotten while it was down or suspended.
    """
    return evidence.membership_confirmed(o) is not True and evidence.forgotten_by_brokers(o)


def may_wait_for_ever(o: Observation) -> bool:
    """Tell whether a starting broker may be stuck, and a check of its Mnesia tables is due.

    It may be stuck if it has been booting with its data for a long time, or has stopped its application.
    """
    has_stopped = o.broker.was_ready and o.waited(o.broker.since, STANDING_SECONDS)
    boots_for_long = o.broker.purpose is Purpose.DATA and o.waited(o.broker.since, patience_seconds(o))
    return (has_stopped or boots_for_long) and not tables_checked_lately(o) and o.busy is None


def application_stopped(o: Observation) -> bool:
    """Tell whether the broker was up, has stopped its RabbitMQ application, and will not start it again by itself.

    `pause_minority` stops the application, and starts it again when the peers are back. On 3.10.8 that start was seen
    to fail for good (`incompatible_feature_flags`), which left the VM alive and silent, and the peers waiting for it.
    """
    return o.broker.was_ready and found_for(o, STANDING, 0.0)


def cut_off_from_peers(o: Observation) -> bool:
    """Tell whether the broker boots with its data or resumes, but its Mnesia does not connect to peers that run.

    Two brokers that merge their schemas while a third one dies may wait for each other forever. This was seen once on
    3.10.8, when a broker was killed just after another had come back.
    """
    has_data = o.broker.purpose is Purpose.DATA or o.broker.was_ready
    return has_data and found_for(o, APART, APART_SECONDS) and _peers_run(o)


def _peers_run(o: Observation) -> bool:
    """Tell whether any peer's broker sees a majority."""
    return any(view.sees_majority() for view in evidence.peer_views(o).values())


def adoptable(o: Observation) -> bool:
    """Tell whether RabbitMQ's own id of the cluster has been read, which `adopt` needs for the marker."""
    return o.broker.broker_cluster_id is not None


def not_all_heard(o: Observation) -> bool:
    """Tell whether too few brokers have answered to decide whether this node is a member."""
    return evidence.membership_confirmed(o) is None


def maintenance_requested_late(o: Observation) -> bool:
    """Tell whether the requested maintenance was already old when it was first read, so it may have been done."""
    return maintenance_requested(o) and evidence.operation_read_late(o)


def maintenance_requested(o: Observation) -> bool:
    """Tell whether a drain, revive or retirement of this member is requested, and it can begin now."""
    operation = evidence.operation_on_me(o, *ON_A_SERVING_BROKER)
    return operation is not None and operation.id not in o.handled and o.busy is None


def retires(o: Observation) -> bool:
    """Tell whether this supervisor is carrying out its member's retirement."""
    return o.busy == OperationKind.RETIRE


def wait_to_be_forgotten(o: Observation) -> Outcome:
    """Unregister this retiring member, and wait while the others forget it."""
    return Outcome(unregister(o), "it retires: its application has stopped, and the members forget it", "stopping")


def refuse_late(o: Observation) -> Outcome:
    """Refuse an operation that may have been carried out already."""
    return Outcome((EndOperation(under_way(o), "refused", LATE, code=Code.LATE),), LATE, "member")


def restart_stopped(o: Observation) -> Outcome:
    """Kill a broker whose application has stopped for good, so that it boots again."""
    text = "the broker stopped its application and will not start it again: it is restarted"
    return Outcome((KillBroker(text),), text, "booting")


def restart_cut_off(o: Observation) -> Outcome:
    """Kill a broker that does not reach its peers' metadata, so that it boots again."""
    text = "the broker boots without reaching the metadata of its running peers: it is restarted"
    return Outcome((KillBroker(text),), text, "booting")


def stop_outsider(o: Observation) -> Outcome:
    """Stop the broker and hold the node, because its volume is foreign or forgotten."""
    hold = hold_outsider(o)
    return Outcome((StopBroker(hold.text),), hold.text, hold.state, hold.held)


def report_duplicate(o: Observation) -> Outcome:
    """Report that another supervisor uses this node name. The broker keeps running."""
    return Outcome(
        text=f"another instance sends heartbeats under the name {o.me}: this one sends none; stop the other one",
        state="twin",
    )


def load_tables(o: Observation) -> Outcome:
    """Check the Mnesia tables. If they have waited long enough, also load them from this disk where that is safe."""
    waiting = wait_for_boot(o)
    return Outcome((LoadTables(missed_with_joiners(o) if have_waited(o) else {}),), waiting.text, waiting.state)


def wait_for_boot(o: Observation) -> Outcome:
    """Wait for a starting or paused broker, and say what it is waiting for."""
    broker_report = f"; it reports: {o.broker.waits_for}" if o.broker.waits_for else ""
    if o.broker.purpose is Purpose.DATA or evidence.stage(o) is Stage.MEMBER:
        missing = sorted(set(o.disk.marker.members if o.disk.marker else ()) - {o.me} - set(evidence.peer_views(o)))
        missing_report = f"; it needs a majority, not heard: {', '.join(missing)}" if missing else ""
        if o.broker.was_ready:
            text = "the broker paused because it sees no majority; it resumes when it sees one"
            return Outcome(text=f"{text}{missing_report}{broker_report}", state=NO_MAJORITY)
        return Outcome(text=f"the broker boots with its own data{missing_report}{broker_report}", state="booting")
    state = "joining" if o.broker.target else "founding"
    return Outcome(text=f"the broker boots ({o.broker.purpose}){broker_report}", state=state)


def adopt(o: Observation) -> Outcome:
    """Write a marker for data that has none, which records that its adoption is pending.

    The cluster id is the one that other members already announce, or else RabbitMQ's own.
    """
    announced_ids = sorted(
        {
            peer.cluster_id
            for node, peer in evidence.others(o).items()
            if peer.cluster_id and o.view and node in o.view.members
        }
    )
    cluster_id = announced_ids[0] if announced_ids else o.broker.broker_cluster_id
    assert cluster_id is not None, "guarded by adoptable"
    text = f"data without our marker: a member of cluster {cluster_name(cluster_id)}, which is left as it is"
    return Outcome((WriteMarker(cluster_id, Stage.MEMBER, 0, adopting=True),), text, "member")


def report_unmarked(o: Observation) -> Outcome:
    """Report that data without a marker is not confirmed as a member's yet, and say what would help."""
    listed = sorted(o.view.members) if o.view is not None else []
    advice = "start the other members, with the same Erlang cookie"
    code = None
    if 0 < len(listed) < o.policy.majority:
        odd_size = len(listed) if len(listed) % 2 else len(listed) + 1
        advice = f"set RMQCLUSTER_SIZE={odd_size}, if these are all"
        code = Code.FIXABLE
    return Outcome(
        text=f"data that rmqcluster did not create: its broker lists {', '.join(listed) or 'unknown'}. It is ready "
        f"once a majority of {max(o.policy.size, len(listed))} list each other: {advice}",
        state="unproven",
        code=code,
    )


def ask_peers(o: Observation) -> Outcome:
    """Wait until the membership can be decided, and name the brokers that have not answered."""
    unheard = (
        "my own broker" if o.view is None else ", ".join(sorted(o.view.members - {o.me} - set(evidence.peer_views(o))))
    )
    return Outcome(text=f"the broker runs; its membership is not confirmed yet, not heard: {unheard}", state="unproven")


def unproven(o: Observation) -> Outcome:
    """Report that the broker runs, but is not a confirmed member."""
    return Outcome(
        text="the broker runs, but it and a majority of the members do not list each other", state="unproven"
    )


def steady(o: Observation) -> Outcome:
    """Keep serving as a member, and record the epoch from Redis on the disk if it has risen."""
    disk_is_behind = o.store is not None and o.store.epoch > o.disk.epoch_high
    state = "drained" if o.drained else "member"
    return Outcome((RaiseEpoch(o.store.epoch),) if disk_is_behind and o.store is not None else (), state=state)


# fmt: off
RULES = (
    Rule(602, (name_taken, owner_proven_dead), take_name, "the last owner of this name is dead"),
    Rule(603, (broker_starting, retires), wait_to_be_forgotten, "of two members, one leaves only with its own vote"),
    Rule(604, (broker_ready, name_taken), report_duplicate, "one name, one live instance"),
    *section(broker_starting,
        Rule(605, (application_stopped,), restart_stopped,
             "it does not recover by itself, and its peers may wait for it"),
        Rule(606, (has_member_data, foreign_or_forgotten, forgotten_confirmed), stop_outsider,
             "it would wait forever for peers whose brokers do not list it"),
        Rule(607, (cut_off_from_peers,), restart_cut_off, "it would wait forever for peers that run; its data stays"),
        Rule(609, (may_wait_for_ever,), load_tables,
             "a majority of the disks has all that was committed: it need not wait for the others"),
        Rule(610, (), wait_for_boot, "the broker reports when it is ready"),
    ),
    Rule(620, (unmarked, broker_ready, membership_confirmed, adoptable), adopt,
         "an existing cluster is joined as it is; its adoption waits for the operator"),
    Rule(628, (broker_ready, membership_confirmed, maintenance_requested_late), refuse_late,
         "a request is carried out once: Redis may have been restored with an old copy of it"),
    *settled(
        *section(broker_ready,
            Rule(630, (membership_confirmed, maintenance_requested), perform,
                 "the operator requested it, and this member's supervisor carries it out"),
            Rule(640, (membership_confirmed,), steady, "confirmed member"),
            Rule(643, (has_member_data, forgotten_confirmed), stop_outsider,
                 "the peers' brokers do not list it: no client may connect, its data stays"),
            Rule(644, (has_member_data, foreign_or_forgotten), hold_outsider,
                 "two clusters must never mix, and only an operator may give up data"),
            Rule(646, (unmarked,), report_unmarked, "data that rmqcluster did not create has to be proven"),
            Rule(650, (not_all_heard,), ask_peers, "unknown is not false"),
        ),
        Rule(690, (), unproven, "local health does not prove membership"),
    ),
)
