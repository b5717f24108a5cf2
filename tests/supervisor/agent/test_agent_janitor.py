"""When the janitor is loaded into a broker, and what it is told."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from rmqcluster.base.config.policy import Removal
from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.queues.temporary import JanitorNote
from rmqcluster.errors import CommandFailed
from rmqcluster.supervisor.agent.watches import (
    JANITOR_FOLLOW_UP_SECONDS,
    JANITOR_RENEW_SECONDS,
    JANITOR_RETRY_SECONDS,
    JanitorWatch,
)
from tests.support.builders.rule_builder import DATA, READY, STARTING, TOGETHER, broker, committed, observe


def serving(version="4.2.5", flags=frozenset({"khepri_db"}), phase=READY, adopting=False, paused=None):
    disk = replace(DATA, flags=flags, marker=replace(DATA.marker, adopting=adopting))
    running = replace(broker(phase, Purpose.DATA), version=version)
    return observe(disk, broker=running, view=TOGETHER, store=replace(committed(), paused=paused))


def told(removal, *observations):
    ensure = Mock(return_value=[])
    watch = JanitorWatch(ensure, removal, Mock(), "rabbit@a", Mock())
    watch.wake = watch.step
    for o in observations:
        watch.follow(o)
    return [call.args[0] for call in ensure.call_args_list]


@pytest.mark.parametrize(
    ("removal", "calls"),
    [(None, [False]), (Removal.EXITED, [False]), (Removal.UNREACHABLE, [True]), (Removal.NEVER, [False])],
)
def test_it_is_loaded_once_for_each_boot(removal, calls):
    o = serving()
    assert told(removal, o, replace(o, view=None), o) == calls
    assert told(removal, o, replace(o, broker=replace(o.broker, since=o.broker.since + 1))) == 2 * calls


@pytest.mark.parametrize(
    "unfit",
    [
        {"version": "4.2.2"},
        {"version": "4.5.0"},
        {"version": None},
        {"flags": frozenset()},
        {"flags": None},
        {"phase": STARTING},
        {"adopting": True},
    ],
    ids=str,
)
def test_it_is_not_loaded_into_an_unfit_broker(unfit):
    assert told(Removal.UNREACHABLE, serving(**unfit)) == []


def test_a_pause_spares_unreachable_members_even_while_redis_is_away():
    paused = serving(paused="by the operator")
    assert told(Removal.UNREACHABLE, serving(), paused, replace(paused, store=None)) == [True, False]
    assert told(Removal.UNREACHABLE, paused, serving()) == [False, True]
    without_redis = replace(serving(), store=None, peer_views=dict.fromkeys(TOGETHER.members, TOGETHER))
    assert told(Removal.UNREACHABLE, without_redis, serving()) == [False, True]


@pytest.mark.parametrize("removal", [None, *Removal])
@pytest.mark.parametrize("paused", [None, "by the operator"])
def test_the_setting_governs_only_the_removal(removal, paused):
    ensure = Mock(return_value=[])
    watch = JanitorWatch(ensure, removal, Mock(), "rabbit@a", Mock())
    watch.follow(serving(paused=paused))
    watch.step()

    assert ensure.call_args.kwargs == {"removes_queues": removal is not Removal.NEVER, "drops_links": not paused}


def test_a_failure_is_reported_once_and_retried():
    journal = Mock()
    watch = JanitorWatch(
        Mock(side_effect=[CommandFailed("busy"), CommandFailed("busy"), []]), None, journal, "rabbit@a", Mock()
    )
    watch.follow(serving())

    assert [watch.step() for _ in range(3)] == [JANITOR_RETRY_SECONDS, JANITOR_RETRY_SECONDS, JANITOR_RENEW_SECONDS]
    journal.say.assert_called_once()


def test_each_note_reaches_the_history_once_soon_after_a_loss():
    notes = []
    events = []
    watch = JanitorWatch(Mock(return_value=notes), None, Mock(), "rabbit@a", events.append)
    o = serving()
    watch.follow(o)
    watch.follow(replace(o, view=replace(o.view, running=o.view.running - {max(o.view.running)})))
    notes.append(JanitorNote(7, "cleanup", "removed 2"))
    assert [watch.step() for _ in range(len(JANITOR_FOLLOW_UP_SECONDS) + 1)] == [
        *JANITOR_FOLLOW_UP_SECONDS,
        JANITOR_RENEW_SECONDS,
    ]

    watch.follow(replace(o, broker=replace(o.broker, since=o.broker.since + 1)))
    notes[:] = [JanitorNote(1, "trouble", "of the next boot")]
    watch.step()
    assert [(event.kind, event.text) for event in events] == [("cleanup", "removed 2"), ("trouble", "of the next boot")]
