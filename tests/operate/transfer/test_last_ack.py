"""The end of a channel must not overtake its last ack, or a classic queue delivers those messages again."""

from unittest.mock import Mock

import pytest

from rmqcluster.operate.transfer import reading
from rmqcluster.operate.transfer.link import RawLink


@pytest.mark.parametrize(
    ("tags", "is_open", "steps"),
    [([1], True, ["ask", "wait", "close"]), ([], True, ["close"]), ([1], False, ["close"])],
)
def test_a_reader_asks_the_queue_and_waits_between_its_last_ack_and_closing(tags, is_open, steps):
    taken = []
    link = Mock(RawLink)
    link.is_open.return_value = is_open
    link.call.side_effect = lambda *_: taken.append("ask") or Mock(message_count=0)
    link.close_channel.side_effect = lambda _: taken.append("close")
    link.wait.side_effect = lambda _: taken.append("wait")
    reader = reading.QueueReader(link, "orders")
    reader.acknowledge(tags)
    reader.close()
    assert taken == steps
