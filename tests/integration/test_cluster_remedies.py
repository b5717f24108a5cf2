"""What the printed remedies and the meter assume about RabbitMQ, on one real broker."""

import base64
import json
from contextlib import suppress
from dataclasses import replace

import pytest
from pika.exceptions import NackError

from rmqcluster.broker.workload.sampler import Sampler
from rmqcluster.cluster.workload import remedies
from rmqcluster.deploy.demo import node
from tests.support import workload_rig as rig
from tests.support.common import wait_until

LIMIT = {"max-length": 5, "overflow": "reject-publish"}
# The type, the argument's overflow, the operator policy's, and whether LIMIT keeps the oldest message.
QUEUES = {
    "classic": ("classic", None, None, True),
    "classic-argument": ("classic", "drop-head", None, False),
    "classic-operator": ("classic", None, "drop-head", False),
    "classic-both": ("classic", "reject-publish", "drop-head", True),
    "quorum-argument": ("quorum", "drop-head", None, True),
    "quorum-both": ("quorum", "reject-publish", "drop-head", False),
}


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_the_meter_knows_workers_failed_links_and_which_limits_delete(make_cluster):
    cluster = make_cluster(1)
    (cluster.demo.directory / "enabled_plugins").write_text(
        "[rabbitmq_management,rabbitmq_shovel,rabbitmq_federation]."
    )
    node.prepare(cluster.demo, cluster.demo.node(1), cluster.owner)
    cluster.form()
    apps = rig.Applications(cluster.demo)

    def read_json(expression, **_):
        return json.loads(base64.b64decode(cluster.ctl(1, "eval", expression).split('"')[1]))

    def full_sample():
        sample = Sampler(read_json, cluster.name(1)).take(False)
        has_queues = {queue.name for queue in sample.queues} >= QUEUES.keys()
        return sample if has_queues and any(link.reply for link in sample.links) else None

    def count(name):
        return channel.queue_declare(name, passive=True).method.message_count

    wait_until(lambda: (cluster.status(1) or {}).get("unchecked") == [], 120, "the meter runs")
    rig.link(apps, "wrong")
    apps.add_account("helper")
    apps.api("PUT", "users/helper", {"password": rig.PASSWORD, "tags": "worker"})
    for name, (kind, argument, operator, _) in QUEUES.items():
        if operator:
            policy = {"pattern": f"^{name}$", "apply-to": "queues", "definition": {"overflow": operator}}
            apps.api("PUT", f"operator-policies/{apps.vhost}/{name}", policy)
        apps.declare(name, kind, 1, **({"overflow": argument} if argument else {}))
    for kind in ("classic", "quorum"):
        apps.declare(f"long-{kind}", kind, 9)
    apps.api("PUT", f"policies/{apps.vhost}/limit", {"pattern": "classic|quorum", "definition": LIMIT})

    with apps.connect("helper"), apps.connect("setup") as connection:
        sample, channel = wait_until(full_sample, 90, "a sample with the queues and links"), connection.channel()
        assert {("helper", True), ("setup", False)} <= {(row.account, row.is_worker) for row in sample.clients}
        assert any(link.reason.endswith("ACCESS_REFUSED") for link in sample.links)
        channel.confirm_delivery()  # in a quorum queue, a get can overtake unconfirmed messages
        for queue in (queue for queue in sample.queues if queue.name in QUEUES):
            for _ in range(20):
                with suppress(NackError):
                    channel.basic_publish("", queue.name, b"newer")
            keeps_oldest = channel.basic_get(queue.name)[2] != b"newer"
            step = remedies.length_limit(sample, replace(queue, max_length=None), 5)
            assert keeps_oldest == bool(step.row) == QUEUES[queue.name][-1], queue
        assert (count("long-classic"), count("long-quorum")) == (5, 9)
