"""Tasks that fail together in a shared slot run again in ever smaller groups."""
# ruff: noqa: F811 - fixtures

from contextlib import closing
from dataclasses import replace

import pytest

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.messages import Result, TaskClaim, decode, encode
from rmqcluster.tasks.scheduling import rules
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.separation import SEPARATION_RULE
from rmqcluster.tasks.storage.database import connect
from tests.support.application_rig import filled, server, tasks, typed  # noqa: F401
from tests.tasks.task_world import World
from tests.tasks.task_world_workers import Broken
from tests.tasks.tries_rig import FUNCTION, Term

RUNNING = Task("id", "job", "small", "normal", 1, 5, State.RUNNING, 1, "token", "me", concurrency=100)
KILLED = Result("me", RUNNING.ticket, "job", "too big", False, -9, 0.0, 0.0, 0, "", b"", is_shared_failure=True)


@pytest.mark.parametrize(
    ("task", "result", "rule"),
    [
        ({}, {}, SEPARATION_RULE),
        ({"failures": 1}, {}, SEPARATION_RULE),
        ({"retries": 0}, {}, 70),
        ({"concurrency": 1}, {}, 60),
        ({}, {"again": True}, 50),
        ({}, {"is_shared_failure": False}, 60),
        ({}, {"is_shared_failure": None}, 60),
    ],
    ids=str,
)
def test_only_a_shared_failure_of_a_task_that_may_run_again_separates_it(task, result, rule):
    heard = decode(Result.kind, encode(replace(KILLED, **result)).replace(b',"is_shared_failure":null', b""))
    assert rules.decide(rules.Case(replace(RUNNING, **task), heard)).rule == rule


@pytest.mark.proves("T4")
def test_each_new_leader_goes_on_with_a_smaller_group_and_the_commands_show_it(tasks, filled, typed):
    tasks.apply([Definition("job", function=FUNCTION, retries=1, backoff_seconds=0, concurrency=100)])
    task, offers, explanations = tasks.submit("job"), [], []
    with closing(connect(filled.url, "leader")) as connection:
        for number in range(5):
            filled.query("update scheduler set until = '-infinity'")
            store = PostgresStore(connection, f"leader{number}", "scheduler")
            assert store.lead()
            offers.append(offer := (term := Term(store)).next_offer())
            term.hear(TaskClaim("me", offer.ticket, 0.0))
            Term(store).hear(replace(KILLED, ticket=offer.ticket))
            explanations.append(tasks.explain(task))
    assert [(offer.concurrency, offer.failures) for offer in offers] == [(100, 0), (20, 0), (4, 0), (1, 0), (1, 1)]
    assert "it runs in a group of at most 20, because it failed together" in explanations[0]
    assert "it runs alone" in explanations[2]
    assert (explanations[4].startswith("failed"), explanations[4].endswith(": too big")) == (True, True)
    assert "[52] runs again in a group of at most 4 and uses up no retry" in typed("show", task)[1]


def run_with_culprits(seeds):
    return sum(World(seed, 60, shares=True, has_culprits=True).run() for seed in seeds)


@pytest.mark.parametrize("seeds", [range(1), pytest.param(range(1, 40), marks=pytest.mark.slow)])
def test_culprits_cost_others_no_retry_while_workers_and_schedulers_fail(seeds):
    assert run_with_culprits(seeds) == 60 * len(seeds)


def test_the_world_notices_when_nothing_separates_them(monkeypatch):
    monkeypatch.setattr(rules, "RULES", [rule for rule in rules.RULES if rule.number != SEPARATION_RULE])
    with pytest.raises(Broken, match="for another task's crash"):
        run_with_culprits(range(3))
