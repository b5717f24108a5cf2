"""Words that depend on a detail: how far a replacement is, whose notes count, and when `recover` is offered."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Lease, Policy, StoreView
from rmqcluster.cluster.core.remarks import Hold, HoldKind
from rmqcluster.cluster.status.format import duration
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.status.text import status_text
from tests.support.builders.status_builder import (
    ALL,
    BOOTING,
    HARMLESS_NOTE,
    REPLACE,
    WIPED,
    A,
    B,
    C,
    coordinator,
    said,
    status,
    store,
    view,
    wiped,
)


@pytest.mark.parametrize(
    ("changes", "told"),
    [
        ({"disk": DiskKind.BLANK, "cluster_id": None}, True),
        ({"disk": DiskKind.BLANK, "cluster_id": "id-1"}, False),
        ({"disk": DiskKind.AMNESIC}, True),
        ({"disk": DiskKind.UNCOMMITTED}, False),
    ],
)
def test_a_blank_disk_is_told_apart_from_a_join(changes: dict[str, Any], told: bool) -> None:
    """A disk without data under a listed name was wiped, unless it carries the intention to join this cluster."""
    found = status(wiped(**changes))

    assert any("BLANK DISK" in reason for reason in found.reasons) is told
    assert any("not ready yet" in reason for reason in found.reasons) is not told


@pytest.mark.parametrize(
    ("finding", "words"),
    [
        ("", "its queues have not been inspected yet"),
        ("rabbit@c ", "nothing blocks its replacement"),
        ("rabbit@cc waits for x", "its queues have not been inspected"),
    ],
)
def test_what_keeps_a_wiped_member_from_being_replaced(finding: str, words: str) -> None:
    """The finding about exactly this member is shown; without one, that its queues have not been inspected."""
    assert any(words in reason for reason in status(wiped(finding=finding)).reasons)


PAIR = frozenset({A, B})
STEPS = [
    (wiped(), 1, "its old membership is being removed; client ports CLOSED"),
    (wiped(seen=view(A, B, members=PAIR)), 2, "old membership removed, it boots next"),
    (wiped(seen=view(A, B, members=PAIR), broker=BrokerPhase.STARTING), 3, "it boots and joins"),
    (coordinator("292 queues at 2/3 replicas"), 4, "old membership removed, joined, its replicas are being added"),
    (coordinator(HARMLESS_NOTE), 4, "its replicas are being added"),
    (coordinator(HARMLESS_NOTE, whole=frozenset(f"i-{node}" for node in ALL)), 5, "replicas are there"),
]


@pytest.mark.parametrize(("reading", "step", "words"), STEPS)
def test_replacing_shows_its_step(reading: StoreView, step: int, words: str) -> None:
    """How far a wiped member has come is read from what the brokers list, with what must not be done meanwhile."""
    found = status(replace(reading, operation=REPLACE, operation_left_seconds=60.0))
    shown = next(reason for reason in found.reasons if "REPLACING" in reason)

    assert shown.startswith(f"rabbit@c REPLACING, step {step} of 5: the others have a majority, ")
    assert words in shown
    assert found.verdict is Verdict.DEGRADED
    assert any(item.startswith("DON'T restart rabbit@a or rabbit@b") for item in found.do)
    assert not any("BLANK DISK" in reason for reason in found.reasons)


def test_notes_of_others_than_the_lease_holder_do_not_count() -> None:
    """What a former lease holder still announces is old; without a lease nobody's look counts."""
    notes = ("9 queues at 1/3 replicas, 9 leaderless",)
    known = {A: said(A), B: said(B, notes=notes), C: said(C)}

    assert status(store(known, lease=Lease(A, "i", 14))).verdict is Verdict.HEALTHY
    assert status(store(known)).verdict is Verdict.HEALTHY
    assert status(store(known, lease=Lease(B, "i", 14))).verdict is Verdict.DEGRADED


def test_clients_are_not_called_ok_while_some_queues_have_no_majority() -> None:
    standstill = "no leader has a majority of working replicas: / orders"
    crowd = tuple(f"{count} queues at 2/3 replicas" for count in range(2, 20))

    def without_c(*notes):
        seen = view(A, B)
        return status(store({A: said(A, seen, notes=notes), B: said(B, seen)}, lease=Lease(A, "i", 14)))

    assert "clients OK" in without_c(*crowd).headline
    assert "members serve, but some queues stand still." in without_c(*crowd, standstill).headline
    assert standstill in status_text(without_c(*crowd, standstill))
    assert "clients OK" not in without_c("STUCK, nothing is confirmed: / orders").headline


LOST_DATA = said(B, **WIPED, listed=ALL, held=Hold("BLANK DISK", "mount the right volume", HoldKind.BLANK_DISK))


@pytest.mark.parametrize(
    ("second", "is_advised"),
    [
        pytest.param(LOST_DATA, True, id="no member's data is left"),
        pytest.param(None, False, id="a member is absent"),
        pytest.param(said(B, **BOOTING), False, id="a member has its data"),
        pytest.param(replace(LOST_DATA, held=replace(LOST_DATA.held, kind=HoldKind.OLD_COPY)), False, id="old copy"),
    ],
)
def test_a_new_start_is_advised_only_if_nothing_but_an_unfinished_join_is_left(second, is_advised) -> None:
    present = [replace(LOST_DATA, node=A), second, said(C, **BOOTING, disk=DiskKind.UNCOMMITTED)]
    reading = store({peer.node: peer for peer in present if peer}, members=frozenset(), heartbeats={}, lease=None)

    advice = " ".join(status(reading).to_do[0])

    assert ("start again empty" in advice) == is_advised, advice
    assert (f"Keep the old volume of {C}," in advice) == is_advised, advice


@pytest.mark.parametrize(("listed", "is_lost"), [({A, B}, True), (ALL, False)])
def test_a_joiner_counts_towards_the_majority_only_if_a_member_has_recorded_it(listed, is_lost) -> None:
    booting = said(A, **{**BOOTING, "listed": frozenset(listed)})
    joiner = said(C, **{**BOOTING, "listed": frozenset()}, disk=DiskKind.UNCOMMITTED)
    present = {A: booting, B: replace(LOST_DATA, listed=frozenset()), C: joiner}

    shown = status(store(present, members=frozenset(), heartbeats={}, lease=None))

    assert ("no majority" in shown.headline) == is_lost
    assert (f"recover --from {A}" in " ".join(shown.to_do[0])) == is_lost


def test_recover_is_not_offered_while_anything_is_unknown() -> None:
    """A majority that may serve unseen is no lost majority: no word of recover."""
    found = status(None, named=ALL, reports={A: said(A, view=None)})

    assert found.verdict is Verdict.UNKNOWN
    assert not any("recover" in item for item in found.do)


def test_recover_is_not_offered_to_one_who_hears_nobody() -> None:
    """Without Redis a lone broker may be the one that is cut off: it is not told to continue alone."""
    found = status(None, views={A: view(A)})

    assert found.verdict is Verdict.UNAVAILABLE
    assert any("rabbit@a WAITING for any 1 of" in reason for reason in found.reasons)
    assert not any("recover" in item for item in found.do)


def test_a_member_that_stops_is_not_named_for_clients() -> None:
    """Its broker still runs, and clients are better sent to the others."""
    going = said(C, state="stopping", broker=BrokerPhase.STOPPING)

    assert "clients OK via a b." in status(store({A: said(A), B: said(B), C: going})).headline


def test_survivors_that_boot_need_longer() -> None:
    """Of those that died together the one with the newest disk is looked for, for a minute: no promise of seconds."""
    boots, serves = (
        status(store({A: said(A, **changes)}, members=frozenset(), heartbeats={}))
        for changes in (BOOTING, {"view": view(A)})
    )

    assert any("within two minutes of one missing member" in item for item in boots.next)
    assert any("within seconds of one missing member" in item for item in serves.next)


def test_even_size_is_told_and_harmless() -> None:
    """Four members bear no more losses than three; that is worth a line, not a verdict."""
    four = {node: said(node, view(*ALL, "rabbit@d", members=ALL | {"rabbit@d"})) for node in (*ALL, "rabbit@d")}
    found = summarise(Sources(policy=Policy(size=4), store=store(four)))

    assert found.verdict is Verdict.HEALTHY
    assert found.notes == ("RMQCLUSTER_SIZE is 4: an even size tolerates no more losses than 3",)


@pytest.mark.parametrize(
    ("seconds", "words"), [(0, "0s"), (41.9, "41s"), (252, "4m12s"), (11100, "3h05m"), (187200, "2d04h")]
)
def test_durations_are_read_at_a_glance(seconds: float, words: str) -> None:
    """Two units at most."""
    assert duration(seconds) == words
