"""What `messages` suggests for a queue that it does not find."""

from types import SimpleNamespace

import pytest

from rmqcluster.errors import WrongArgument
from rmqcluster.operate.messages import requests

QUEUES = [{"vhost": "/fog", "name": "dlq"}, {"vhost": "shop", "name": "orders"}]


@pytest.mark.parametrize(
    ("name", "vhost", "advice"),
    [
        ("dql", None, "Did you mean dlq?"),
        ("order", "shop", "Did you mean orders?"),
        ("dlq", "fog", "Did you mean /fog?"),
        ("orders", "fog", "queues"),
        ("dql", "shop", "queues"),
        ("", None, "queues"),
    ],
)
def test_only_what_exists_there_is_suggested(name, vhost, advice):
    api = SimpleNamespace(rows=lambda path: QUEUES if "/queues" in path else [], get=lambda _: {})

    with pytest.raises(WrongArgument) as refusal:
        requests._Queues(api).find(name, vhost)

    assert str(refusal.value).endswith(advice)
