"""Cuts of three members: under moving traffic, at saturation, and while leaders, majorities and files are lost."""

import statistics
import time
from collections import Counter
from dataclasses import replace
from itertools import pairwise

import pytest

from rmqcluster.backups.model.batches import Omission
from rmqcluster.backups.reading import cut
from rmqcluster.broker.erlang import json_answer
from tests.integration.cut_shop import QUORUM, STREAM, new_shop
from tests.integration.movers import NUMBER, body, moving
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.cuts import change_a_byte

pytestmark = pytest.mark.slow


@pytest.fixture
def shop(formed, monkeypatch):
    with new_shop(formed, monkeypatch) as made:
        yield made


def ring(shop, prefix, count, numbers, size=0):
    """Declares queues that the members lead in turn, shares the messages among them, and returns the routes."""
    names = [f"{prefix}.{position}" for position in range(count)]
    for position, name in enumerate(names):
        shop.declare(name, position % 3 + 1, numbers=numbers[position::count], size=size)
    return list(pairwise([*names, names[0]]))


def judge(shop, total, count):
    """Takes cuts back to back, and returns how many lack a message, and how many name a gap."""
    rows = []
    for done in range(1, count + 1):
        began_at = time.monotonic()
        cuts = shop.cuts.take()
        seconds = time.monotonic() - began_at
        found = shop.found(*shop.names)
        margins = [replace(cuts[name], parts=()) for name in shop.names]
        in_motion = Counter(number for batch in cuts.batches(margins) for number in NUMBER.findall(batch.records))
        needs_margin = any(found[number] == times for number, times in in_motion.items())
        rows.append((len(found) < total, bool(cuts.gaps()), cuts.rounds > 1, needs_margin))
        rows[-1] += (found.total() - len(found), cuts.messages_read, round(1000 * seconds))
        if done % (count // 10) == 0:
            report(rows, total)
    return sum(row[0] for row in rows), sum(row[1] for row in rows)


def report(rows, total):
    lacking, gaps, repeated, needing, *series = zip(*rows, strict=True)
    twice, read, ms = (f"{statistics.median(values):g} (at most {max(values[1:])})" for values in series)
    print(
        f"\n{len(rows)} cuts of {total} messages: {sum(lacking)} lack one, {sum(gaps)} name a gap, "
        f"{sum(repeated)} took another round, {sum(needing)} needed their margin. "
        f"Medians: {twice} twice, {read} read, {ms} ms"
    )


@pytest.mark.timeout(1800)
def test_no_cut_of_a_thousand_lacks_a_message_that_consumers_or_ttls_move(shop):
    routes = ring(shop, "deep", 3, range(60_000), 100) + ring(shop, "shallow", 3, range(60_000, 60_030))
    for leader, (name, target) in enumerate(pairwise(["wait.1", "wait.2", "due"]), 1):
        delay = {"x-message-ttl": 1500, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
        shop.declare(name, leader, QUORUM | delay)
    shop.declare("due", 3, numbers=range(60_030, 60_630))
    with moving(shop.server, [*routes, ("due", "wait.1")], at_once=5, pause_seconds=0.1) as moves:
        wait_until(lambda: moves() > 1000, PATIENCE_SECONDS, "the messages move")
        began_at, moves_before = time.monotonic(), moves()
        assert judge(shop, 60_630, 1000) == (0, 0)
        print(f"{(moves() - moves_before) / (time.monotonic() - began_at):.0f} moves a second")


def test_cuts_come_about_while_consumers_move_messages_as_fast_as_they_can(shop):
    routes = ring(shop, "fast", 6, range(3000), 20_000)
    with moving(shop.server, routes, at_once=100) as moves:
        wait_until(lambda: moves() > 10_000, PATIENCE_SECONDS, "the messages move")
        began_at, moves_before = time.monotonic(), moves()
        assert judge(shop, 3000, 20) == (0, 0)
        print(f"{(moves() - moves_before) / (time.monotonic() - began_at):.0f} moves a second")


def test_damage_on_the_leader_is_made_up_for_by_a_replica(shop):
    for name, arguments in (("orders", QUORUM), ("events", STREAM)):
        shop.declare(name, 2, arguments)
    for name, numbers in (("orders", [7001, 7002, 7003]), ("events", [7011, 7012, 7013])):
        for number in numbers:
            shop.publish(name, [number])
    brokers = shop.cuts.brokers
    brokers.evaluate(json_answer("rabbit_quorum_queue:wal_force_roll_over('" + shop.cluster.name(2) + "')"))
    for number in (7002, 7012):
        wait_until(
            lambda number=number: change_a_byte(shop.cluster.mnesia(2), body(number)), PATIENCE_SECONDS, "a file"
        )

    assert shop.cuts.take().gaps() == {}

    assert (shop.numbers("orders"), shop.numbers("events")) == ([7001, 7002, 7003], [7011, 7012, 7013])


@pytest.mark.parametrize(("step", "member"), [("mark", 2), ("read", 1)])
def test_a_cut_goes_on_with_the_new_leaders_and_reads_nothing_again(shop, step, member):
    for name, arguments in (("orders", QUORUM), ("events", STREAM)):
        shop.declare(name, member, arguments, range(1000))
    shop.cuts.take()
    for name in shop.names:
        shop.publish(name, [1000])
    shop.cuts.before(step, lambda: shop.cluster.kill_broker(member))

    assert shop.cuts.take().gaps() == {}

    assert shop.numbers("orders") == shop.numbers("events") == list(range(1001))
    assert shop.cuts.messages_read == 2


def test_the_queues_of_a_frozen_member_keep_their_last_messages_and_are_a_gap(shop, monkeypatch):
    monkeypatch.setattr(cut, "RETRY_SECONDS", 0)
    shop.declare("alone", 3, QUORUM | {"x-quorum-initial-group-size": 1}, range(5))
    shop.declare("orders", 1, numbers=range(5))
    shop.cuts.take()
    shop.publish("orders", [5])
    shop.cluster.pause(3)

    wait_until(lambda: "orders" not in shop.cuts.take().gaps(), PATIENCE_SECONDS, "a cut meets no election")

    assert (shop.cuts["alone"].saved.omission, shop.numbers("alone")) == (Omission.FAILED, list(range(5)))
    assert shop.numbers("orders") == list(range(6))
    shop.cluster.heal()
    wait_until(lambda: not shop.cuts.take().gaps(), PATIENCE_SECONDS, "the gap is closed")
    assert shop.numbers("alone") == list(range(5))
