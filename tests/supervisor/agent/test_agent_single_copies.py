"""The count of the queues with one copy outlives the lease holder that has made it."""

from dataclasses import replace
from unittest.mock import Mock

from rmqcluster.cluster.core.model import Lease, Policy
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.single_copies import count
from rmqcluster.cluster.core.records import Identity
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from rmqcluster.supervisor.agent.agent import Agent
from tests.support.builders.monitor_builder import holder
from tests.support.builders.rule_builder import ALL, A, B

MAIL = QueueFacts("shop", "mail", QueueKind.CLASSIC, leader=B, messages=100)


def test_the_next_lease_holder_announces_what_the_lost_one_has_counted():
    agent = Agent(Identity(A, "run of a"), Policy(), Mock())
    leading = holder().but(queues=QueueReport((replace(MAIL, messages=0),), ALL, ALL - {B}))
    counted = replace(leading.store.announcements[B], single_copies=count(QueueReport((MAIL,), ALL, ALL)))
    store = replace(leading.store, lease=Lease(B, counted.instance, 1), announcements={B: counted})
    following = leading.but(store=store, lease_since=None, queues=None)

    before, after = (agent._announce(o, decide(MEMBER_RULES, o)) for o in (following, leading))

    assert (before.single_copies, after.single_copies.last_counted) == (None, 100)
