"""What becomes of messages on their way through a quorum queue: their bytes, and their order."""

import os
import stat
from pathlib import Path

import pika
import pytest

from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.versions import is_older
from tests.operate.transfer.transfer_rig import ODD, QUORUM, essence

pytestmark = pytest.mark.broker


def test_every_byte_survives_a_look_two_moves_and_a_file(place):
    place.queue("bystander")
    place.queue("a", messages=ODD)
    place.queue("b", QUORUM)
    place.queue("c")

    assert place.result("move", "a", "b") == (0, "moved 3 messages of a: 3 to b\n")
    code, shown = place.run("peek", "b")
    assert place.run("export", "b", "out.jsonl", "--remove")[0] == 0
    assert place.result("import", "c", "out.jsonl") == (0, "published 3 messages to c\n")

    assert code == 0
    assert shown.replace("\n", "").isprintable()
    assert "body: \\x1b[2Jtext\\n\\u202e\n" in shown
    assert "header double (double): 0.333" in shown
    # From RabbitMQ 4.3 on, b delivers the first message, of priority 3, after those without one, which count as 4.
    in_order = ODD if is_older(find_scripts(os.environ).version, "4.3") else [*ODD[1:], ODD[0]]
    assert essence(place.as_delivered("c")) == essence(in_order)
    assert [place.count(name) for name in ("a", "b", "bystander")] == [0, 0, 0]
    assert stat.S_IMODE(Path("out.jsonl").stat().st_mode) == 0o600
    assert place.leftovers() == []
    assert place.vhost not in [row["vhost"] for row in place.admin.rows("/api/users/admin/permissions")]


def test_from_4_3_on_a_message_without_a_priority_counts_as_4(place):
    place.queue("q", QUORUM)
    published = [3, 4, None, 4]
    for priority in published:
        place.channel.basic_publish("", "q", b"", pika.BasicProperties(priority=priority))

    delivered = [place.channel.basic_get("q", auto_ack=True)[1].priority for _ in published]

    assert delivered == (published if is_older(find_scripts(os.environ).version, "4.3") else [4, None, 4, 3])
