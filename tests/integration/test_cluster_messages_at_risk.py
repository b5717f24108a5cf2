"""On a real cluster: what `status`, a receiver, `drain` and `doctor` say of messages that could be lost."""

import json

import pytest

from tests.support.clusters.cluster import PERSISTENT
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.receivers import Webhook

CLASSIC_HERE = {"x-queue-type": "classic", "x-queue-leader-locator": "client-local"}
DEAD_LETTERING = {"x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "mail"}
AT_LEAST_ONCE = {"dead-letter-strategy": "at-least-once", "overflow": "reject-publish"}


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_each_risk_is_named_until_its_remedy_is_applied(cluster):
    def await_dead_letters(level):
        def found():
            findings = json.loads(cluster.cli(1, "doctor", "--json").stdout)
            return [row["found"] for row in findings if (row["about"], row["level"]) == ("dead letters", level)]

        wait_until(found, PATIENCE_SECONDS, f"doctor says {level} of dead letters")
        return found()

    def is_warned():
        return "single_copies" in [risk["kind"] for risk in cluster.status(1)["risks"]]

    def notifications():
        return [post["text"] for post in hook.posts if post.get("risk") == {"kind": "single_copies"}]

    with Webhook() as hook:
        cluster.demo.settings["RMQCLUSTER_NOTIFY_URL_FILE"] = str(cluster.write_secret("url", hook.url))
        cluster.form()
        with cluster.channel(2) as channel:
            channel.queue_declare("mail", durable=True, arguments=CLASSIC_HERE)
            channel.queue_declare("jobs", durable=True, arguments=DEAD_LETTERING)
            for properties in (None, None, PERSISTENT):
                channel.basic_publish("", "mail", b"x", properties)

        [counted] = await_dead_letters("warn")
        assert counted.startswith("those of 1 quorum queue ")
        assert counted.endswith(": /fog jobs")
        policy = ("--apply-to", "quorum_queues", "--priority", "9", "safe", "^jobs$", json.dumps(AT_LEAST_ONCE))
        cluster.ctl(1, "set_policy", "-p", "/fog", *policy)
        await_dead_letters("ok")

        wait_until(is_warned, PATIENCE_SECONDS, "the warning")
        assert "WARN 1 durable queue has one copy only (1 classic), with 3 messages" in cluster.ask(1, "status")
        assert "/fog mail loses its transient messages, as in any restart: 2" in cluster.ask(1, "drain", "2", "--plan")
        assert "transient" not in cluster.ask(1, "drain", "3", "--plan")

        wait_until(notifications, 180, "the notification")
        cluster.ctl(1, "set_global_parameter", "rmqcluster_classic", json.dumps({"/fog": ["mail"]}))
        wait_until(lambda: not is_warned(), PATIENCE_SECONDS, "the mark ends the warning")
        [text] = notifications()
        assert "/fog mail" in text
