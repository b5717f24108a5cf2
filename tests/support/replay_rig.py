"""What the real tests of the replay log share: typing on a cluster, and reading queues as an application."""

import json
import time
from bisect import bisect
from datetime import UTC, datetime

from tests.support.common import PATIENCE_SECONDS, wait_until

MARK = "x-rmqcluster-replayed"


class Phases:
    """Parts time into numbered phases, with a pause around each border."""

    def __init__(self):
        self.borders = []
        self.end()

    def end(self):
        time.sleep(0.1)
        self.borders.append(time.time())
        time.sleep(0.1)

    def of(self, iso_time):
        return bisect(self.borders, datetime.fromisoformat(iso_time).timestamp()) - 1

    def options(self, first, last):
        since, until = (datetime.fromtimestamp(self.borders[at], UTC).isoformat() for at in (first, last + 1))
        return "--since", since, "--until", until


def peeked(cluster, number, *words):
    """Return the messages that `peek` shows beside this member, and its notes."""
    done = cluster.cli(number, "messages", "peek", *words, "--limit", "1000000", "--json")
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()], done.stderr


def taken(channel, queue):
    """Consume all messages of a queue, and return their properties and bodies."""
    found = []
    if count := channel.queue_declare(queue, passive=True).method.message_count:
        channel.basic_qos(prefetch_count=500)
        for method, properties, body in channel.consume(queue, inactivity_timeout=PATIENCE_SECONDS):
            found.append((properties, body))
            channel.basic_ack(method.delivery_tag)
            if len(found) == count:
                break
        channel.cancel()
    return found


def files_of(cluster, number, pattern="*"):
    return sorted((cluster.mnesia(number) / "rmqcluster").glob(f"*/replay/*/{pattern}"))


def await_checkpoints(cluster, *numbers):
    wait_until(lambda: all(files_of(cluster, each, "*.checkpoints") for each in numbers), PATIENCE_SECONDS, "a round")


def roll_logs(cluster, number=1):
    cluster.ctl(number, "eval", "[rabbit_quorum_queue:wal_force_roll_over(Node) || Node <- [node() | nodes()]].")
