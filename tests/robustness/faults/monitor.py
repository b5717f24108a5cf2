"""The master, the lease holder or a supervisor alone is lost, and the monitor acts once."""

import signal

from rmqcluster.cluster.core.renewal import HANG_SECONDS
from tests.robustness.scene import Scene
from tests.support.common import never, wait_until
from tests.support.drivers.validator import await_whole

ENDS = ("done", "failed", "refused")  # the events that close an operation, whichever epoch began it
ELECTION_SECONDS = 2.0
HEARTBEAT_SECONDS = 3.0  # after a lease has ended, the next heartbeat of another member takes it
PAUSE_SECONDS = 10.0


def e1_the_lease_holder_is_lost(scene: Scene) -> None:
    """One other member takes the lease, with a higher epoch, and takes the lost one out once."""
    lost, seen = scene.lease_holder(), scene.seen
    epoch = seen.epoch()
    scene.kill(lost)
    _await_takeover(scene, lost)
    scene.await_unregistered(lost, 2 * scene.ttl + HEARTBEAT_SECONDS)
    assert seen.epoch() > epoch
    never(lambda: seen.lease_holder() in (lost, None), scene.ttl, "the lease moved again")
    [removal] = seen.events(scene.began, "RemoveMember")
    assert int(removal["epoch"]) > epoch


def e2_the_lease_holder_sleeps_past_its_lease(scene: Scene) -> None:
    """A member dies as it wakes. It finds another holder in its place, and does not act."""
    old, seen = scene.lease_holder(), scene.seen
    dead, epoch = scene.any_but(old), seen.epoch()
    scene.driver.signal_supervisor(old, signal.SIGSTOP)
    _await_takeover(scene, old)
    taken_over = seen.last_event()
    scene.driver.signal_supervisor(old, signal.SIGCONT)
    scene.kill(dead)
    scene.await_unregistered(dead, 3 * scene.ttl)
    # The event is written a moment after the removal.
    wait_until(lambda: seen.events(taken_over, "RemoveMember"), scene.ttl, "the removal is recorded")
    late = [
        event for event in seen.events(taken_over) if event["actor"] == old and 0 < int(event["epoch"] or 0) <= epoch
    ]
    assert not [event for event in late if event["kind"] not in ENDS], late
    assert len(seen.events(taken_over, "RemoveMember")) == 1


def e4_the_lease_holder_dies_with_an_operation_to_do(scene: Scene) -> None:
    """The next holder ends it, and nothing is done twice."""
    old, seen = scene.lease_holder(), scene.seen
    scene.ask("rebalance", "--yes", "--no-wait")
    scene.kill(old)
    _await_takeover(scene, old)
    scene.await_unregistered(old, 2 * scene.ttl + HEARTBEAT_SECONDS)
    requested = seen.rebalances(scene.began)[0]["operation"]

    def ends() -> list[str]:
        return [event["kind"] for event in seen.events(scene.began, *ENDS) if event.get("operation") == requested]

    # If the holder had already begun it, the next one first has to rule out that it only hangs.
    assert len(wait_until(ends, HANG_SECONDS + 2 * scene.ttl + HEARTBEAT_SECONDS, "the operation ends")) == 1
    wait_until(lambda: seen.operation() is None, 60, "what follows it ends")
    assert len(seen.events(scene.began, "RemoveMember")) == 1


def _await_takeover(scene: Scene, old: str) -> None:
    seconds = scene.ttl + HEARTBEAT_SECONDS
    wait_until(lambda: scene.seen.lease_holder() not in (old, None), seconds, "another member takes the lease")


def e5_a_supervisor_hangs_and_its_broker_runs(scene: Scene) -> None:
    """Its heartbeat ends, but it stays registered, and serves."""
    node = scene.any_but(scene.lease_holder())
    scene.driver.signal_supervisor(node, signal.SIGSTOP)
    wait_until(lambda: not scene.seen.has_heartbeat(node), 2 * scene.ttl, "its heartbeat ends")
    never(lambda: node not in scene.seen.registered(), 2 * scene.ttl, "it was taken out")
    scene.goes_on()


def e6_a_member_stays_away(scene: Scene) -> None:
    """It is taken out of Redis, but no broker forgets it."""
    lost = scene.any_but(scene.lease_holder())
    other = scene.any_but(lost)
    scene.kill(lost)
    scene.await_unregistered(lost, 2 * scene.ttl)
    scene.goes_on()
    never(lambda: scene.seen.has_forgotten_one(other), 4 * scene.ttl, "a broker forgot it")


def e8_the_master_is_lost(scene: Scene) -> None:
    """The label moves once, to a live member, within the TTL + 2 s."""
    lost, seen = scene.master(), scene.seen
    scene.kill(lost)
    wait_until(lambda: seen.master() in scene.others(lost), scene.ttl + ELECTION_SECONDS, "the label moves")
    never(lambda: seen.master() not in scene.others(lost), 2 * scene.ttl, "the label was lost again")
    assert len(seen.events(scene.began, "SetMaster")) == 1


def e9_a_member_comes_and_goes(scene: Scene) -> None:
    """Each round costs at most two rebalances: among the survivors, and after the return."""
    node, rounds = scene.any_but(), 2
    for _ in range(rounds):
        scene.kill(node)
        scene.await_unregistered(node, 2 * scene.ttl)
        scene.driver.start(node)
        scene.await_members(*scene.nodes)
    await_whole(scene.driver)
    finished = [event for event in scene.seen.events(scene.began, "done") if "rebalance" in event["text"]]
    assert len(finished) <= 2 * rounds, finished


def h6_the_operator_moves_the_leaders(scene: Scene) -> None:
    scene.ledger.reset_pauses()
    scene.ask("rebalance", "--yes")
    scene.goes_on()
    assert scene.ledger.longest_pause_seconds() < PAUSE_SECONDS
