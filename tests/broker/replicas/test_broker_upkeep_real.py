"""Real brokers: queues are inspected, grown, spread, handed over; members forgotten; the last one continues alone."""

import os
import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from rmqcluster.broker.replicas.mnesia import Tables
from rmqcluster.broker.replicas.recovery import Recovery
from rmqcluster.cluster.core.mnesia import STANDING
from rmqcluster.cluster.core.model import BrokerPhase, Purpose
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues import growth
from rmqcluster.cluster.core.records import Boot
from rmqcluster.errors import CommandFailed
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support.broker_rig import Rig, rigs
from tests.support.common import PATIENCE_SECONDS, rabbitmq_of, series_with_mnesia, wait_until

pytestmark = pytest.mark.broker

# Clients choose names: none may stop what is done for the others.
QUEUES = ("q0", "q1", "q2", "q3", "q\0$(id)' .*[", "é" * 127)
MESSAGES = 20  # in each queue


@contextmanager
def three() -> Iterator[tuple[Rig, Rig, Rig]]:
    """A cluster of three with quorum queues, a deliberate single one, a stream, and a classic queue on the second."""
    with rigs(3) as [one, two, three]:
        one.start_ready()
        for joiner in (two, three):
            joiner.start(Boot(Purpose.JOIN, "c1", target=one.settings.node))
        for joiner in (two, three):
            joiner.until(BrokerPhase.READY)
        one.ctl.run("rabbitmqctl", "eval", USER, deadline_seconds=30)
        with channel(two) as on_two:
            for name in QUEUES:
                declare(on_two, name, "quorum")
            declare(on_two, "single", "quorum", {"x-quorum-initial-group-size": 1})
            declare(on_two, "log", "stream")
            declare(on_two, "old", "classic")
        yield one, two, three


def publish(rig: Rig) -> None:
    with channel(rig) as on:
        for name in QUEUES:
            for text in range(MESSAGES):
                on.basic_publish("", name, str(text).encode(), mandatory=True)


def delivered(rig: Rig) -> int:
    count = 0
    with channel(rig) as on:
        for name in QUEUES:
            while on.basic_get(name, auto_ack=True)[0] is not None:
                count += 1
    return count


def kill(rig: Rig) -> None:
    rig.process.kill()
    rig.until(BrokerPhase.DOWN)


def look(rig: Rig) -> dict[str, q.QueueFacts]:
    return {queue.name: queue for queue in rig.ctl.replicas.queues().queues}


@pytest.fixture(scope="class")
def trio() -> Iterator[tuple[Rig, Rig, Rig]]:
    with three() as members:
        yield members


@pytest.mark.slow
class TestOnOneCluster:
    """They share its formation; the last one deletes queues."""

    def test_the_disks_of_all_members_are_measured(self, trio: tuple[Rig, Rig, Rig]) -> None:
        """Every replica is found under its queue's name, and a stream has the size of its messages."""
        one, megabytes = trio[0], 3
        with channel(one) as on:
            for _ in range(megabytes):
                on.basic_publish("", "log", bytes(2**20))
        seen = one.ctl.replicas.queues(with_disks=True)
        [writer] = (queue.leader for queue in seen.queues if queue.name == "log")

        assert seen.disks.keys() == seen.members
        for node, disk in seen.disks.items():
            assert disk.replica_bytes.keys() == {("/fog", queue.name) for queue in seen.queues if node in queue.members}
            assert 0 < disk.spare_bytes < shutil.disk_usage(one.settings.paths.mnesia_base).total
            assert disk.machine == Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        assert seen.disks[writer].replica_bytes["/fog", "log"] // 2**20 == megabytes

    def test_leaders_leave_before_a_stop_and_return_from_maintenance(self, trio: tuple[Rig, Rig, Rig]) -> None:
        """A hand-over leaves only sole replicas, and no statistics, whose end would hold up the stop for five seconds;
        maintenance is seen in the report, and all replicas run after it."""
        one, two, _ = trio
        one.ctl.replicas.prepare_stop(30.0)
        me = one.settings.node
        handlers = "lists:member(rabbit_mgmt_db_handler, gen_event:which_handlers(rabbit_event))"
        assert one.ctl.eval_json(f"base64:encode(iolist_to_binary(rabbit_json:encode({handlers}))).") is False

        def left() -> list[str]:
            return [name for name, queue in look(two).items() if queue.leader == me and len(queue.members) == 3]

        wait_until(lambda: set(left()) <= {"log"}, PATIENCE_SECONDS, "the leaders of queues are away")

        two.ctl.replicas.drain()
        drained = one.ctl.replicas.queues()
        assert drained.drained == {two.settings.node}
        assert two.settings.node not in {queue.leader for queue in drained.queues if queue.kind is q.QueueKind.QUORUM}
        assert growth.missing_count(drained, drained.running - drained.drained) == 0

        two.ctl.replicas.revive()
        assert one.ctl.replicas.queues().drained == frozenset()
        wait_until(
            lambda: q.all_caught_up(r := one.ctl.replicas.queues(), r.running),
            PATIENCE_SECONDS,
            "all replicas run again",
        )

    @pytest.mark.release
    def test_a_member_dies_is_forgotten_and_comes_back_blank(self, trio: tuple[Rig, Rig, Rig]) -> None:
        """Nothing lists it after the forget; grown replicas respect every queue's own target; then leaders are even."""
        one, two, other = trio
        replicas, gone = one.ctl.replicas, two.settings.node
        publish(one)
        wait_until(
            lambda: q.all_caught_up(r := replicas.queues(), r.running), PATIENCE_SECONDS, "replicas have caught up"
        )
        assert q.dies_with(replicas.queues(), gone) == ("/fog old", "/fog single")

        kill(two)
        survivors = frozenset({one.settings.node, other.settings.node})
        wait_until(lambda: replicas.queues().running == survivors, PATIENCE_SECONDS, "the survivors miss it")
        wait_until(
            lambda: not q.short(r := replicas.queues(), 2) or len(q.leaderless(r)) == 1, PATIENCE_SECONDS, "new leaders"
        )
        replicas.rebalance()
        seen = replicas.queues()
        led = Counter(queue.leader for queue in seen.queues if queue.kind is q.QueueKind.QUORUM and queue.leader)
        assert set(led.values()) == {len(QUEUES) // 2}
        assert [queue.label for queue in q.leaderless(seen)] == ["/fog single"]
        assert "/fog q0" in q.critical_without(seen, one.settings.node)
        assert seen.queues != ()
        assert look(one)["old"].leader == gone

        replicas.forget(gone)
        after = replicas.queues()
        assert after.members == survivors
        assert not [queue.name for queue in after.queues if gone in queue.members]
        assert {"old", "single"}.isdisjoint(look(one))

        shutil.rmtree(two.settings.paths.mnesia_base / gone)
        two.start_ready(Boot(Purpose.JOIN, "c1", target=one.settings.node))
        with channel(one) as on:
            declare(on, "single", "quorum", {"x-quorum-initial-group-size": 1})
        replicas.grow()
        assert {name: len(queue.members) for name, queue in look(one).items()} == {
            **dict.fromkeys(QUEUES, 3),
            "single": 1,
            "log": 3,
        }
        wait_until(
            lambda: q.all_caught_up(r := replicas.queues(), r.running),
            PATIENCE_SECONDS,
            "the new replicas have caught up",
        )
        replicas.rebalance()
        assert not q.rebalance_moves(replicas.queues(), frozenset({*survivors, gone}))

        assert delivered(two) == len(QUEUES) * MESSAGES


@pytest.mark.release
def test_a_stopped_application_is_told_from_one_that_waits_for_its_peers(monkeypatch: pytest.MonkeyPatch) -> None:
    """On Mnesia it stops without a majority and returns by itself; after a command or a failed start it does not."""
    monkeypatch.setenv("PATH", rabbitmq_of(series_with_mnesia()).first_on_path(os.environ)["PATH"])
    with three() as (one, two, other):
        found = Tables(one.ctl, one.settings.node)
        assert found.load({}) != STANDING

        one.ctl.run("rabbitmqctl", "stop_app", deadline_seconds=30)
        one.until(BrokerPhase.STARTING)
        assert found.load({}) == STANDING
        one.ctl.run("rabbitmqctl", "start_app", deadline_seconds=60)
        one.until(BrokerPhase.READY)
        assert found.load({}) != STANDING

        for rig in (two, other):
            kill(rig)
        one.until(BrokerPhase.STARTING)
        wait_until(
            lambda: (one.turn(), found.load({}))[1] == "no table waits", PATIENCE_SECONDS, "it waits for its peers"
        )


@pytest.mark.slow
def test_the_last_member_goes_on_alone() -> None:
    """The disks of two of three are gone: the third serves every confirmed message alone, and still after a restart."""
    with three() as (one, two, other):
        publish(two)
        wait_until(
            lambda: q.all_caught_up(r := one.ctl.replicas.queues(), r.running),
            PATIENCE_SECONDS,
            "replicas have caught up",
        )
        # 3.10 keeps what was declared last, and which log is whose, in memory for some seconds: put it on the disk.
        one.ctl.eval_json('mnesia:sync_log(), [dets:sync(T) || T <- dets:all()], base64:encode(<<"null">>).')
        for rig in (one, two, other):
            kill(rig)
        lost = frozenset({two.settings.node, other.settings.node})

        recovery = Recovery(one.ctl, one.ctl.replicas, one.settings.node, one.process.state().version)
        recovery.prepare_boot()
        one.start(Boot(Purpose.DATA, "c1"))
        wait_until(lambda: (one.turn(), tells_its_store(one))[1], PATIENCE_SECONDS, "the broker can be asked")
        recovery.release()
        one.until(BrokerPhase.READY)
        leaderless = recovery.settle(lost)

        assert set(leaderless) <= {"/fog single", "/fog log"}
        for _ in range(2):
            seen = one.ctl.replicas.queues()
            assert seen.members == {one.settings.node}
            led = {queue.name: queue.members for queue in seen.queues if queue.leader == one.settings.node}
            assert set(QUEUES) <= led.keys()
            assert {led[name] for name in QUEUES} == {frozenset({one.settings.node})}
            one.stop()
            one.start_ready(Boot(Purpose.DATA, "c1"))
            wait_until(
                lambda: look(one)["q0"].leader is not None, PATIENCE_SECONDS, "queues have leaders after the restart"
            )
        assert delivered(one) == len(QUEUES) * MESSAGES
        with channel(one) as on:
            declare(on, "new", "quorum")


def tells_its_store(rig: Rig) -> bool:
    try:
        rig.ctl.eval_json('base64:encode(<<"true">>).')
    except CommandFailed:
        return False
    return True


@pytest.mark.slow
def test_a_member_is_forgotten_only_once_it_no_longer_boots() -> None:
    """A real boot is too short to be met, so the state is set in a node whose application is stopped."""
    with three() as (one, two, _):
        replicas, node = one.ctl.replicas, two.settings.node
        wait_until(lambda: len(look(one)["q0"].members) == 3, PATIENCE_SECONDS, "a replica on each member")
        two.ctl.run("rabbitmqctl", "stop_app", deadline_seconds=PATIENCE_SECONDS)
        booting = "persistent_term:put({rabbit_boot_state, boot_state}, booting)."
        two.ctl.run("rabbitmqctl", "eval", booting, deadline_seconds=PATIENCE_SECONDS)
        wait_until(lambda: look(one)["q0"].leader not in (None, node), PATIENCE_SECONDS, "another leader")

        with pytest.raises(CommandFailed, match="is still booting, so it stays a member"):
            replicas.forget(node)
        assert node in look(one)["q0"].members

        kill(two)
        replicas.forget(node)
        assert node not in replicas.queues().members
