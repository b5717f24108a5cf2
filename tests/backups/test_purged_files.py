"""A directory of dated backups after a purge or a deletion: which file stays, and which one is restored."""

import json
from pathlib import Path

import pytest

from rmqcluster.backups.restoring import message_restoring
from rmqcluster.errors import CommandFailed
from tests.support.backup_rig import binding, exchange, permission, queue, user
from tests.support.purged_shop import Shop, numbered

NIGHTLY = ("backup", "kept", "--keep", "3")
UNDO = ("restore", "kept", "--queue", "orders", "--yes")
ORDERS = numbered("order", 50)


@pytest.fixture
def queues(broker, monkeypatch):
    return Shop(broker, monkeypatch)


@pytest.fixture
def nights(run, queues):
    """Takes a backup each night, and ends at the next noon."""

    def back_up(count):
        for _ in range(count):
            queues.wait(hours=12)
            assert run(*NIGHTLY)[0] == 0
            queues.wait(hours=12)

    return back_up


def numbers():
    return sorted(int(file.stem.rpartition("-")[2]) for file in Path("kept").iterdir())


@pytest.mark.parametrize("has_detector", [True, False])
@pytest.mark.parametrize("later_nights", [0, 1, 5])
@pytest.mark.parametrize("new", [0, 3])
def test_a_purge_is_undone_in_one_command(run, queues, nights, has_detector, later_nights, new):
    queues.has_detector = has_detector
    nights(2)
    queues.purge("orders")
    queues.publish("orders", new)
    nights(later_nights)

    code, said = run(*UNDO)

    assert (code, queues.messages["orders"]) == (0, numbered("new", new) + ORDERS)
    assert ("purged by ada" in said) == has_detector
    assert (run(*UNDO)[0], len(queues.messages["orders"])) == (1, new + 50)


def test_an_older_file_or_a_queue_in_use_needs_consent(run, queues, nights):
    nights(1)
    queues.purge("orders")
    queues.publish("orders", 1)
    assert "behind those that have arrived" in run("restore", "kept", "--queue", "orders")[1]
    queues.messages["orders"] = []
    nights(1)
    assert (run("restore", "kept", "--queue", "orders")[0], queues.messages["orders"]) == (1, [])


def test_a_deleted_queue_comes_back_with_its_bindings_and_nothing_else(broker, run, queues, nights):
    broker.declare(users=[user("ada", "ada")], exchanges=[exchange("shop")], bindings=[binding("shop", "orders")])
    nights(1)
    queues.delete("orders")
    queues.delete("mails")
    broker.declare(users=[user("ada", "changed")])
    nights(4)

    assert (run(*UNDO)[0], queues.messages) == (0, {"orders": ORDERS})
    assert broker.definitions["bindings"] == [binding("shop", "orders")]
    assert (broker.row("queues", "mails"), broker.row("users", "ada")) == (None, user("ada", "changed"))


def test_a_deleted_virtual_host_comes_back_with_its_permissions(broker, run, queues, nights):
    broker.declare(users=[user("ada", "ada")], permissions=[permission("ada", "/fog")], queues=[queue("idle")])
    nights(1)
    for name in ("orders", "mails", "idle"):
        queues.delete(name)
    broker.definitions |= {"vhosts": [], "permissions": []}

    assert (run("restore", "kept", "--vhost", "/fog", "--yes")[0], queues.messages["orders"]) == (0, ORDERS)
    assert broker.row("queues", "idle")
    assert permission("ada", "/fog") in broker.definitions["permissions"]


def test_a_backup_without_messages_of_the_queue_is_never_a_success(run, queues, nights):
    queues.messages["orders"] = []
    nights(1)
    for source in ("kept", str(next(Path("kept").iterdir()))):
        code, said = run("restore", source, "--queue", "orders", "--yes")
        assert (code, "of /fog orders" in said, "done" in said) == (1, True, False)


def test_consumed_messages_do_not_stand_in_for_purged_ones_that_were_never_saved(run, queues, nights):
    nights(1)
    queues.messages["orders"] = []
    nights(1)
    queues.publish("orders", 7)
    queues.purge("orders")

    code, said = run(*UNDO)

    assert (code, "orders" in queues.messages) == (1, False)
    assert "no backup that was found has those messages. For the 50 in kept/" in said


def test_a_queue_that_its_consumers_have_emptied_pins_nothing(run, queues, nights):
    nights(1)
    queues.messages["orders"] = numbered("order", 2)
    nights(1)
    assert json.loads(run(*UNDO, "--plan", "--json")[1])["file"].endswith("-2.zip")
    nights(3)
    assert numbers() == [3, 4, 5]


def test_the_file_from_before_a_purge_stays_for_two_weeks(queues, nights):
    nights(2)
    queues.purge("orders")
    nights(14)
    assert numbers() == [2, 14, 15, 16]
    nights(1)
    assert numbers() == [15, 16, 17]


def test_the_file_that_an_unfinished_restore_needs_stays_until_that_is_given_up(run, queues, nights, monkeypatch):
    def fail(*_):
        raise CommandFailed("the connection broke")

    nights(1)
    monkeypatch.setattr(message_restoring, "carry_out", fail)
    assert run(*UNDO, "--add")[0] == 1
    nights(4)
    assert numbers() == [1, 3, 4, 5]
    assert run("restore", "--abandon", "--yes")[0] == 0
    nights(1)
    assert numbers() == [4, 5, 6]


def test_a_clock_that_jumps_ahead_does_not_end_the_pin_at_once(queues, nights):
    nights(1)
    queues.purge("orders")
    nights(1)
    queues.wait(days=4000)
    nights(3)
    assert numbers() == [1, 3, 4, 5]


def test_daily_purges_neither_fill_the_disk_nor_crowd_out_another_queue(queues, nights):
    nights(1)
    queues.purge("orders")
    for _ in range(9):
        queues.publish("mails", 100)
        nights(1)
        queues.purge("mails")
    assert (numbers()[0], len(numbers())) == (1, 5)


def test_a_whole_restore_does_not_take_the_purged_cluster_unasked(broker, run, queues, nights):
    queues.publish("orders", 1000)
    nights(1)
    queues.purge("orders")
    nights(4)
    broker.found("second")

    code, said = run("restore", "kept", "--yes")

    assert (code, "-1.zip is from before a purge" in said, broker.imports) == (1, True, [])
