"""The size of the cluster that old volumes belong to. Each text has the numbers of the members that one lists."""

import json
from unittest.mock import Mock

import pytest

from rmqcluster.deploy.swarm.deploy.reclaim import MemberVolume, last_size
from rmqcluster.deploy.swarm.facts import EngineUnavailable


def volume(number, listed):
    marker = json.dumps({"members": [f"rabbit@rabbitmq{digit}" for digit in listed]}).encode()
    return MemberVolume("a volume", member=f"rabbitmq{number}", read_marker=lambda: marker)


@pytest.mark.parametrize(
    ("lists", "size"),
    [(["1"], 1), (["12345"], 5), (["12"], 3), (["125"], 5), (["1", "12", "123"], 1), (["", "123"], 3), (["x"], None)],
)
def test_the_first_member_that_knows_is_believed(lists, size):
    assert last_size(reversed([volume(number, listed) for number, listed in enumerate(lists, 1)])) == size


@pytest.mark.parametrize("answer", [b"", b"[]", b"{}", EngineUnavailable("no answer")])
def test_no_size_is_guessed(answer):
    assert last_size([MemberVolume("a volume", read_marker=Mock(side_effect=[answer]))]) is None
