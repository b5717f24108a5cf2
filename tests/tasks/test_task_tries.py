"""A task's tries, from PostgreSQL through the leader and its messages to the function in a slot, and back."""
# ruff: noqa: F811 - fixtures

import re
from contextlib import closing

import pytest

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.protocol.messages import Release, TaskClaim
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.storage.database import connect
from rmqcluster.tasks.worker.seats import SharedSlot
from tests.support.application_rig import SECONDS, filled, server, tasks, typed  # noqa: F401
from tests.support.shared_slot_rig import Sharers
from tests.support.slot_rig import project
from tests.tasks.tries_rig import FUNCTION, Term


@pytest.mark.ci
@pytest.mark.parametrize("concurrency", [1, 2])
def test_try_number_counts_the_failures_and_not_the_offers(tasks, filled, typed, concurrency):
    tasks.apply([Definition("job", function=FUNCTION, retries=2, backoff_seconds=0, concurrency=concurrency)])
    task = tasks.submit("job")
    filled.query("update scheduler set until = '-infinity'")
    with (
        project() as place,
        closing((sharers := Sharers(place)).slots),
        closing(connect(filled.url, "leader")) as connection,
    ):
        store = PostgresStore(connection, "leader", "scheduler")
        assert store.lead()
        term = Term(store)
        term.hear(Release("me", term.next_offer().ticket, "it was never started", False))
        for _ in range(3):
            offer = term.next_offer()
            term.hear(TaskClaim("me", offer.ticket, 0.0))
            sharers.slots.start(offer, SharedSlot("job", (), 2) if concurrency > 1 else None)
            term.hear(*sharers.results(offer.ticket))
    assert tasks.result(task, 0) == 3
    tries = re.findall(r"^try (\d) \(took \d+\.\d\d s\): (.*)", typed("logs", task)[1], re.MULTILINE)
    assert tries == [("2", "ValueError: 1"), ("3", "ValueError: 2"), ("4", "succeeded")]
