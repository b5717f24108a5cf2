"""Edits of a policy after a conversion, on a real broker."""

import json

import pytest

from rmqcluster.broker.http import api_path
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from tests.operate.conversion.routing_rig import member, vhost  # noqa: F401 - fixtures
from tests.support.common import wait_until

pytestmark = pytest.mark.slow


def test_an_edit_a_change_by_hand_and_a_removal_reach_the_converted_queue(member, vhost, tmp_path):  # noqa: F811
    file = tmp_path / "definitions.json"
    vhost.channel.queue_declare("orders", durable=True)
    scope = {"pattern": "^orders", "apply-to": "classic_queues"}

    def provision(ttl, *options):
        policies = [{"vhost": vhost.name, "name": "p", **scope, "definition": {"message-ttl": ttl}}] if ttl else []
        file.write_text(json.dumps({"vhosts": [{"name": vhost.name}], "policies": policies}))
        member.ask(1, "provision", "--file", str(file), "--yes", *options)

    def cap(length):
        row = {**scope, "priority": 1, "definition": {"max-length": length}}
        vhost.api.send("PUT", api_path("operator-policies", vhost.name, "cap"), row)

    def await_effect(effect):
        path, wanted = api_path("queues", vhost.name, "orders"), effect | {"delivery-limit": DELIVERY_LIMIT}
        wait_until(lambda: vhost.api.get(path).get("effective_policy_definition") == wanted, 60, str(effect))

    provision(1000, "--edits-only")
    cap(5)
    vhost.convert("orders")
    await_effect({"message-ttl": 1000, "max-length": 5})

    cap(9)
    provision(2000, "--edits-only")
    await_effect({"message-ttl": 2000, "max-length": 5})
    wait_until(lambda: "rmqcluster-quorum-cap" in member.cli(1, "status").stdout, 120, "status names the stale copy")
    provision(2000)
    await_effect({"message-ttl": 2000, "max-length": 9})

    provision(None, "--edits-only", "--remove-leftovers")
    await_effect({"max-length": 9})
