"""Members are killed, stopped, frozen and wiped, and reach their alarms."""

import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

from rmqcluster.base.process.procfs import identify
from rmqcluster.client.topology import through_any
from rmqcluster.cluster.rules.leaving import METADATA_SECONDS
from tests.robustness.scene import SOON_SECONDS, Scene
from tests.support.common import PATIENCE_SECONDS, never, wait_until

STOP_SECONDS = 9.0  # the budget, and a process's end
REUNION_SECONDS = 60.0
RETURN_SECONDS = 180.0  # on Mnesia, the third member is waited for a minute
PROBE_SECONDS = 0.05


def a9_a_member_is_killed_and_returns_at_once(scene: Scene) -> None:
    """Its old heartbeat is still there, and it is not taken for a twin."""
    node = scene.any_but()
    scene.kill(node)
    scene.driver.start(node)


def b1_a_member_restarts_without_redis(scene: Scene) -> None:
    """Its broker rejoins from its own disk, and serves."""
    node = scene.any_but()
    scene.driver.kill_redis()
    scene.kill(node)
    scene.driver.start(node)
    wait_until(lambda: scene.seen.takes_clients(node), PATIENCE_SECONDS, "it serves without Redis")
    wait_until(lambda: scene.seen.listed(node) == set(scene.nodes), SOON_SECONDS, "it lists all members")
    scene.goes_on()
    scene.driver.start_redis()


def b2_h4_a_member_returns_with_an_empty_disk(scene: Scene) -> None:
    """It is replaced without an operator, and lets no client in before it has joined."""
    node = scene.any_without_classic_queues()
    scene.kill(node)
    scene.driver.wipe(node)
    with _never_open_alone(scene, node):
        scene.driver.start(node)
        scene.await_members(node)


@contextmanager
def _never_open_alone(scene: Scene, node: str) -> Iterator[None]:
    is_over = Event()

    def probe() -> None:
        while not is_over.wait(PROBE_SECONDS):
            assert not (scene.seen.takes_clients(node) and scene.seen.has_forgotten_one(node)), "it is open, and alone"

    with ThreadPoolExecutor(1) as pool:
        probing = pool.submit(probe)
        try:
            yield
        finally:
            is_over.set()
    probing.result()


def b3_all_stop_in_order_and_start_in_any(scene: Scene) -> None:
    """Each boots before the others are there, and they serve once they are a majority."""
    _stop(scene, *scene.nodes)
    for node in scene.random.sample(scene.nodes, len(scene.nodes)):
        scene.driver.start(node)
        wait_until(lambda node=node: scene.driver.broker_process(node), SOON_SECONDS, f"{node} boots")


def b10_a_member_is_stopped(scene: Scene) -> None:
    """It has left Redis when it ends, and so has its broker."""
    node = scene.any_but()
    _stop(scene, node)
    assert node not in scene.seen.registered()
    assert not scene.seen.has_heartbeat(node)
    assert scene.seen.master() != node
    assert scene.driver.broker_process(node) is None


def _stop(scene: Scene, *nodes: str) -> None:
    scene.may_restart(*nodes)
    began = time.monotonic()
    assert scene.driver.stop(*nodes) == [0] * len(nodes)
    # The last of several has no majority, so its classic queues may wait for Khepri.
    seconds = STOP_SECONDS if len(nodes) == 1 else 2 * STOP_SECONDS + METADATA_SECONDS
    assert time.monotonic() - began < seconds + scene.driver.overhead_seconds


def b4_h1_all_members_and_redis_are_killed(scene: Scene) -> None:
    """Nothing may be founded when they return to an empty Redis."""
    scene.driver.kill_redis()
    scene.kill(*scene.nodes)


def b5_all_are_killed_and_one_stays_away(scene: Scene) -> None:
    """No broker saw another end. Two have a majority of the disks: they serve, and do not forget the third."""
    two = scene.others(scene.any_but())
    scene.kill(*scene.nodes)
    scene.driver.start(*two)
    wait_until(lambda: all(map(scene.seen.takes_clients, two)), RETURN_SECONDS, "two of three serve")
    scene.await_members(*two)
    assert scene.seen.report(two[0])["verdict"] == "degraded"
    scene.goes_on()
    never(lambda: scene.seen.has_forgotten_one(two[0]), scene.ttl, "the third was forgotten")


def b7_a_broker_crashes_again_and_again(scene: Scene) -> None:
    """Its supervisor says at once that it is down, and starts another."""
    node, driver = scene.any_but(), scene.driver
    scene.may_restart(node)
    for _ in range(3):
        crashed = driver.broker_process(node)
        driver.signal_broker(node, signal.SIGKILL)
        wait_until(lambda: scene.seen.row(node).get("running") is not True, 3, "it reports that it does not run")
        wait_until(lambda old=crashed: driver.broker_process(node) not in (None, old), SOON_SECONDS, "another boots")
    scene.goes_on()
    scene.await_members(node)  # before anything is healed


def b8_a_supervisor_is_killed_while_its_broker_hangs(scene: Scene) -> None:
    """The next supervisor ends that broker before it starts its own."""
    node, driver = scene.any_but(), scene.driver
    scene.may_restart(node)
    hung = driver.broker_process(node)
    driver.signal_broker(node, signal.SIGSTOP)  # or it would end with its supervisor
    driver.signal_supervisor(node, signal.SIGKILL)
    driver.start(node)
    wait_until(lambda: driver.broker_process(node) not in (None, hung), SOON_SECONDS, "a broker of its own boots")
    assert identify(hung.pid) is None


def k31_a_member_hangs_until_it_is_given_up(scene: Scene) -> None:
    """The others go on without it. When it wakes, all see each other again, and share what is declared."""
    node, servers = scene.any_but(), scene.driver.servers()
    scene.may_restart(node)  # on Mnesia, by RabbitMQ or by its supervisor

    def is_given_up(by: str) -> bool:
        with suppress(OSError):
            return node not in scene.seen.running(by)
        return False

    scene.driver.freeze(node)
    scene.goes_on()
    wait_until(lambda: all(map(is_given_up, scene.others(node))), SOON_SECONDS, "its peers give it up")
    scene.driver.thaw(node)
    wait_until(scene.seen.is_united, REUNION_SECONDS, "all see each other")
    scene.await_members(*scene.nodes)
    woken, other = (
        servers.with_servers([servers.listed[scene.nodes.index(name)]]) for name in (node, scene.any_but(node))
    )
    exchange = f"{scene.ledger.exchange}.k31"
    through_any(woken, lambda channel: channel.exchange_declare(exchange), "the woken member takes no declaration")
    through_any(other, lambda channel: channel.exchange_declare(exchange, passive=True), "the others do not know it")
    through_any(other, lambda channel: channel.exchange_delete(exchange), "it cannot be deleted")


def g1_a_disk_alarm(scene: Scene) -> None:
    _alarm(scene, "set_disk_free_limit", raising="900000GB", ending="50MB")


def g1_a_memory_alarm(scene: Scene) -> None:
    _alarm(scene, "set_vm_memory_high_watermark", raising="0.00001", ending="0.6")


def _alarm(scene: Scene, command: str, raising: str, ending: str) -> None:
    """It is reported and is no death: no member is taken out, and no leader is moved."""
    node, seen = scene.any_but(), scene.seen
    other = scene.any_but(node)
    scene.driver.rabbitmqctl(node, command, raising)
    try:
        wait_until(lambda: any("alarm" in reason for reason in seen.reasons(other, node)), 20, "it is reported")
        alarmed = seen.last_event()
        never(lambda: seen.registered() != set(scene.nodes), 2 * scene.ttl, "a member was taken out")
        assert not seen.events(scene.began, "RemoveMember", "SetMaster")
        assert not seen.rebalances(alarmed)
        assert seen.row(node, by=other)["running"] is True
    finally:
        scene.driver.rabbitmqctl(node, command, ending)
    assert seen.lease_holder() is not None
