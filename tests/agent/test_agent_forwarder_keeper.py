"""Which supervisor runs a migration's forwarder."""

from types import SimpleNamespace as Seen

import pytest

from rmqcluster.agent.forwarder_keeper import is_wanted
from rmqcluster.core.queues.facts import QueueReport
from rmqcluster.core.queues.migration import MigrationFacts

MIGRATING = QueueReport(migration=MigrationFacts("old:15672", ("shop",)))
HOLDER = {"instance": "me", "stop_asked_at": None, "store": Seen(lease=Seen(instance="me")), "queues": MIGRATING}


@pytest.mark.parametrize(
    ("changes", "wanted"),
    [
        ({}, True),
        ({"queues": QueueReport()}, False),
        ({"queues": QueueReport(migration=MigrationFacts("old:15672", ()))}, False),
        ({"instance": "another"}, False),
        ({"stop_asked_at": 1.0, "store": None}, False),
        ({"store": None}, None),
        ({"store": Seen(lease=None)}, None),
        ({"queues": None}, None),
    ],
)
def test_the_lease_holder_forwards_and_nothing_unknown_stops_it(changes, wanted):
    assert is_wanted(Seen(**HOLDER | changes)) is wanted
