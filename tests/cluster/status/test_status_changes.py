"""The status during a planned change and after an upgrade, and when a member may be stopped."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.differences import differences
from rmqcluster.cluster.core.model import BrokerPhase, ChangeNote, Policy
from rmqcluster.cluster.core.records import Past
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.status.text import status_text
from rmqcluster.supervisor.api.metrics import metrics_text
from tests.support.builders.flags_by_series import FLAGS
from tests.support.builders.status_builder import (
    ALL,
    BLANKS,
    BOOTING,
    REPLACE,
    A,
    B,
    C,
    said,
    status,
    store,
    view,
    without_c,
)

TEXT = "up: RabbitMQ 4.1.3 -> 4.2.5, step 2 of 4: restart c"
D, E = "rabbit@d", "rabbit@e"
FIVE = ALL | {D, E}


def cluster(nodes=ALL, everybody=None, **of_c):
    """All replicas were seen caught up with these members."""
    common = {"whole": frozenset(f"i-{node}" for node in nodes), "wanted": "w", "size": 3, **(everybody or {})}
    known = {node: said(node, view(*nodes, members=frozenset(nodes)), **common) for node in nodes}
    return store(known | {C: replace(known[C], **of_c)})


def beside(reading, announcement):
    return replace(reading, announcements={**reading.announcements, announcement.node: announcement})


def seen(reading, size=3, note=None):
    return summarise(Sources(Policy(size=size, ttl_seconds=15), replace(reading, change=note)))


EXPECTED = {
    "series": (cluster(version="4.2.5", wanted="other"), 3),
    "sizes": (cluster(size=5, wanted="other"), 3),
    "accounts": (cluster(wanted="other"), 3),
    "not provisioned yet": (cluster(everybody={"stamp": "old"}), 3),
    "fewer members": (cluster(), 5),
    "far fewer members": (cluster(), 7),
    "more members": (cluster(FIVE), 3),
    "a retired node runs": (beside(cluster(), said(D, **BOOTING, held="FORGOTTEN DO: rmqcluster rejoin")), 3),
    "a new node waits": (beside(cluster(), replace(BLANKS[A], node=D, instance="i-d")), 5),
}


@pytest.mark.parametrize(("reading", "size"), EXPECTED.values(), ids=EXPECTED)
def test_an_expected_difference_is_a_fault_only_without_a_change_and_never_forbids_a_stop(reading, size):
    without, during = seen(reading, size), seen(reading, size, ChangeNote(TEXT))

    assert without.verdict is Verdict.DEGRADED
    assert (during.verdict, during.reasons, during.do) == (Verdict.HEALTHY, (), ())
    assert without.lacking == during.lacking == ""
    assert (without.as_json()["change"], during.as_json()["change"]) == (None, TEXT)


def test_the_configuration_of_a_retired_node_differs_from_nobody():
    retired = said(D, **BOOTING, held="FORGOTTEN", wanted="other", size=5)

    assert differences(beside(cluster(), retired).announcements.values()) == []


def test_waiting_for_the_whole_cluster_still_wants_its_size():
    assert "3 of 5" in seen(cluster(), 5).not_whole


AWAY = {
    "drained": cluster(drained=True),
    "stopping": cluster(broker=BrokerPhase.STOPPING, state="stopping"),
    "gone": without_c(),
    "booting": beside(without_c(), said(C, **BOOTING)),
    "not seen yet": beside(without_c(), said(C, mutual=False)),
}


@pytest.mark.parametrize("node", [C, "c"])
@pytest.mark.parametrize("reading", AWAY.values(), ids=AWAY)
def test_the_restarted_member_degrades_the_cluster_and_needs_no_operator(reading, node):
    found = seen(reading, note=ChangeNote(TEXT, node))

    assert found.verdict is Verdict.DEGRADED
    assert [reason.partition(":")[0] for reason in found.reasons] == [f"{C} is out of service for this change"]
    assert found.do == ()
    assert found.lacking.startswith(C)
    assert f"\nCHANGE {TEXT}\n" in status_text(found)


@pytest.mark.parametrize("reading", AWAY.values(), ids=AWAY)
def test_another_member_that_is_away_is_reported_as_always(reading):
    during, without = seen(reading, note=ChangeNote(TEXT, D)), seen(reading)

    assert during.verdict is Verdict.DEGRADED
    assert (during.reasons[0], during.do) == (without.reasons[0], without.do)


def test_a_broker_that_crashes_during_a_change_degrades_the_cluster_before_its_heartbeat_ends():
    crashed = cluster(broker=BrokerPhase.DOWN, view=None)

    assert seen(crashed, note=ChangeNote(TEXT)).verdict is Verdict.DEGRADED


def test_real_faults_of_the_restarted_member_are_reported():
    gone = without_c(change=ChangeNote(TEXT, C))
    held = said(C, **BOOTING, held="UNSUPPORTED VERSION DO: start it with 4.1")

    assert "start it with 4.1" in status(beside(gone, held)).do[0]
    assert "bad value" in " ".join(status(gone, past=Past(failed={C: (3.0, "bad value")})).reasons)
    assert "disk alarm" in seen(cluster(view=view(*ALL, alarms=(f"disk {C}",))), note=gone.change).reasons[0]


def test_an_outage_during_a_change_is_one_and_only_the_lost_member_is_to_be_started():
    found = seen(store({A: said(A, view(A))}), note=ChangeNote(TEXT, C))

    assert found.verdict is Verdict.UNAVAILABLE
    assert found.do[0] == f"power on {B}, or fix the network there"


@pytest.mark.parametrize("note", [None, ChangeNote(TEXT, C)])
@pytest.mark.parametrize(
    ("reading", "words"),
    [
        (cluster(instance="returned"), "not yet seen all replicas caught up"),
        (cluster(everybody={"inspected_seconds": 70}), "last inspected"),
        (cluster(view=view(A, C)), f"{C} does not see {B}"),
        (cluster(view=None), "does not answer"),
        (
            replace(cluster(), heartbeats={A: 12.0, B: 12.0}),
            f"{C} is not ready (confirmed by peers, registered in Redis)",
        ),
        (replace(cluster(), operation=REPLACE), "an operation is under way"),
        (store({}), "no broker lists"),
    ],
)
def test_no_member_may_be_stopped_without_proof_of_redundancy(reading, words, note):
    assert words in seen(reading, note=note).lacking


def test_mixed_patch_versions_are_shown_and_degrade_nothing():
    found = seen(cluster(everybody={"version": "4.2.4", "flags": FLAGS["4.1"]}, version="4.2.5"))

    assert found.verdict is Verdict.HEALTHY
    assert found.notes == (f"the RabbitMQ versions differ (4.2.4 on {A}, 4.2.4 on {B}, 4.2.5 on {C})",)
    assert "\nrmqcluster_rabbitmq_versions 2.0\n" in metrics_text(found, None, 0.0)
    assert "\nrmqcluster_feature_flags_pending " not in metrics_text(found, None, 0.0)


def test_pending_flags_are_shown_with_their_command_and_degrade_nothing():
    upgraded = cluster(everybody={"version": "4.2.5", "flags": FLAGS["4.1"]})
    found = seen(upgraded)

    assert (found.verdict, found.not_whole) == (Verdict.HEALTHY, "")
    assert found.notes == ("feature flags not enabled yet: khepri_db, rabbitmq_4.2.0",)
    assert found.do[0].endswith(": rmqcluster finalize --plan")
    assert "\nrmqcluster_feature_flags_pending 2.0\n" in metrics_text(found, None, 0.0)
    assert seen(upgraded, note=ChangeNote(TEXT)).do == ()


@pytest.mark.parametrize("series", FLAGS)
def test_a_new_cluster_has_no_pending_flags_and_unknown_flags_stay_unknown(series):
    assert seen(cluster(everybody={"version": f"{series}.1", "flags": FLAGS[series]})).pending_flags == frozenset()
    assert seen(cluster(everybody={"version": f"{series}.1"})).pending_flags is None
