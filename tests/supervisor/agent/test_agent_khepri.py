"""When `pause_minority` is turned off in a running broker."""

from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.broker.conf import generated
from rmqcluster.cluster.core.model import Purpose, Stage
from rmqcluster.cluster.core.records import Boot
from rmqcluster.errors import CommandFailed
from rmqcluster.supervisor.agent.watches import KHEPRI_IDLE_SECONDS, KHEPRI_RETRY_SECONDS, KhepriWatch
from tests.support.builders.rule_builder import DATA, READY, STARTING, broker, observe

KHEPRI = frozenset({"khepri_db"})
MNESIA = frozenset({"quorum_queue"})


class Member:
    """A watch over the configuration file of one boot."""

    def __init__(self, directory, has_khepri=None):
        boot = Boot(Purpose.DATA, has_khepri=has_khepri)
        self.file = directory / generated.GENERATED
        self.file.write_text(generated.render(boot, "4.2.5", Settings("rabbit@a", Secret("c")), Secret("p")))
        self.remove_from_broker = Mock()
        self.journal = Mock()
        self.watch = KhepriWatch(
            partial(generated.remove_pause_minority, directory), self.remove_from_broker, self.journal
        )
        self.watch.wake = self.watch.step

    def runs(self, flags, phase=READY, stage=Stage.MEMBER):
        disk = replace(DATA, flags=flags, marker=replace(DATA.marker, stage=stage))
        self.watch.follow(observe(disk, broker=broker(phase, Purpose.DATA)))


def test_the_move_to_khepri_removes_it_once_from_the_broker_and_its_file(tmp_path):
    member = Member(tmp_path)
    before = set(member.file.read_text().splitlines())

    for flags in (MNESIA, KHEPRI, None, KHEPRI):
        member.runs(flags)

    assert member.remove_from_broker.call_count == 1
    assert before ^ set(member.file.read_text().splitlines()) == {"cluster_partition_handling = pause_minority"}


@pytest.mark.parametrize(
    "state",
    [(MNESIA,), (None,), (KHEPRI, STARTING), (KHEPRI, READY, Stage.JOINING)],
    ids=["Mnesia", "unknown", "booting", "may still join a cluster on Mnesia"],
)
def test_it_stays_unless_a_member_serves_on_khepri(tmp_path, state):
    member = Member(tmp_path)

    member.runs(*state)
    member.watch.step()

    assert not member.remove_from_broker.called
    assert "pause_minority" in member.file.read_text()


def test_a_broker_that_booted_without_it_is_left_alone(tmp_path):
    member = Member(tmp_path, has_khepri=True)

    member.runs(KHEPRI)

    assert not member.remove_from_broker.called


def test_a_failure_is_logged_once_and_tried_again(tmp_path):
    member = Member(tmp_path)
    member.remove_from_broker.side_effect = [CommandFailed("busy"), CommandFailed("busy"), None]

    member.runs(KHEPRI)

    assert [member.watch.step() for _ in range(3)] == [KHEPRI_RETRY_SECONDS, KHEPRI_IDLE_SECONDS, KHEPRI_IDLE_SECONDS]
    assert (member.remove_from_broker.call_count, member.journal.say.call_count) == (3, 1)
