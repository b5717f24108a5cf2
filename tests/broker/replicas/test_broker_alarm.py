"""What a real broker tells of its messages: full queues, dead letters, and what stands behind a resource alarm."""

import json
import urllib.request
from base64 import b64encode

import pytest

from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.cluster.core.queues.notes import full
from tests.support.broker_rig import Rig, rigs
from tests.support.builders.remark_builder import notes_as_sent
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.broker]
USER, PASSWORD = "admin", "admin-password"
DEFINITIONS = {
    "vhosts": [{"name": "/fog"}],
    "users": [{"name": USER, "password": PASSWORD, "tags": "administrator"}],
    "permissions": [
        {"user": USER, "vhost": "/fog", "configure": ".*", "write": ".*", "read": ".*"},
        {"user": MONITOR_USER, "vhost": "/fog", "configure": "^$", "write": "^$", "read": "^$"},
    ],
    "exchanges": [
        {"name": "dlx", "vhost": "/fog", "type": "fanout", "durable": True, "auto_delete": False, "arguments": {}}
    ],
    "queues": [
        {"name": name, "vhost": "/fog", "durable": True, "auto_delete": False, "arguments": arguments}
        for name, arguments in {
            "tasks": {"x-queue-type": "quorum", "x-max-length": 2, "x-overflow": "reject-publish"},
            "ring": {"x-queue-type": "quorum", "x-max-length": 1, "x-dead-letter-exchange": "dlx"},
            "old": {"x-max-length": 3, "x-overflow": "reject-publish"},
            "dlq": {"x-queue-type": "quorum"},
        }.items()
    ],
    "bindings": [
        {"source": "dlx", "vhost": "/fog", "destination": "dlq", "destination_type": "queue", "routing_key": ""}
        | {"arguments": {}}
    ],
}


def publish(rig: Rig, queue: str) -> None:
    """One persistent message of 1 KiB through the default exchange of `/fog`."""
    properties = {"delivery_mode": 2}
    body = {"properties": properties, "routing_key": queue, "payload": "x" * 1024, "payload_encoding": "string"}
    request = urllib.request.Request(
        f"http://127.0.0.1:{rig.settings.management_port}/api/exchanges/%2Ffog/amq.default/publish",
        json.dumps(body).encode(),
        {"Authorization": "Basic " + b64encode(f"{USER}:{PASSWORD}".encode()).decode()},
    )
    with urllib.request.urlopen(request, timeout=10) as answer:
        assert json.load(answer)["routed"] is True


def test_g1_full_queues_dead_letters_and_what_stands_behind_an_alarm() -> None:
    """One look has the numbers: who refuses publishers, what was given up, room and limit, the largest queues."""
    with rigs() as [rig]:
        rig.start_ready()
        rig.ctl.import_definitions(json.dumps(DEFINITIONS).encode())
        for queue in ("tasks", "tasks", "ring", "ring", "old", "old"):
            publish(rig, queue)
        rig.ctl.run("rabbitmqctl", "set_disk_free_limit", "1000000000000000", deadline_seconds=20)
        wait_until(lambda: (v := rig.api.facts().view) and v.alarms, PATIENCE_SECONDS, "the alarm")

        def told() -> tuple[str, ...]:
            report = rig.ctl.replicas.queues()
            assert full(report, frozenset()) <= {"/fog tasks"}
            found = notes_as_sent(report, 1, full(report, frozenset()), (f"disk {rig.settings.node}",))
            return found if len(found) == 5 else ()

        room, largest, _, refusing, dead = wait_until(told, PATIENCE_SECONDS, "the counters, which move every 5 s")

        assert room.startswith(f"{rig.settings.node}: ")
        assert room.endswith("iB free, limit 909.5 TiB")
        assert "/fog tasks 2.0 KiB, 2 messages" in largest
        assert refusing.startswith("FULL, publishers are refused: /fog tasks (2 of 2 messages)")
        assert dead.startswith("1 dead letter in /fog dlq")
