"""What a silent peer may not do to the answers of one's own broker."""

import threading
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core.model import DiskReport, Policy, Silence, View
from rmqcluster.cluster.core.records import BrokerFacts
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.supervisor.agent.prober import BY_COMMAND_SECONDS, READ_AGAIN_SECONDS, Prober
from tests.support.common import PATIENCE_SECONDS

ME, PEER = "rabbit@one", "rabbit@two"
MINE = BrokerFacts(View(frozenset({ME, PEER}), frozenset({ME})))
PROVISIONED = replace(MINE, stamp="as configured", broker_cluster_id="an id")


LOST = {PEER: ("two:15672", "two:15680")}


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def monotonic(self) -> float:
        return self.now


class Brokers:
    """Mine answers at once; the peer's host is gone, and who asks it waits."""

    def __init__(self) -> None:
        self.asked, self.end = threading.Event(), threading.Event()
        self.kept: BrokerFacts | None = None
        self.signs: tuple[str, ...] | None = ()  # of life; None: nobody can be asked
        self.commands = 0

    def facts(self) -> BrokerFacts:
        return self.kept or replace(MINE)

    def provisioned(self) -> BrokerFacts:
        self.commands += 1
        return PROVISIONED

    def peer_view(self, node: str, address: str) -> View:
        self.asked.set()
        self.end.wait(PATIENCE_SECONDS)
        return MINE.view

    def peer_disk(self, address: str) -> DiskReport:
        return DiskReport("id", 7)

    def signs_of_life(self, lost: Mapping[str, tuple[str, ...]]) -> tuple[str, ...]:
        if self.signs is None:
            raise BrokerUnavailable("no descriptor is left")
        return self.signs


@pytest.fixture
def brokers() -> Iterator[Brokers]:
    found = Brokers()
    yield found
    found.end.set()


def test_a_silent_peer_does_not_make_my_own_broker_unknown(brokers: Brokers) -> None:
    """While a question to a peer hangs, my own broker is asked in its turn, and its answers stay fresh."""
    clock = Clock()
    prober = Prober(brokers, Policy(), clock)
    prober.active = prober.settled = True
    prober.want_peers({PEER: "two:15672"})
    asking = threading.Thread(target=prober.step_peers)
    asking.start()
    assert brokers.asked.wait(PATIENCE_SECONDS)

    for _ in range(10):
        clock.now += prober.step()
        assert prober.answers(0.0).facts == MINE

    assert asking.is_alive()
    brokers.end.set()
    asking.join(PATIENCE_SECONDS)


def test_what_was_provisioned_is_read_once_for_each_moment_that_asks_for_it(brokers: Brokers) -> None:
    """A command is a process: one for a boot, one after provisioning, none for the looks between."""
    prober, seen = Prober(brokers, Policy(), Clock()), []
    prober.active = True
    for since in (None, 10.0, 10.0, 20.0, 20.0, None, 20.0):
        prober.want_provisioned(since)
        before = prober.answers(0.0).provisioned
        prober.step()
        prober.step_peers()
        seen.append((brokers.commands, before is not None, prober.answers(0.0).provisioned == PROVISIONED))

    assert seen == [
        (0, False, False),
        (1, False, True),
        (1, True, True),
        (2, False, True),
        (2, True, True),
        (2, False, False),
        (3, False, True),
    ]


def test_a_command_that_fails_is_told_until_it_answers(brokers: Brokers, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing is provisioned before it is known what is there: the operator has to hear why."""

    def fails() -> BrokerFacts:
        raise BrokerUnavailable("rabbitmqctl is missing")

    clock = Clock()
    prober = Prober(brokers, Policy(), clock)
    prober.active = True
    prober.want_provisioned(1.0)
    with monkeypatch.context() as failing:
        failing.setattr(brokers, "provisioned", fails)
        prober.step_peers()
        assert "rabbitmqctl is missing" in prober.unread
    prober.step_peers()
    assert prober.unread  # not asked again at once
    clock.now += READ_AGAIN_SECONDS
    prober.step_peers()

    assert (prober.unread, prober.answers(0.0).provisioned) == ("", PROVISIONED)


def silence_after(brokers: Brokers, *rounds: tuple[float, tuple[str, ...] | None]) -> Silence | None:
    """What is known after these rounds: seconds since the one before, and what answers in it."""
    clock = Clock()
    prober = Prober(brokers, Policy(), clock)
    prober.watch_lost(LOST)
    for seconds, signs in rounds:
        clock.now += seconds
        brokers.signs = signs
        prober.step_peers()
    return prober.answers(0.0).silence


QUIET = (5.0, ())


@pytest.mark.parametrize(
    ("rounds", "seconds"),
    [
        ([QUIET, QUIET, QUIET], 10.0),
        ([QUIET, (5.0, ("it answers",)), QUIET, QUIET], 5.0),
        ([QUIET, QUIET, (11.0, ())], 0.0),
        ([QUIET, QUIET, (5.0, None), QUIET], 0.0),
    ],
    ids=["without a gap", "since an answer", "since a pause", "since nobody could be asked"],
)
def test_silence_is_what_was_asked_for(brokers: Brokers, rounds: list[Any], seconds: float) -> None:
    """S14: it lasts from the first unanswered round to the last, and a gap between two rounds ends it."""
    found = silence_after(brokers, *rounds)

    assert found is not None
    assert (found.asked, found.answers, found.at - found.since) == ({PEER}, (), seconds)


def test_who_cannot_be_asked_is_unknown(brokers: Brokers) -> None:
    """S14: a machine that is not able to ask has heard no silence."""
    assert silence_after(brokers, QUIET, (5.0, None)) is None


def test_a_peers_disk_is_asked_for_before_my_broker_boots(brokers: Brokers) -> None:
    """An old copy has to be known before it votes: the question wakes the prober, and needs no broker of mine."""
    woken: list[bool] = []
    prober = Prober(brokers, Policy(), Clock())
    prober.wake = lambda: woken.append(True)
    for _ in range(2):
        prober.want_disks({PEER: "two:15680"})
        prober.step_peers()

    assert prober.answers(0.0).disks == {PEER: DiskReport("id", 7)}
    assert woken == [True]


def known_during(brokers, *requests):
    """For each second of these requests (duration, whether it is answered): are my broker and the peer known?"""
    clock, known = Clock(), []
    prober = Prober(brokers, Policy(), clock)
    prober.active = True
    prober.want_peers({PEER: "two:15672"})
    brokers.end.set()
    prober.step()
    prober.step_peers()

    def wait(seconds):
        for _ in range(seconds):
            clock.now += 1.0
            known.append((prober.answers(0.0).facts is not None, PEER in prober.answers(0.0).peers))

    def facts():
        wait(seconds)
        if not answered:
            raise BrokerUnavailable("timed out")
        return replace(MINE)

    brokers.facts = facts
    for request in requests:
        seconds, answered = request
        prober.step()
        wait(1)
    return known


def test_answers_last_while_my_broker_waits_for_a_frozen_peer(brokers):
    assert set(known_during(brokers, (10, True), (4, True), (0, True))) == {(True, True)}


def test_answers_age_again_after_that_wait(brokers):
    assert known_during(brokers, (10, True), *[(0, True)] * 9)[-1] == (True, False)


def test_a_broker_that_fails_its_requests_is_unknown_in_time(brokers):
    assert known_during(brokers, *[(2, False)] * 5) == [(True, True)] * 8 + [(False, False)] * 7


def test_a_request_that_never_ends_keeps_no_answer_for_ever(brokers):
    assert known_during(brokers, (40, False))[35] == (False, False)


def test_at_rest_only_a_new_answer_wakes_the_loop(brokers):
    prober, woken = Prober(brokers, Policy(), Clock()), []
    prober.active = prober.settled = True
    prober.on_answer = lambda: woken.append(prober.answers(0.0).facts)
    for brokers.kept in (MINE, MINE, PROVISIONED, PROVISIONED):
        prober.step()

    assert woken == [MINE, PROVISIONED]


def test_a_calm_broker_is_asked_less_often_until_there_is_a_hint(brokers):
    clock = Clock()
    prober = Prober(brokers, Policy(), clock)
    prober.active = prober.settled = True
    pauses = []
    for _ in range(12):
        pauses.append(prober.step())
        clock.now += pauses[-1]
    prober.step()
    clock.now += 0.1

    assert pauses == [1.0] * 10 + [2.5] * 2
    assert prober.step() == 1.0


def test_peers_without_an_address_are_asked_seldom(brokers: Brokers) -> None:
    """Each question is a process."""
    clock, asked = Clock(), []
    brokers.peer_view = lambda node, _: (asked.append(node), MINE.view)[1]
    prober = Prober(brokers, Policy(), clock)
    prober.want_peers({PEER: "", "rabbit@three": ""})
    for seconds in (0.0, BY_COMMAND_SECONDS / 2, BY_COMMAND_SECONDS / 2):
        clock.now += seconds
        prober.step_peers()

    assert asked == [PEER, "rabbit@three"] * 2
