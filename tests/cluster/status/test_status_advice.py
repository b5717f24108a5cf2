"""Waiting is advised only while something makes progress, and giving up only on evidence that lasts."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import BrokerPhase, DiskKind
from rmqcluster.cluster.core.records import Past
from rmqcluster.cluster.status.history import read_past
from rmqcluster.cluster.status.queue_problems import queues_of
from rmqcluster.cluster.status.text import status_text
from tests.support.builders.remark_builder import older_event
from tests.support.builders.status_builder import (
    ALL,
    BOOTING,
    A,
    B,
    C,
    coordinator,
    said,
    status,
    store,
    view,
    without_c,
)

NOW = 10_000.0
CAUSE = "broker configuration: there is no setting named vm_memory_high"
FIRST_LOSS = older_event(A, "RemoveMember", f"LOST {C}: no heartbeat", at=NOW - 892)


def past(*steps, before=()):
    """Events of C, each a kind and an age."""
    return read_past([*before, *(older_event(C, kind, CAUSE, at=NOW - age) for kind, age in steps)], NOW)


def with_c(registered=False, **changes):
    known = {A: said(A, view(A, B)), B: said(B, view(A, B)), C: said(C, **changes)}
    members = ALL if registered else frozenset({A, B})
    return store(known, members=members, heartbeats=dict.fromkeys(members, 9.0))


def needs_operator(found):
    text = status_text(found)
    assert not [words for words in ("DO   nothing", "by itself", "is ready as soon") if words in text], text
    return text


def test_a_broker_that_does_not_answer_is_named():
    """Whether or not its peers have noticed yet."""
    silent = {"view": None, "mutual": None, "state": "unproven"}
    for reading in (with_c(True, **silent), store({A: said(A), B: said(B), C: said(C, **silent)})):
        assert f"{C} UNRESPONSIVE" in needs_operator(status(reading))


@pytest.mark.parametrize("registered", [True, False])
@pytest.mark.parametrize("due", [40, None])
def test_a_frozen_broker_is_promised_a_restart_only_if_one_is_due(due, registered):
    """The restart can be switched off."""
    reading = with_c(registered, view=None, mutual=None, state="frozen", trouble="it hangs", restart_seconds=due)
    text = needs_operator(status(reading))
    assert f"{C} FROZEN: it hangs" in text
    assert ("restarts its broker within" in text) is (due is not None)
    assert ("restart it yourself" in text) is (due is None)


@pytest.mark.parametrize(
    ("reading", "steps"),
    [
        (without_c(), []),
        (with_c(**{**BOOTING, "broker": BrokerPhase.DOWN, "state": "failed"}), []),
        (with_c(**BOOTING), [("start", 3), ("boot", 2)]),
        (store({A: said(A, view(A))}), []),
        (store({}, record=None, lease=None, master=None), []),
    ],
    ids=["exited", "exiting", "restart loop", "no majority", "first start"],
)
def test_a_failed_start_is_shown_with_its_cause(reading, steps):
    """Its disk is fine, so nothing suggests giving it up."""
    text = needs_operator(status(reading, past=past(("exit", 8), *steps)))
    assert f"{C} FAILED 8s ago: {CAUSE}" in text
    assert "correct its configuration" in text
    assert "gone for good" not in text


@pytest.mark.parametrize(
    ("reading", "steps"),
    [
        (store(), []),
        (without_c(), []),
        (with_c(**BOOTING), [("boot", 2)]),
        (with_c(**BOOTING), [("start", 2)]),
        (with_c(**BOOTING, trouble="new"), []),
    ],
    ids=["serves", "killed", "broker restarted", "container restarted", "another cause"],
)
def test_a_failure_that_was_fixed_is_not_blamed_again(reading, steps):
    """It has got further since."""
    history = past(("exit", 500), ("start", 400), ("boot", 399), *steps)
    assert "FAILED" not in status_text(status(reading, past=history))


@pytest.mark.parametrize(("seconds", "offered"), [(4.0, False), (161.0, True)])
def test_giving_members_up_is_mentioned_only_once_the_loss_has_lasted(seconds, offered):
    """Until then it may be an ordinary restart."""
    one = status(without_c(), past=Past({C: seconds}))
    two = status(store({A: said(A, view(A))}), past=Past({B: 900.0, C: seconds}))
    assert ("rmqcluster forget" in needs_operator(one)) is offered
    assert ("rmqcluster recover" in needs_operator(two)) is offered


@pytest.mark.parametrize("members", [ALL, ALL - {C}], ids=["not removed yet", "removal not in the history yet"])
def test_a_second_loss_has_its_own_age(members):
    """A member that was only cut off returns without any event."""
    reading = without_c(members=members, written={A: NOW, B: NOW - 1, C: NOW - 4})
    assert f"{C} LOST 4s:" in status_text(status(reading, past=past(before=[FIRST_LOSS])))


def test_an_outage_is_not_dated_by_earlier_losses():
    """Without a majority nobody writes the new losses to the history."""
    reading = store({A: said(A, view(A))}, members=ALL, written={A: NOW, B: NOW - 9, C: NOW - 4})
    assert status(reading, past=Past({A: 990.0, B: 900.0, C: 892.0})).headline.startswith("UNAVAILABLE 4s ")


def test_a_member_killed_while_booting_is_lost_since_then():
    """It never registered, so it is not removed a second time."""
    assert past(("start", 21), ("boot", 20), before=[FIRST_LOSS]).lost_seconds == {C: 20}


def test_holds_and_causes_are_shown_in_full():
    """However long they are, and however many members have one."""
    cause, nodes = "a long cause " * 100, [f"rabbit@{number}" for number in range(5)]
    known = {n: said(n, held=f"{cause}of {n} DO: first; or: last {n}", trouble=f"{cause}on {n}") for n in nodes}
    text = status_text(status(store(known)))
    for node in nodes:
        assert all(words in text for words in (f"{cause}of {node}", f"{cause}on {node}", f"first; or: last {node}"))


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"size": 5}, "RMQCLUSTER_SIZE differs (3 on rabbit@a, 3 on rabbit@b, 5 on rabbit@c)"),
        ({"version": "4.3.6"}, "versions differ (4.2.5 on rabbit@a, 4.2.5 on rabbit@b, 4.3.6 on rabbit@c)"),
        ({"version": "4.2.8"}, "different accounts"),
    ],
)
def test_the_setting_that_differs_is_named(changes, words):
    """One hash covers them all."""
    known = {node: said(node, wanted="x", size=3, version="4.2.5") for node in ALL}
    [reason] = status(store(known | {C: replace(known[C], wanted="y", **changes)})).reasons
    assert words in reason


@pytest.mark.parametrize("note", ["STUCK, nothing is confirmed: / q", "no leader for over a minute: / q"])
def test_disruptive_advice_needs_a_fresh_inspection_and_all_members(note):
    """A restart while another member is away would stop every queue."""
    fresh = coordinator(f"{note} DO: disrupt")
    stale = store({**fresh.announcements, A: replace(fresh.announcements[A], inspected_seconds=70)})
    short = store({A: replace(fresh.announcements[A], view=view(A, B)), B: said(B, view(A, B))})
    assert ["disrupt" in needs_operator(status(one)) for one in (fresh, stale, short)] == [True, False, False]


@pytest.mark.parametrize(
    ("declared", "is_problem"),
    [
        ({"arguments": {"x-max-length": 100000, "x-overflow": "drop-head"}}, False),  # metrics.node, results.*
        ({"effective_policy_definition": {"max-length-bytes": 9, "overflow": "drop-head"}}, False),
        ({"type": "stream", "arguments": {"x-max-age": "1D"}}, False),
        ({"arguments": {"x-max-length": 9, "x-overflow": "reject-publish"}}, True),
        ({"arguments": {"x-max-length": 9}, "effective_policy_definition": []}, True),
    ],
)
def test_a_ring_buffer_needs_no_consumer(declared, is_problem):
    """It is meant to keep the newest messages for whoever asks."""
    [queue] = queues_of([{"vhost": "/", "name": "q", "consumers": 0, "messages_details": {"rate": 1.0}, **declared}])
    assert bool(queue.problem) is is_problem


def test_two_restored_volumes_get_one_command_for_each_choice():
    held = "OLD DISK. DO: to keep the newer data: rmqcluster recover --from a; to go back: rmqcluster accept b"
    copy = {**BOOTING, "broker": BrokerPhase.DOWN, "disk": DiskKind.AMNESIC, "held": held}
    text = status_text(status(store({A: said(A, view(A)), B: said(B, **copy), C: said(C, **copy)})))

    assert "2 of 3 volumes are old copies" in text
    assert (text.count("rmqcluster recover"), text.count("rmqcluster accept")) == (1, 1)


def test_the_advice_to_recover_begins_with_stopping_a_node_that_has_joined_since():
    down = {**BOOTING, "broker": BrokerPhase.DOWN}
    wiped = {node: said(node, **down | {"disk": DiskKind.AMNESIC}) for node in (B, C)}
    joiner = said("rabbit@d", **down | {"disk": DiskKind.UNCOMMITTED, "listed": frozenset()})

    text = status_text(status(store({A: said(A, view(A), listed=ALL), **wiped, joiner.node: joiner})))

    assert "stop rabbit@d, whose data is given up too" in text


@pytest.mark.parametrize("disk", [DiskKind.BLANK, DiskKind.UNCOMMITTED])
def test_no_recovery_is_advised_from_a_node_without_a_members_data(disk):
    wiped = {node: said(node, **BOOTING | {"broker": BrokerPhase.DOWN, "disk": DiskKind.AMNESIC}) for node in (B, C)}

    text = status_text(status(store({A: said(A, **BOOTING | {"disk": disk}), **wiped})))

    assert "a majority of the disks is lost" in text
    assert "recover --from" not in text


CRASHING = {"broker": BrokerPhase.STOPPING, "state": "exiting", "view": None, "mutual": None, "crash_loop": True}


@pytest.mark.parametrize(
    ("trouble", "cannot_boot", "is_offered"),
    [("bad checksum", True, True), ("bad checksum", False, False), ("no space left on the volume", True, False)],
)
def test_a_replacement_is_offered_to_a_member_that_cannot_boot_for_no_known_cause(trouble, cannot_boot, is_offered):
    text = needs_operator(status(with_c(**CRASHING, trouble=trouble, cannot_boot=cannot_boot)))
    assert (f"rmqcluster replace {C}" in text) is is_offered
    assert "on request" not in text


def test_no_replacement_is_offered_while_a_majority_cannot_boot():
    crashing = {node: said(node, **CRASHING, trouble="bad checksum", cannot_boot=True) for node in (B, C)}
    reading = store({A: said(A, view(A)), **crashing}, members=frozenset({A}), heartbeats={A: 9.0})
    assert "replace" not in status_text(status(reading))
