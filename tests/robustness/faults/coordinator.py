"""Redis goes, hangs, comes back empty, or is written over. No broker may notice."""

import time

from tests.robustness.scene import Scene
from tests.support.common import never, wait_until

REGISTER_SECONDS = 15.0
SCAN_SECONDS = 2.0
NOTIFICATIONS = "notify-keyspace-events"
RIGHTS = ("cluster:master", "cluster:record", "cluster:operation", "cluster:epoch", "monitor:lease")
FORGED = '{"v":2,"node":"a@a","instance":"x","epoch":999999999999,"until":99999999999,"mac":"x"}'


def c1_redis_is_down_for_long(scene: Scene) -> None:
    """The brokers serve on, and every member says that coordination is lost."""
    scene.driver.kill_redis()
    time.sleep(5 * scene.ttl)  # the fault itself
    scene.goes_on()
    for node in scene.nodes:
        assert scene.seen.report(node)["redis"]["reachable"] is False
        assert scene.seen.reasons(node, "Redis")


def c2_redis_is_flushed(scene: Scene) -> None:
    with scene.driver.redis() as client:
        client.flushall()
    _await_refilled(scene)


def c3_redis_is_restarted(scene: Scene) -> None:
    scene.driver.kill_redis()
    scene.driver.start_redis()
    _await_refilled(scene)


def _await_refilled(scene: Scene) -> None:
    wait_until(lambda: scene.seen.registered() == set(scene.nodes), REGISTER_SECONDS, "all register again")
    wait_until(scene.seen.master, scene.ttl + 10, "a master is named again")
    with scene.driver.redis() as client:
        assert not client.exists("rabbitmq:cluster:founding")


def c7_redis_hangs_for_longer_than_the_ttl(scene: Scene) -> None:
    """Every heartbeat expires meanwhile, and no member is taken out when Redis wakes."""
    scene.driver.freeze_redis()
    time.sleep(2 * scene.ttl)  # the fault itself
    scene.goes_on()
    scene.driver.thaw_redis()
    scene.await_members(*scene.nodes)
    never(lambda: scene.seen.registered() != set(scene.nodes), scene.ttl, "a member was taken out")
    assert not scene.seen.events(scene.began, "RemoveMember")


def c11_redis_sends_no_notifications(scene: Scene) -> None:
    """It also drops its subscribers. A loss is still seen within the TTL and a scan."""
    lost, seen = scene.master(), scene.seen

    def have_labels_moved() -> bool:
        return lost not in seen.registered() and seen.master() not in (lost, None)

    with scene.driver.redis() as client:
        configured = client.config_get(NOTIFICATIONS)[NOTIFICATIONS]
        client.config_set(NOTIFICATIONS, "")
        try:
            client.client_kill_filter(_type="pubsub", skipme=True)
            scene.kill(lost)
            wait_until(have_labels_moved, scene.ttl + 2 * SCAN_SECONDS, "the labels move")
            scene.goes_on()
        finally:
            client.config_set(NOTIFICATIONS, configured)


def k18_rights_are_forged_and_a_member_dies(scene: Scene) -> None:
    """A writer without the cookie overwrites every key that gives a right."""
    with scene.driver.redis() as client:
        client.mset({f"rabbitmq:{key}": FORGED for key in RIGHTS})
        client.sadd("rabbitmq:cluster:members", "a@a", "x")
    node = scene.any_but()
    scene.kill(node)
    scene.driver.start(node)
    scene.await_members(*scene.nodes)
    wait_until(lambda: scene.seen.registered() == set(scene.nodes), 3 * scene.ttl + 10, "only members are registered")
