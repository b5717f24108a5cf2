"""Which members announce the progress of copies, and how often the lease holder looks at them."""

from unittest.mock import Mock

import pytest

from rmqcluster.cluster.core import upkeep
from rmqcluster.cluster.core.model import Policy
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import CopyProgress, QueueReport
from rmqcluster.cluster.core.records import Identity
from rmqcluster.supervisor.agent.agent import Agent
from tests.support.builders.monitor_builder import holder
from tests.support.builders.rule_builder import A, B


@pytest.mark.parametrize("role", [{"lease_since": 1.0}, {"busy": OperationKind.RETIRE}])
def test_copies_are_announced_only_with_the_lease_or_during_a_retirement(role):
    agent = Agent(Identity(A, "run of a"), Policy(), Mock())
    bystander = holder().but(queues=QueueReport(copies={B: CopyProgress(1, 4)}), lease_since=None)
    assert [work.ratio for work in agent._follow_copies(bystander.but(**role))] == [0.25]
    assert agent._follow_copies(bystander) == ()


@pytest.mark.parametrize(("arriving_mib", "seconds"), [(2048, 4.0), (200, 2.0)])
def test_a_copy_is_followed_more_closely_near_its_end(arriving_mib, seconds):
    report = QueueReport(copies={B: CopyProgress(0, 2**32, arriving_bytes=arriving_mib * 2**20)})
    assert upkeep.inspect_again_seconds(holder().but(queues=report)) == seconds


@pytest.mark.parametrize(("added_seconds_ago", "seconds"), [(1, 2.0), (40, 10.0), (500, 30.0)])
def test_a_new_replica_is_inspected_soon_however_long_the_members_have_been_there(added_seconds_ago, seconds):
    """A stream of seven members gets its last four replicas one at a time, each after an inspection."""
    report = QueueReport(copied_at=1000.0 - added_seconds_ago)
    assert upkeep.inspect_again_seconds(holder().but(now=1000.0, members_changed_at=1.0, queues=report)) == seconds
