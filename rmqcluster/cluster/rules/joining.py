"""Rules for a joiner whose broker boots or runs, until it and the members list each other.

The *target* is the master or founder through which it joins. It normally joins by peer discovery during its boot. With
`RMQCLUSTER_JOIN=rabbitmqctl`, it boots alone and then joins *by command*.

Two conditions from `evidence` overlap. `stands_alone` means that the broker is ready and lists only itself, which is
expected before a join by command. `strayed` includes that case, and also a broker that its target does not list. The
rules for `stands_alone` come first, so a broker is killed as strayed only if no join by command is due or under way.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.base.commands import Advice, orderly_restart
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.actions import ExitProcess, JoinByCommand, KillBroker
from rmqcluster.cluster.core.evidence import stands_alone, strayed
from rmqcluster.cluster.core.model import BrokerPhase, JoinMode, Observation, Purpose, Stage
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import (
    broker_ready,
    broker_starting,
    holding,
    makes_progress,
    name_taken,
    owner_proven_dead,
    target_known,
    unproven_for_long,
)
from rmqcluster.errors import ExitCode


def joining_boot(o: Observation) -> bool:
    """Tell whether the disk's marker has the stage JOINING: this node was told to join, and is not confirmed yet.

    Every rule in this file requires this, in addition to its own conditions.
    """
    return evidence.stage(o) is Stage.JOINING


def name_lost(o: Observation) -> bool:
    """Tell whether another instance has taken this node's name since the broker began its first boot."""
    is_first_boot = o.broker.purpose is Purpose.JOIN and not o.broker.was_ready
    return is_first_boot and name_taken(o) and not owner_proven_dead(o)


def meant_for_another_cluster(o: Observation) -> bool:
    """Tell whether the cluster id on this disk differs from that of the cluster that a node would join now.

    That happens if the founding that it began to join was replaced by another. The result is False if Redis cannot be
    read, or if this node may have arrived in the committed cluster anyway.
    """
    current_id = evidence.target_cluster_id(o)
    return o.store is not None and current_id not in (None, o.disk.cluster_id) and not _may_have_arrived(o)


def _may_have_arrived(o: Observation) -> bool:
    """Tell whether this node seems to be in the committed cluster, and with this disk.

    A broker that is still booting to join through a node whose broker is down has arrived nowhere.
    """
    target = evidence.others(o).get(o.broker.target or "")
    waits_in_vain = broker_starting(o) and target is not None and target.broker is BrokerPhase.DOWN
    return evidence.arrived(o) and not waits_in_vain


def meant_for_nothing(o: Observation) -> bool:
    """Tell whether the founding that this node began to join is gone, with no cluster or claim in its place.

    A Redis that was merely emptied looks the same. So all peers must have reported whom they list, none may list this
    node, and this process must not have seen its cluster committed.
    """
    has_no_target = o.store is not None and evidence.target_cluster_id(o) is None
    return (
        has_no_target
        and not evidence.listed_by(o)
        and evidence.all_said_whom_they_list(o)
        and not evidence.is_committed(o)
    )


def target_moved(o: Observation) -> bool:
    """Tell whether the node to join through is now another than the one that the broker was booted for."""
    target = evidence.join_target(o)
    return o.broker.purpose is Purpose.JOIN and target is not None and target.node != o.broker.target


def join_overdue(o: Observation) -> bool:
    """Tell whether the boot has taken too long. One that advances may go on, since a cluster can be of any size."""
    return o.broker.purpose is Purpose.JOIN and unproven_for_long(o) and not makes_progress(o)


def _booted_to_join_by_command(o: Observation) -> bool:
    return o.policy.join is JoinMode.RABBITMQCTL and o.broker.purpose is Purpose.JOIN


def join_failed_lately(o: Observation) -> bool:
    """Tell whether this node joins by command, and a long action such as that join failed in the last heartbeat."""
    has_failed = o.act_failed_at is not None and not o.waited(o.act_failed_at, o.policy.heartbeat_seconds)
    return _booted_to_join_by_command(o) and has_failed


def joins_by_command(o: Observation) -> bool:
    """Tell whether this node joins with `rabbitmqctl`, and has a target to join."""
    return _booted_to_join_by_command(o) and target_known(o)


def alone_until_joined(o: Observation) -> bool:
    """Tell whether the broker is alone because it joins by command. That does not show that its data is worthless."""
    return _booted_to_join_by_command(o) and stands_alone(o)


def still_alone(o: Observation) -> bool | None:
    """Tell whether the broker stands alone, or return None until it has answered: the cause of a join by command."""
    return None if o.view is None else stands_alone(o)


def busy(o: Observation) -> bool:
    """Tell whether a long action of this supervisor is running."""
    return o.busy is not None


def kill_duplicate(o: Observation) -> Outcome:
    """Kill a broker that would join under a name which belongs to another instance by now."""
    return Outcome((KillBroker(f"another instance has taken the name {o.me}"),), state="waiting")


def kill_misdirected(o: Observation) -> Outcome:
    """Kill a broker that was booted to join a cluster which does not exist."""
    return Outcome((KillBroker("the cluster it was to join is not the one that exists"),), state="waiting")


def kill_and_retarget(o: Observation) -> Outcome:
    """Kill the broker, so that it can boot again with the new target."""
    target = evidence.join_target(o)
    assert target is not None, "guarded by target_moved"
    text = f"the join target moved from {o.broker.target} to {target.node}"
    return Outcome((KillBroker(text),), text, "joining")


def exit_join_overdue(o: Observation) -> Outcome:
    """Kill the broker and exit, with advice that depends on how far the join got."""
    advice = "the members list it, so see its log" if evidence.listed_by(o) else "check names, network and cookie"
    text = (
        f"the broker did not join {o.broker.target} within {o.now - o.broker.since:.0f} s"
        f"{'; it reports: ' + o.broker.waits_for if o.broker.waits_for else ''}; {advice}"
    )
    return Outcome((KillBroker(text), ExitProcess(ExitCode.UNREACHABLE, text)), text, "failed")


def wait_after_failure(o: Observation) -> Outcome:
    return Outcome(text="joining by rabbitmqctl failed; it is retried after a heartbeat", state="joining")


def join_by_command(o: Observation) -> Outcome:
    target = evidence.join_target(o)
    assert target is not None, "guarded by joins_by_command"
    return Outcome((JoinByCommand(target.node),), f"joining through {target.node} by rabbitmqctl", "joining")


def kill_standalone(o: Observation) -> Outcome:
    """Kill a broker that has booted outside the cluster that it was to join."""
    text = "the broker booted outside the cluster that it was to join; its disk holds nothing and is emptied"
    return Outcome((KillBroker(text),), text, "joining")


def wait_for_proof(o: Observation) -> Outcome:
    return Outcome(text="joined: waiting until it and the members list each other", state="joining")


def hold_unproven(o: Observation) -> Outcome:
    """Hold a joiner whose membership was not confirmed in time. Its broker keeps running, as it may be a member."""
    return holding(
        f"JOINED WITHOUT PROOF: the broker of {o.me} has run for {o.policy.master_wait_seconds:g} s, and it and a "
        "majority of the members did not confirm that they list each other. It is left running, as it may be a member.",
        steps("start the members that are missing", Advice(f"if all run, restart {o.me}: ", orderly_restart(o.me))),
        HoldKind.UNPROVEN_JOIN,
    )


# fmt: off
RULES = section(joining_boot,
    # A prefix in Redis belongs to one cluster, so a broker that joins any other, or none, has to start over.
    Rule(570, (meant_for_another_cluster,), kill_misdirected, "one prefix, one cluster"),
    Rule(575, (meant_for_nothing,), kill_misdirected, "the founding that it was to join is gone"),
    # The name is checked before a boot, but a joiner that freezes can lose it afterwards.
    Rule(577, (broker_starting, name_lost), kill_duplicate, "one name, one live instance"),
    # The target is written into the broker's configuration, so another target needs another boot.
    Rule(580, (broker_starting, target_moved), kill_and_retarget, "a joiner never waits for a dead target"),
    Rule(583, (broker_starting, join_overdue), exit_join_overdue, "every wait has a timeout"),
    # A join by command is a long action. Wait while one runs, pause after one has failed, and otherwise start one.
    Rule(585, (stands_alone, busy), wait_for_proof, "one long action at a time"),
    Rule(586, (stands_alone, join_failed_lately), wait_after_failure, "a failed join is not retried in a tight loop"),
    Rule(587, (stands_alone, joins_by_command), join_by_command, "RMQCLUSTER_JOIN asks for it", cause=still_alone),
    # This broker was never a member, so it has sent no publisher confirm, and discarding its data loses nothing.
    Rule(590, (strayed,), kill_standalone, "a node that booted alone has confirmed no message"),
    # Nothing shows that this broker is outside the cluster. It may hold replicas, so it is held instead of killed.
    Rule(593, (broker_ready, unproven_for_long), hold_unproven,
         "unknown is not false: a possible member is not killed"),
    Rule(595, (broker_ready,), wait_for_proof, "membership is proven by both sides"),
)
