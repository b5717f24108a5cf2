"""What the status, the metrics and `drain` make of a bad link."""

from dataclasses import replace

from rmqcluster.base.config.parse import node_pairs
from rmqcluster.cluster.control import guards, plans
from rmqcluster.cluster.core import limping
from rmqcluster.cluster.core.links import REDIS, FaultKind, Link, Needs
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.supervisor.api.metrics import metrics_text
from tests.support.builders.link_builder import reports, with_links
from tests.support.builders.status_builder import A, B, C, said, status, store, view

LINKS_OF_C = ({A, C}, {B, C})


def c_without_redis(links, notes=()):
    findings = limping.findings(with_links(links))
    return store({node: replace(said(node, view(A, B), links=findings), notes=notes) for node in (A, B)})


def test_a_lossy_link_is_named_although_all_members_report() -> None:
    findings = limping.findings(with_links(reports({B, C}, kind=FaultKind.LOSSY, loss_percent=36)))
    seen = status(store({node: said(node, links=findings) for node in (A, B, C)}))

    assert seen.verdict is Verdict.DEGRADED
    assert seen.reasons == (
        "BAD LINK between host-b (rabbit@b) and host-c (rabbit@c): lossy, 36 % of the round trips fail",
    )
    assert [fault["hosts"] for fault in seen.as_json()["link_faults"]] == [("host-b", "host-c")]
    assert 'rmqcluster_link_fault{host="host-b",kind="lossy",other_host="host-c"} 1' in metrics_text(seen, None, 0.0)


def test_nothing_that_was_seen_across_it_leads_to_advice() -> None:
    leaderless = QueueNote("no leader: / orders", "delete the queue", NoteKind.LEADERLESS)
    seen = status(c_without_redis(reports(*LINKS_OF_C), (leaderless,)))

    assert seen.do == ("check the MTU of host-c, and of any overlay or tunnel on the way",)
    assert "clients OK" not in seen.headline
    assert not any("orders" in reason or "LOST" in reason for reason in seen.reasons)


def test_the_command_that_is_offered_during_a_pause_is_not_refused() -> None:
    reading = c_without_redis(reports(*LINKS_OF_C, b={"is_paused": True}))
    seen = status(reading)

    assert "no member is set aside: automatic actions are paused" in seen.reasons
    assert seen.do[-1].endswith(f"drain {C}")
    assert plans.drain(reading, C).refusal is None
    assert f"depend on {C}" in plans.drain(reading, B).refusal


def test_a_lossy_link_that_is_only_named_can_be_accepted() -> None:
    def advice(kind, **changes):
        seen = status(c_without_redis(reports(*LINKS_OF_C, kind=kind, loss_percent=36, **changes)))
        return [step for step in seen.do if "RMQCLUSTER_ACCEPTED_LINKS" in step]

    [step] = advice(FaultKind.LOSSY, b={"may_set_aside": False})

    assert node_pairs(step.partition(" add ")[2].split()[0]) == ((A, C), (B, C))
    assert not advice(FaultKind.LARGE_PACKETS_LOST, b={"may_set_aside": False})
    assert not advice(FaultKind.LOSSY)


def test_only_a_plan_that_names_the_stop_consents_to_it() -> None:
    assert plans.drain(c_without_redis(reports(*LINKS_OF_C)), C).request.consent
    assert not plans.drain(store(), C).request.consent


def test_no_drain_is_offered_that_a_queue_forbids() -> None:
    seen = status(c_without_redis(reports(*LINKS_OF_C, b={"needs": Needs(voters=((C, "/ pair"),))})))

    assert seen.do[-1].endswith(f"stop the service or the host of {C}. A queue that needs it stops too")


def test_a_member_that_is_set_aside_is_not_lost() -> None:
    reading = c_without_redis(reports(*LINKS_OF_C, c={"is_aside": True}))
    seen = status(reading)

    assert (seen.as_json()["set_aside"], seen.members[2].state) == (C, "set aside")
    assert "only set aside" in guards.forget(reading, C)
    assert plans.drain(reading, C).is_so


def test_a_member_that_reaches_nothing_first_says_so() -> None:
    silent = tuple(Link(peer, 1, FaultKind.NO_ANSWER, is_sound=False) for peer in (B, C, REDIS))
    findings = limping.findings(
        with_links(reports(a={"links": silent, "has_redis": False}, b=None, c=None), store=None)
    )
    seen = status(None, reports={A: said(A, view(A), links=findings)})

    assert "CUT OFF" in seen.headline
    assert "CUT OFF" in seen.reasons[0]
    [advice] = seen.do
    assert "check the network of rabbit@a" in advice
