"""A member's files are damaged while it is down."""

import json
from pathlib import Path

import pika

from rmqcluster.client.topology import through_any
from tests.robustness.scene import Scene
from tests.support.common import PATIENCE_SECONDS, never, wait_until

BODY = b"a bit of this body is flipped on one disk"


def b19_a_log_is_damaged(scene: Scene) -> None:
    """The bit is in an entry that others follow, so the damage cannot be taken for a torn tail."""
    node = scene.any_without_classic_queues()

    def publish(channel) -> None:
        channel.queue_declare("damaged", durable=True, arguments={"x-queue-type": "quorum"})
        channel.confirm_delivery()
        for _ in range(10):
            channel.basic_publish("", "damaged", BODY)

    def consume(channel) -> None:
        assert [channel.basic_get("damaged")[2] for _ in range(11)] == [BODY] * 10 + [None]
        channel.queue_delete("damaged")

    def logs() -> list[Path]:
        files = scene.driver.data_directory(node).glob(f"{node}/quorum/*/*.wal")
        return [file for file in files if file.read_bytes().count(BODY) > 1]

    through_any(scene.driver.servers(), publish, "the messages were not published")
    log, *_ = wait_until(logs, PATIENCE_SECONDS, "the messages are in its log")
    size = log.stat().st_size
    wait_until(lambda: _recorded_bytes(scene, node) >= size, PATIENCE_SECONDS, "it is recorded")
    _kill_unsuspected(scene, node)
    content = bytearray(log.read_bytes())
    content[content.index(BODY)] ^= 1
    log.write_bytes(content)
    _assert_rebuilt(scene, node)
    assert _kept_copy(scene, node, log) == content
    through_any(scene.driver.servers(), consume, "the messages were not read")


def b19_the_logs_are_deleted(scene: Scene) -> None:
    """RabbitMQ would boot, and vote."""
    node = scene.any_without_classic_queues()
    _kill_unsuspected(scene, node)
    scene.driver.delete_files(node, "*.wal")
    _assert_rebuilt(scene, node)


def b19_the_feature_flags_are_zeroed(scene: Scene) -> None:
    """The second time it is held, and the command that `status` gives has to rebuild it."""
    node = scene.any_without_classic_queues()
    flags = scene.driver.data_directory(node) / f"{node}-feature_flags"
    zeros = bytes(flags.stat().st_size)
    _kill_unsuspected(scene, node)
    flags.write_bytes(zeros)
    _assert_rebuilt(scene, node)
    scene.kill(node)
    flags.write_bytes(zeros)
    scene.driver.start(node)
    wait_until(lambda: scene.seen.row(node).get("held_kind") == "damaged", PATIENCE_SECONDS, "it is held")
    status = scene.driver.run("status").stdout
    print(status)
    assert "is suspect" in " ".join(status.split())
    assert f"replace {node}" in status
    scene.goes_on()
    assert "of any virtual host" in scene.ask("replace", node, "--plan").stdout
    scene.ask("replace", node, "--yes")
    scene.await_members(node)
    assert _kept_copy(scene, node, flags) == zeros


def b19_a_shortened_log_meets_a_member_that_is_behind(scene: Scene) -> None:
    """The two would be a majority without the messages that only the third still has."""
    damaged = scene.any_without_classic_queues()
    behind, current = scene.others(damaged)
    scene.kill(behind)
    scene.goes_on()
    _kill_unsuspected(scene, damaged, current)
    for log in scene.driver.data_directory(damaged).glob(f"{damaged}/quorum/*/*.wal"):
        log.unlink()
    scene.driver.start(behind, damaged)
    wait_until(lambda: scene.seen.row(damaged).get("held_kind") == "damaged", PATIENCE_SECONDS, "it is held")
    never(lambda: scene.driver.broker_process(damaged), 3 * scene.ttl, "its broker has booted")
    print(scene.driver.run("status").stdout)
    scene.driver.start(current)
    wait_until(lambda: _has_been_rebuilt(scene), 2 * PATIENCE_SECONDS, "it is rebuilt")  # Mnesia waits for a minute


def b19_the_only_copy_of_a_queue_is_saved(scene: Scene) -> None:
    """The steps of "Save what can be saved" in the manual."""
    node = scene.any_without_classic_queues()
    servers = scene.driver.servers()
    own = servers.with_servers([servers.listed[scene.nodes.index(node)]])

    def publish(channel) -> None:
        arguments = {"x-queue-type": "classic", "x-queue-leader-locator": "client-local"}
        channel.queue_declare("only.copy", durable=True, arguments=arguments)
        channel.confirm_delivery()
        channel.basic_publish("", "only.copy", BODY, pika.BasicProperties(delivery_mode=2))

    def consume(channel) -> None:
        assert channel.basic_get("only.copy")[2] == BODY

    def start_until_held() -> None:
        scene.driver.start(node)
        wait_until(lambda: scene.seen.row(node).get("held_kind"), PATIENCE_SECONDS, "it is held")

    through_any(own, publish, "the message was not published")
    _kill_unsuspected(scene, node)
    for log in scene.driver.data_directory(node).glob(f"{node}/quorum/*/*.wal"):
        log.unlink()
    start_until_held()
    scene.ask("accept", node, "--yes")
    scene.await_members(node)
    through_any(own, consume, "the message was not read")

    scene.kill(node)
    scene.driver.wipe(node)
    start_until_held()
    scene.ask("replace", node, "--yes")


def _recorded_bytes(scene: Scene, node: str) -> int:
    progress = scene.driver.data_directory(node) / "rmqcluster" / node / "progress.json"
    return json.loads(progress.read_text())["record"]["systems"]["quorum"]["wal_bytes"]


def _kill_unsuspected(scene: Scene, node: str, *others: str) -> None:
    """An earlier scenario may have damaged the same member."""
    scene.kill(node, *others)
    scene.driver.delete_files(node, "last-damage")


def _assert_rebuilt(scene: Scene, node: str) -> None:
    scene.driver.start(node)
    scene.goes_on()
    wait_until(lambda: _has_been_rebuilt(scene), PATIENCE_SECONDS, "it is rebuilt")


def _has_been_rebuilt(scene: Scene) -> bool:
    ends = scene.seen.events(scene.began, "done")
    return any(end.get("code") == "repair" and "damaged files" in end["text"] for end in ends)


def _kept_copy(scene: Scene, node: str, file: Path) -> bytes:
    directory = scene.driver.data_directory(node)
    return (max(directory.glob(f"rmqcluster/{node}/kept-*")) / file.relative_to(directory)).read_bytes()
