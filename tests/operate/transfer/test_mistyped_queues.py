"""What `messages` and `backup` suggest for a queue that they do not find."""

from types import SimpleNamespace

import pytest

from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.errors import WrongArgument
from rmqcluster.operate.messages import requests

QUEUES = [{"vhost": "/fog", "name": "dlq"}, {"vhost": "shop", "name": "orders"}]


@pytest.mark.parametrize(
    ("name", "vhost", "advice"),
    [
        ("dql", None, "Did you mean dlq?"),
        ("order", "shop", "Did you mean orders?"),
        ("dlq", "fog", "Did you mean --vhost /fog?"),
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


@pytest.mark.parametrize("names", [(), ("dlq",)])
def test_a_backup_suggests_the_virtual_host(names):
    with pytest.raises(WrongArgument, match=r"in virtual host fog of this cluster\. Did you mean --vhost /fog\?"):
        QueueChoice(names, "fog").among([(row["vhost"], row["name"]) for row in QUEUES], "this cluster")
