"""Which queues a purge takes, and what it says that they have."""

import pytest

from rmqcluster.broker.admin.discards import QueueCounter
from rmqcluster.broker.admin.purge import FAILED, LEFT_ALONE, PLANNED, PURGED, chosen, counted, extent, planned, summary
from rmqcluster.errors import WrongArgument

QUEUES = [{"vhost": vhost, "name": name} for vhost, name in ["Aa", "Ab", "Bb", "Bc"]]


@pytest.mark.parametrize(
    ("names", "vhost", "taken"),
    [((), None, "Aa Ab Bb Bc"), (("a", "c"), None, "Aa Bc"), (("b",), "B", "Bb"), ((), "A", "Aa Ab")],
)
def test_only_the_named_queues_are_taken(names, vhost, taken):
    assert [queue["vhost"] + queue["name"] for queue in chosen(QUEUES, names, vhost)] == taken.split()


@pytest.mark.parametrize(
    ("names", "vhost", "words"),
    [
        (("a", "typo"), None, "no queue typo"),
        (("",), None, "no queue"),
        (("b",), None, "A, B each have a queue b.*--vhost"),
        (("c",), "A", "no queue c in the virtual host A"),
        ((), "", "no queue in the virtual host"),
    ],
)
def test_a_doubtful_choice_purges_nothing(names, vhost, words):
    with pytest.raises(WrongArgument, match=words):
        chosen(QUEUES, names, vhost)


@pytest.mark.parametrize(
    ("names", "vhost", "meant"),
    [(("order",), None, "orders"), (("orders",), "fog", "--vhost /fog"), ((), "fog", "--vhost /fog")],
)
def test_a_mistyped_name_gets_a_suggestion(names, vhost, meant):
    with pytest.raises(WrongArgument, match=rf"Nothing was purged\. Did you mean {meant}\?"):
        chosen([{"vhost": "/fog", "name": "orders"}], names, vhost)


@pytest.mark.parametrize(
    ("outcomes", "total"),
    [
        ([PURGED], "1 of 1 queue purged"),
        ([PURGED, FAILED, LEFT_ALONE], "1 of 3 queues purged"),
        ([PLANNED, LEFT_ALONE], "1 of 2 queues would be purged"),
    ],
)
def test_the_last_line_counts_only_the_queues_that_are_emptied(outcomes, total):
    entries = [planned(QUEUES[0]) | {"outcome": outcome} for outcome in outcomes]

    assert summary(entries)["text"].splitlines()[-1] == total


def test_the_counts_are_the_queues_own_and_never_the_statistics():
    entries = [planned(queue | {"messages": 0, "messages_ready": 0}) for queue in QUEUES[:3]]
    answers = [{"messages": 2001, "ready": 2000, "limited": 2000}, None, {"messages": 940, "limited": 940}]

    entries = counted(entries, QueueCounter(lambda _: answers), pytest.fail)

    assert summary(entries)["text"].splitlines()[:3] == [
        "A a: would be purged (2000 ready)",
        "A b: would be purged (unknown ready)",
        "B b: would be purged (0 ready; 940 dead letters or delayed retries, which RabbitMQ purges from 4.3 on)",
    ]
    assert extent(entries[1:2]) == "every message in 1 queue (their number is unknown)"
