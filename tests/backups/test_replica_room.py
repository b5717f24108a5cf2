"""A restore adds no replica that would raise a disk alarm."""

from rmqcluster.backups.reading.brokers import fitting_replicas
from rmqcluster.broker.replicas import disks, inspection

A, B = "rabbit@a", "rabbit@b"
GIB = 2**30


def replica(name):
    return {"vhost": "/", "name": name, "node": B}


def test_replicas_are_added_while_they_fit():
    sizes = {"first": 2 * GIB, "second": 2 * GIB, "small": 1}
    rows = [["/", name, "quorum", True, A, [A], [A], [A], None, False, 0, 0, None, False, [], {}] for name in sizes]
    disk = {"replicas": [["/", *row] for row in sizes.items()], "df": "", "free": 5 * GIB, "limit": GIB, "machine": ""}
    cluster = {"members": [A, B], "running": [A, B], "drained": [], "room": [], "provisioned": ["", []]}
    answers = {inspection.EXPRESSION: {**cluster, "queues": rows}, disks.EXPRESSION: {A: disk, B: disk}}
    counts = {("/", name): 1 for name in sizes}

    allowed, refusal = fitting_replicas([replica(name) for name in sizes], counts.copy, answers.__getitem__, A)

    assert allowed == [replica("first"), replica("small")]
    assert f"/ second needs 2.7 GiB on {B}, which has 1.3 GiB left" in refusal


def test_an_empty_queue_is_not_measured():
    wanted = [replica("empty")]

    assert fitting_replicas(wanted, lambda: {("/", "empty"): 0}, {}.__getitem__, A) == (wanted, "")
