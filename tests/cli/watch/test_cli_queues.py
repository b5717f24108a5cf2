"""What `queues` says of one queue."""

import pytest

from rmqcluster.cluster.status.queue_problems import Problem, queues_of

ALL = ["rabbit@a", "rabbit@b", "rabbit@c"]
GOOD = {
    "vhost": "/fog",
    "name": "q",
    "type": "quorum",
    "leader": "rabbit@a",
    "members": ALL,
    "online": ALL,
    "durable": True,
    "consumers": 1,
    "messages_ready": 3,
    "messages_unacknowledged": 2,
}
PROBLEMS: list[tuple[dict[str, object], str]] = [
    ({}, ""),
    ({"online": ["rabbit@c"], "leader": None}, "no majority of its replicas runs: it stands still. Away: a, b"),
    ({"online": ALL[1:]}, "no leader"),
    ({"leader": None}, "no leader"),
    ({"online": ALL[:2]}, "no replica runs on c"),
    ({"members": ALL[:1], "online": ALL[:1]}, "one copy only: it stands still, or is lost, with a"),
    ({"members": None, "online": None, "leader": None}, ""),
    ({"consumers": 0}, "messages were handed out, and no consumer is connected"),
    ({"consumers": 0, "messages_unacknowledged": 0}, ""),
    (
        {"consumers": 0, "messages_unacknowledged": 0, "messages_details": {"rate": 2.5}},
        "grows by 2.5 messages/s, and has no consumer",
    ),
    ({"consumers": None, "messages_unacknowledged": None, "messages_details": {"rate": 2.5}}, ""),
]


@pytest.mark.parametrize(("change", "words"), PROBLEMS)
def test_the_worst_problem_is_named(change: dict[str, object], words: str) -> None:
    """A queue with nothing wrong has no problem; else the one that stops it comes first."""
    [queue] = queues_of([GOOD | change])
    found = queue.problem
    assert found.startswith(words)
    assert bool(found) is bool(words)


def test_a_classic_queue_has_one_copy() -> None:
    """It reports neither members nor leader, but the node it lives on."""
    row = {"vhost": "/", "name": "old", "type": "classic", "node": "rabbit@b", "durable": True}
    [queue] = queues_of([row])
    assert queue.problem == "one copy only: it stands still, or is lost, with b"


def test_a_queue_may_have_several_problems() -> None:
    """Each list of problems is complete: one that stands still is also among those that lack replicas."""
    change = {"online": ALL[:1], "leader": None, "consumers": 0}
    [queue] = queues_of([GOOD | change])
    assert [kind for kind, _ in queue.problems()] == [
        Problem.LEADERLESS,
        Problem.UNDER_REPLICATED,
        Problem.UNACKNOWLEDGED,
    ]
