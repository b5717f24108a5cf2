"""A member's files are damaged while it is down."""

from pathlib import Path

from support import PATIENCE_SECONDS, wait_until

from rmqcluster.client.topology import through_any
from robustness.scene import Scene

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
    # A new queue's name reaches the disk late, and a boot skips the entries of a queue that it does not know.
    scene.driver.rabbitmqctl(node, "eval", "[dets:sync(Table) || Table <- dets:all()].")
    scene.kill(node)
    content = bytearray(log.read_bytes())
    content[content.index(BODY)] ^= 1
    _assert_replaced(scene, node, log, bytes(content))
    through_any(scene.driver.servers(), consume, "the messages were not read")


def b19_the_feature_flags_are_zeroed(scene: Scene) -> None:
    node = scene.any_without_classic_queues()
    scene.kill(node)
    flags = scene.driver.data_directory(node) / f"{node}-feature_flags"
    _assert_replaced(scene, node, flags, bytes(flags.stat().st_size))


def _assert_replaced(scene: Scene, node: str, file: Path, damaged: bytes) -> None:
    """The command that `status` gives has to rebuild the member, and to keep the damaged file."""
    file.write_bytes(damaged)
    scene.driver.start(node)

    def is_advised() -> bool:
        status = " ".join(scene.driver.run("status").stdout.split())
        assert "on request" not in status
        return "If its files are damaged" in status and f"replace {node}" in status

    wait_until(is_advised, PATIENCE_SECONDS, "status gives the command")
    scene.goes_on()
    scene.ask("replace", node, "--yes")
    scene.await_members(node)
    directory = scene.driver.data_directory(node)
    kept = max(directory.glob(f"rmqcluster/{node}/kept-*"))
    assert (kept / file.relative_to(directory)).read_bytes() == damaged
