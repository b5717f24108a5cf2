"""A scripted night on a real demo of three members: five things happen, and the cluster is healthy after each."""

import shutil

from tests.support.clusters.typed_demo import TypedDemo
from tests.support.common import PATIENCE_SECONDS, wait_until

QUEUE = "night.orders"
MESSAGES = 20_500
# The kind of each incident, and words of its title, in order.
NIGHT = [
    ("outage", "rmq2 crashed"),
    ("lost_disk", "rmq3 lost its disk"),
    ("change", "restarted the members in turn"),
    ("loss", f"purged 20,500 messages from the queue {QUEUE} in /fog"),
    ("redis", "Redis lost its contents"),
]


def incidents(demo: TypedDemo) -> list[dict]:
    return demo.json("--demo", "history", "--brief")


def await_incident(demo: TypedDemo, words: str, state: str = "ended") -> dict:
    """The newest incident whose title has these words, once it is in this state."""

    def found():
        titled = [incident for incident in incidents(demo) if words in incident["title"]]
        return titled and titled[-1]["state"] == state and titled[-1]

    try:
        return wait_until(found, PATIENCE_SECONDS, f"the history has: {words}")
    except AssertionError as error:
        raise AssertionError(f"{error}\n{demo.run('--demo', 'history', '--since', '1d')}") from None


def await_health(demo: TypedDemo) -> None:
    demo.run("--demo", "wait", "--timeout", str(2 * PATIENCE_SECONDS))


def crash(demo: TypedDemo) -> None:
    demo.run("--demo", "kill", "2")
    await_incident(demo, "rmq2", "ongoing")
    demo.run("--demo", "start", "2")


def wipe_disk(demo: TypedDemo) -> None:
    demo.run("--demo", "kill", "3")
    await_incident(demo, "rmq3", "ongoing")
    for entry in (demo.state.node_directory(3) / "mnesia").iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
    demo.run("--demo", "start", "3")


def restart(demo: TypedDemo) -> None:
    demo.run("--demo", "restart", "--yes")


def purge(demo: TypedDemo) -> None:
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})
        for _ in range(MESSAGES):
            channel.basic_publish("", QUEUE, b"an order")

        def is_full():
            return channel.queue_declare(QUEUE, passive=True).method.message_count == MESSAGES

        wait_until(is_full, PATIENCE_SECONDS, "all messages have arrived")
        channel.queue_purge(QUEUE)


def live_through_a_night(demo: TypedDemo) -> None:
    """Returns once the history has all of `NIGHT`."""
    for happening, (_, words) in zip((crash, wipe_disk, restart, purge, TypedDemo.flush_redis), NIGHT, strict=True):
        happening(demo)
        await_incident(demo, words)
        await_health(demo)
