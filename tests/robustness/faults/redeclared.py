"""Queues are deleted and declared again while the member that led them is away."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from rmqcluster.client.topology import through_any
from tests.robustness.scene import Scene
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers.validator import await_whole
from tests.support.redeclared import NEW, OLD, SYNC_NAMES, assert_holds, fill, publish, redeclare

KINDS = {"again-1": "quorum", "again-2": "quorum", "again-3": "quorum", "again-stream": "stream"}
KEPT = "only-behind"


def b34_queues_are_declared_again_while_a_member_is_dead(scene: Scene) -> None:
    with _redeclared_without(scene, node := scene.any_but()):
        scene.kill(node)


def b34_queues_are_declared_again_while_a_member_is_cut_off(scene: Scene) -> None:
    with _redeclared_without(scene, node := scene.any_but()):
        scene.may_restart(node)
        scene.driver.isolate_host(node)


@contextmanager
def _redeclared_without(scene: Scene, node: str) -> Iterator[None]:
    """The block takes the member away. After its return, every member has to deliver only the new messages."""
    for queue, kind in (KINDS | {KEPT: "quorum"}).items():
        _through(scene, node, partial(fill, queue=queue, bodies=OLD, kind=kind))
    scene.driver.rabbitmqctl(node, "eval", f"{SYNC_NAMES}.")
    archived_before = _archived(scene, node)
    yield
    for other in scene.others(node):
        wait_until(partial(_has_no_link, scene, other, node), PATIENCE_SECONDS, f"{other} gives {node} up")
    other = scene.any_but(node)
    for queue, kind in KINDS.items():
        _through(scene, other, partial(redeclare, queue=queue, kind=kind))
    _through(scene, other, partial(publish, queue=KEPT, bodies=NEW))

    scene.driver.heal()
    await_whole(scene.driver)

    for reader in scene.nodes:
        for queue, kind in KINDS.items():
            _through(scene, reader, partial(assert_holds, queue=queue, bodies=NEW, kind=kind))
        _through(scene, reader, partial(assert_holds, queue=KEPT, bodies=OLD + NEW))
    assert len(_archived(scene, node) - archived_before) == list(KINDS.values()).count("quorum")
    _through(scene, other, lambda channel: [channel.queue_delete(queue) for queue in (*KINDS, KEPT)])


def _has_no_link(scene: Scene, member: str, node: str) -> bool:
    return node not in scene.driver.rabbitmqctl(member, "eval", "nodes().")


def _archived(scene: Scene, node: str) -> set[str]:
    return {kept.name for kept in (scene.driver.data_directory(node) / node).glob("kept-replicas/*")}


def _through(scene: Scene, node: str, use: Callable[..., object]) -> None:
    def confirmed(channel) -> None:
        channel.confirm_delivery()
        use(channel)

    servers = scene.driver.servers()
    member = servers.with_servers([servers.listed[scene.nodes.index(node)]])
    through_any(member, confirmed, f"{node} does not serve the queue", PATIENCE_SECONDS, holds_messages=True)
