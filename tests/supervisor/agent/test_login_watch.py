"""When a supervisor checks logins, and what it announces."""

import pytest

from rmqcluster.cluster.core.logins import NOT_CHECKED_YET, LoginCheck, LoginOutcome
from rmqcluster.supervisor.agent.login_watch import SILENT_TRIES, LoginWatch
from tests.support.builders.rule_builder import DATA, READY, TOGETHER, A, B, C, broker, committed, member, observe

SERVING = observe(DATA, broker=broker(READY), view=TOGETHER, store=committed())


class Rig:
    def __init__(self, outcome=LoginOutcome.ACCEPTED, interval=60.0):
        self.outcome = outcome
        self.thorough = []
        self.events = []
        self.during_check = lambda: None
        self.watch = LoginWatch(self.check, interval, A, self.events.append)
        self.watch.follow(SERVING)

    def check(self, is_thorough):
        self.thorough.append(is_thorough)
        self.during_check()
        return (LoginCheck(self.outcome),)

    def steps(self, count):
        return [self.watch.step() for _ in range(count)]

    @property
    def announced(self):
        return self.watch.checks()[0].outcome


def test_only_the_first_check_after_a_boot_or_a_provisioning_is_thorough():
    rig = Rig()
    assert rig.steps(2) == [60, 60]
    rig.watch.follow(SERVING.but(store=committed(member(B, stamp="new"), member(C))))
    rig.steps(2)
    rig.watch.follow(SERVING.but(broker=broker(READY, since=999.0)))
    assert rig.watch.checks() == NOT_CHECKED_YET
    rig.steps(2)
    assert rig.thorough == [True, False] * 3
    assert not rig.events


def test_a_failure_has_to_repeat_backs_off_and_is_recorded_once():
    rig = Rig()
    rig.steps(1)
    rig.outcome = LoginOutcome.DENIED
    assert rig.steps(1) == [1]
    assert rig.announced == "accepted"
    assert rig.steps(7) == [2, 4, 8, 16, 32, 60, 60]
    assert rig.announced == "denied"
    rig.outcome = LoginOutcome.ACCEPTED
    assert rig.steps(1) == [60]
    assert rig.announced == "accepted"
    assert len(rig.events) == 2


def test_a_busy_broker_gets_more_tries():
    rig = Rig(LoginOutcome.SILENT)
    rig.steps(SILENT_TRIES - 1)
    assert rig.announced == "pending"
    rig.steps(1)
    assert rig.announced == "silent"


def test_a_broker_without_our_accounts_is_asked_ever_more_rarely():
    rig = Rig(LoginOutcome.NO_ACCOUNT)
    assert rig.steps(12)[-3:] == [512, 600, 600]
    assert rig.announced == "no-account"


@pytest.mark.parametrize("change", [{"drained": True}, {"stop_asked_at": 1.0}, {"view": None}])
def test_a_broker_that_is_drained_stopping_or_stalled_is_left_alone(change):
    rig = Rig()
    rig.watch.follow(SERVING.but(**change))
    rig.steps(3)
    assert not rig.thorough


def test_a_result_from_before_a_drain_is_dropped():
    rig = Rig(LoginOutcome.CLOSED)
    rig.steps(1)
    rig.during_check = lambda: [rig.watch.follow(o) for o in (SERVING.but(drained=True), SERVING)]
    rig.steps(1)
    assert rig.announced == "pending"


def test_it_can_be_turned_off():
    rig = Rig(interval=0)
    rig.steps(2)
    assert (rig.watch.checks(), rig.thorough) == ((), [])


def test_a_success_that_is_not_repeated_is_withdrawn():
    rig = Rig()
    rig.steps(1)
    rig.watch.follow(SERVING.but(now=SERVING.now + 120))
    assert rig.announced == "accepted"
    rig.watch.follow(SERVING.but(now=SERVING.now + 121))
    assert rig.announced == "pending"
    rig.steps(1)
    assert rig.announced == "accepted"
