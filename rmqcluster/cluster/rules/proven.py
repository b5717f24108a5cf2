"""A member's broker that boots or runs: it serves while both sides list each other."""

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import EndOperation, KillBroker, LoadTables, RaiseEpoch, StopBroker, WriteMarker
from rmqcluster.cluster.core.mnesia import APART, STANDING, have_waited, missed_with_joiners, patience_seconds
from rmqcluster.cluster.core.model import Observation, Purpose, Stage
from rmqcluster.cluster.core.operations import LATE, ON_A_SERVING_BROKER, OperationKind
from rmqcluster.cluster.core.records import NO_MAJORITY
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import (
    STANDING_SECONDS,
    broker_ready,
    broker_starting,
    cluster_name,
    foreign,
    forgotten,
    found_for,
    has_member_data,
    hold_foreign,
    hold_forgotten,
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
    """Forgotten while it was down or paused: the peers' brokers confirm it directly."""
    return e.membership_confirmed(o) is not True and e.forgotten_by_brokers(o)


def may_wait_for_ever(o: Observation) -> bool:
    """My broker may wait forever: it has been booting with its data for long, or has stopped its application."""
    stopped = o.broker.was_ready and o.waited(o.broker.since, STANDING_SECONDS)
    with_data = o.broker.purpose is Purpose.DATA and o.waited(o.broker.since, patience_seconds(o))
    return (stopped or with_data) and not tables_checked_lately(o) and o.busy is None


def application_stopped(o: Observation) -> bool:
    """My broker was up, has stopped its application, and nothing in it would start it again.

    `pause_minority` stops it like that and starts it again when the peers are back; on 3.10.8 that start was seen
    to fail for good (`incompatible_feature_flags`), with the VM alive and silent, and the peers waiting for it.
    """
    return o.broker.was_ready and found_for(o, STANDING, 0.0)


def cut_off_from_peers(o: Observation) -> bool:
    """My broker boots with its data, or resumes, and its Mnesia does not connect to running peers.

    Two that merge their schemas while a third one dies may wait for each other forever (seen once on 3.10.8, where a
    broker was killed as another one had just come back).
    """
    with_data = o.broker.purpose is Purpose.DATA or o.broker.was_ready
    return with_data and found_for(o, APART, APART_SECONDS) and _peers_run(o)


def _peers_run(o: Observation) -> bool:
    return any(view.sees_majority() for view in e.peer_views(o).values())


def adoptable(o: Observation) -> bool:
    return o.broker.broker_cluster_id is not None


def not_all_heard(o: Observation) -> bool:
    return e.membership_confirmed(o) is None


def maintenance_requested_late(o: Observation) -> bool:
    return maintenance_requested(o) and e.operation_read_late(o)


def maintenance_requested(o: Observation) -> bool:
    found = e.operation_on_me(o, *ON_A_SERVING_BROKER)
    return found is not None and found.id not in o.handled and o.busy is None


def retires(o: Observation) -> bool:
    return o.busy == OperationKind.RETIRE


def wait_to_be_forgotten(o: Observation) -> Outcome:
    return Outcome(unregister(o), "it retires: its application has stopped, and the members forget it", "stopping")


def refuse_late(o: Observation) -> Outcome:
    return Outcome((EndOperation(under_way(o), "refused", LATE, code=Code.LATE),), LATE, "member")


def restart_stopped(o: Observation) -> Outcome:
    text = "the broker stopped its application and will not start it again: it is restarted"
    return Outcome((KillBroker(text),), text, "booting")


def restart_cut_off(o: Observation) -> Outcome:
    text = "the broker boots without reaching the metadata of its running peers: it is restarted"
    return Outcome((KillBroker(text),), text, "booting")


def stop_foreign(o: Observation) -> Outcome:
    held = hold_foreign(o)
    return Outcome((StopBroker(held.text),), held.text, held.state, held.held)


def stop_forgotten(o: Observation) -> Outcome:
    held = hold_forgotten(o)
    return Outcome((StopBroker(held.text),), held.text, held.state, held.held)


def report_duplicate(o: Observation) -> Outcome:
    return Outcome(
        text=f"another instance sends heartbeats under the name {o.me}: this one sends none; stop the other one",
        state="twin",
    )


def load_tables(o: Observation) -> Outcome:
    """Check the tables, and load those that have waited for a minute."""
    waits = wait_for_boot(o)
    return Outcome((LoadTables(missed_with_joiners(o) if have_waited(o) else {}),), waits.text, waits.state)


def wait_for_boot(o: Observation) -> Outcome:
    said = f"; it reports: {o.broker.waits_for}" if o.broker.waits_for else ""
    if o.broker.purpose is Purpose.DATA or e.stage(o) is Stage.MEMBER:
        missing = sorted(set(o.disk.marker.members if o.disk.marker else ()) - {o.me} - set(e.peer_views(o)))
        whom = f"; it needs a majority, not heard: {', '.join(missing)}" if missing else ""
        if o.broker.was_ready:
            text = "the broker paused because it sees no majority; it resumes when it sees one"
            return Outcome(text=f"{text}{whom}{said}", state=NO_MAJORITY)
        return Outcome(text=f"the broker boots with its own data{whom}{said}", state="booting")
    state = "joining" if o.broker.target else "founding"
    return Outcome(text=f"the broker boots ({o.broker.purpose}){said}", state=state)


def adopt(o: Observation) -> Outcome:
    theirs = sorted({a.cluster_id for n, a in e.others(o).items() if a.cluster_id and o.view and n in o.view.members})
    cluster_id = theirs[0] if theirs else o.broker.broker_cluster_id
    assert cluster_id is not None, "guarded by adoptable"
    text = f"data without our marker: a member of cluster {cluster_name(cluster_id)}, which is left as it is"
    return Outcome((WriteMarker(cluster_id, Stage.MEMBER, 0, adopting=True),), text, "member")


def report_unmarked(o: Observation) -> Outcome:
    listed = sorted(o.view.members) if o.view is not None else []
    do, code = "start the other members, with the same Erlang cookie", None
    if 0 < len(listed) < o.policy.majority:
        do, code = f"set RMQCLUSTER_SIZE={len(listed)}, if these are all", Code.FIXABLE
    return Outcome(
        text=f"data that rmqcluster did not create: its broker lists {', '.join(listed) or 'unknown'}. It is ready "
        f"once a majority of {max(o.policy.size, len(listed))} list each other: {do}",
        state="unproven",
        code=code,
    )


def ask_peers(o: Observation) -> Outcome:
    whom = "my own broker" if o.view is None else ", ".join(sorted(o.view.members - {o.me} - set(e.peer_views(o))))
    return Outcome(text=f"the broker runs; its membership is not confirmed yet, not heard: {whom}", state="unproven")


def unproven(o: Observation) -> Outcome:
    return Outcome(
        text="the broker runs, but it and a majority of the members do not list each other", state="unproven"
    )


def steady(o: Observation) -> Outcome:
    behind = o.store is not None and o.store.epoch > o.disk.epoch_high
    state = "drained" if o.drained else "member"
    return Outcome((RaiseEpoch(o.store.epoch),) if behind and o.store is not None else (), state=state)


# fmt: off
RULES = (
    Rule(602, (name_taken, owner_proven_dead), take_name, "the last owner of this name is dead"),
    Rule(603, (broker_starting, retires), wait_to_be_forgotten, "of two members, one leaves only with its own vote"),
    Rule(604, (broker_ready, name_taken), report_duplicate, "one name, one live instance"),
    *section(broker_starting,
        Rule(605, (application_stopped,), restart_stopped,
             "it does not recover by itself, and its peers may wait for it"),
        Rule(606, (has_member_data, foreign, forgotten_confirmed), stop_foreign,
             "the members' brokers do not list it, and belong to another cluster"),
        Rule(607, (cut_off_from_peers,), restart_cut_off, "it would wait forever for peers that run; its data stays"),
        Rule(608, (has_member_data, forgotten, forgotten_confirmed), stop_forgotten,
             "a forgotten member would wait forever for peers that no longer list it"),
        Rule(609, (may_wait_for_ever,), load_tables,
             "a majority of the disks has all that was committed: it need not wait for the others"),
        Rule(610, (), wait_for_boot, "the broker reports when it is ready"),
    ),
    Rule(620, (unmarked, broker_ready, membership_confirmed, adoptable), adopt,
         "an existing cluster is joined as it is; its adoption waits for the operator"),
    *section(broker_ready,
        Rule(628, (membership_confirmed, maintenance_requested_late), refuse_late,
             "a request is carried out once: Redis may have been restored with an old copy of it"),
        Rule(630, (membership_confirmed, maintenance_requested), perform,
             "the operator requested it, and this member's supervisor carries it out"),
        Rule(640, (membership_confirmed,), steady, "confirmed member"),
        Rule(641, (has_member_data, foreign, forgotten_confirmed), stop_foreign,
             "the peers' brokers do not list it, and belong to another cluster: no client may connect"),
        Rule(642, (has_member_data, foreign), hold_foreign, "two clusters must never mix"),
        Rule(643, (has_member_data, forgotten_confirmed), stop_forgotten,
             "the peers' brokers no longer list it: no client may connect, its data stays"),
        Rule(644, (has_member_data, forgotten), hold_forgotten, "only an operator may give up data"),
        Rule(646, (unmarked,), report_unmarked, "data that rmqcluster did not create has to be proven"),
        Rule(650, (not_all_heard,), ask_peers, "unknown is not false"),
    ),
    Rule(690, (), unproven, "local health does not prove membership"),
)
