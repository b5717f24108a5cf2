"""Queues, policies and the plans to convert them."""

import re

from rmqcluster.broker.definitions.conversion import WantedQueue
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from rmqcluster.operate.conversion.facts import ConversionFacts, MemberFacts, VhostFacts
from rmqcluster.operate.conversion.planner import decide

GIB = 2**30
QUORUM = {"x-queue-type": "quorum"}
LIFTED = {"delivery-limit": DELIVERY_LIMIT}
DLX = {"dead-letter-exchange": "dlx"}


def queue(name="q", arguments=None, **more):
    row = {"name": name, "type": "classic", "durable": True, "arguments": arguments or {}, "messages": 0, "bytes": 0}
    return row | more


def policy(name, definition, pattern=".*", priority=0, to="queues"):
    return {"name": name, "pattern": pattern, "apply-to": to, "priority": priority, "definition": definition}


OURS = policy("rmqcluster", LIFTED, priority=-1)


def facts(*queues, policies=(), operator=(OURS,), version="4.2.5", default="classic", vhost=None, **more):
    members = more.pop("members", [MemberFacts(f"rabbit@{host}", version, 10 * GIB) for host in "abc"])
    return ConversionFacts(members, [VhostFacts("v", queues, policies, operator, default, **(vhost or {}))], **more)


def of_all(*queues, **more):
    return decide(facts(*queues, **more), all_in=["v"])


def of_named(*queues, arguments=None, **more):
    return decide(facts(*queues, **more), [WantedQueue("v", queues[0]["name"], arguments)])


def kinds(concerns):
    return [(concern.queue, concern.kind) for concern in concerns]


def for_quorum(name, given, added):
    """The definition that RabbitMQ applies to a quorum queue. Fails if that is left to chance."""
    unsupported = {"ha-mode", "queue-mode", "queue-master-locator"}
    rows = [row for row in (*given, *added) if row["apply-to"] != "classic_queues" and re.search(row["pattern"], name)]
    rows = [row for row in rows if unsupported.isdisjoint(row["definition"])]
    winners = [row["definition"] for row in rows if row["priority"] == max(row["priority"] for row in rows)]
    assert len(winners) <= 1
    return winners[0] if winners else {}
