"""A joiner whose broker boots or runs, until it and the members list each other."""

from rmqcluster.base.commands import HOW_TO_RESTART
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import ExitProcess, JoinByCommand, KillBroker
from rmqcluster.cluster.core.evidence import stands_alone, strayed
from rmqcluster.cluster.core.model import JoinMode, Observation, Purpose, Stage
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import (
    broker_ready,
    broker_starting,
    holding,
    makes_progress,
    target_known,
    too_slow,
    unproven_for_long,
)
from rmqcluster.errors import ExitCode


def joining_boot(o: Observation) -> bool:
    return e.stage(o) is Stage.JOINING


def meant_for_another_cluster(o: Observation) -> bool:
    wanted = e.target_cluster_id(o)
    return o.store is not None and wanted is not None and wanted != o.disk.cluster_id and not e.arrived(o)


def meant_for_nothing(o: Observation) -> bool:
    aimless = o.store is not None and e.target_cluster_id(o) is None
    return aimless and not e.listed_by(o) and e.all_said_whom_they_list(o) and not e.is_committed(o)


def target_moved(o: Observation) -> bool:
    target = e.join_target(o)
    return o.broker.purpose is Purpose.JOIN and target is not None and target.node != o.broker.target


def join_overdue(o: Observation) -> bool:
    return o.broker.purpose is Purpose.JOIN and unproven_for_long(o) and (too_slow(o) or not makes_progress(o))


def join_failed_lately(o: Observation) -> bool:
    by_command = o.policy.join is JoinMode.RABBITMQCTL and o.broker.purpose is Purpose.JOIN
    return by_command and o.act_failed_at is not None and not o.waited(o.act_failed_at, o.policy.heartbeat_seconds)


def joins_by_command(o: Observation) -> bool:
    return o.policy.join is JoinMode.RABBITMQCTL and o.broker.purpose is Purpose.JOIN and target_known(o)


def busy(o: Observation) -> bool:
    return o.busy is not None


def kill_misdirected(o: Observation) -> Outcome:
    return Outcome((KillBroker("the cluster it was to join is not the one that exists"),), state="waiting")


def kill_and_retarget(o: Observation) -> Outcome:
    target = e.join_target(o)
    assert target is not None, "guarded by target_moved"
    text = f"the join target moved from {o.broker.target} to {target.node}"
    return Outcome((KillBroker(text),), text, "joining")


def exit_join_overdue(o: Observation) -> Outcome:
    if makes_progress(o):
        advice = "it was still making progress: give it more processor time, or raise RMQCLUSTER_MASTER_WAIT_SECONDS"
    else:
        advice = "the members list it, so see its log" if e.listed_by(o) else "check names, network and cookie"
    text = (
        f"the broker did not join {o.broker.target} within {o.now - o.broker.since:.0f} s"
        f"{'; it reports: ' + o.broker.waits_for if o.broker.waits_for else ''}; {advice}"
    )
    return Outcome((KillBroker(text), ExitProcess(ExitCode.UNREACHABLE, text)), text, "failed")


def wait_after_failure(o: Observation) -> Outcome:
    return Outcome(text="joining by rabbitmqctl failed; it is retried after a heartbeat", state="joining")


def join_by_command(o: Observation) -> Outcome:
    target = e.join_target(o)
    assert target is not None, "guarded by joins_by_command"
    return Outcome((JoinByCommand(target.node),), f"joining through {target.node} by rabbitmqctl", "joining")


def kill_standalone(o: Observation) -> Outcome:
    text = "the broker booted outside the cluster that it was to join; its disk holds nothing and is emptied"
    return Outcome((KillBroker(text),), text, "joining")


def wait_for_proof(o: Observation) -> Outcome:
    return Outcome(text="joined: waiting until it and the members list each other", state="joining")


def hold_unproven(o: Observation) -> Outcome:
    return holding(
        f"JOINED WITHOUT PROOF: the broker of {o.me} has run for {o.policy.master_wait_seconds:g} s, and it and a "
        "majority of the members did not confirm that they list each other. It is left running, as it may be a member.",
        steps("start the members that are missing", f"if all run, restart {o.me}. {HOW_TO_RESTART}"),
        HoldKind.UNPROVEN_JOIN,
    )


# fmt: off
RULES = section(joining_boot,
    Rule(570, (meant_for_another_cluster,), kill_misdirected, "one prefix, one cluster"),
    Rule(575, (meant_for_nothing,), kill_misdirected, "the founding that it was to join is gone"),
    Rule(580, (broker_starting, target_moved), kill_and_retarget, "a joiner never waits for a dead target"),
    Rule(583, (broker_starting, join_overdue), exit_join_overdue, "every wait has a timeout"),
    Rule(585, (stands_alone, busy), wait_for_proof, "one long action at a time"),
    Rule(586, (stands_alone, join_failed_lately), wait_after_failure, "a failed join is not retried in a tight loop"),
    Rule(587, (stands_alone, joins_by_command), join_by_command, "RMQCLUSTER_JOIN asks for it"),
    Rule(590, (strayed,), kill_standalone, "a node that booted alone has confirmed no message"),
    Rule(593, (broker_ready, unproven_for_long), hold_unproven,
         "unknown is not false: a possible member is not killed"),
    Rule(595, (broker_ready,), wait_for_proof, "membership is proven by both sides"),
)
