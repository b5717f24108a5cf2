"""The plan of a migration at the limits of patterns and vhosts, and for a large source."""

import re
from hashlib import sha256

import pytest

from rmqcluster.broker.definitions.name_patterns import fits
from rmqcluster.operate.migration.source import forwarder_rights
from rmqcluster.operate.transfer.forwarding import LOCK_QUEUE
from tests.operate.migration.plan_builder import (
    binding,
    exchange,
    limits,
    permission,
    plan,
    policy,
    policy_of,
    queue,
)
from tests.support.migration_rig import lines_run


@pytest.mark.parametrize(("version", "kinds"), [("4.2.5", []), ("4.3.5", ["version"])])
def test_a_pattern_that_is_too_long_here_is_refused(version, kinds):
    planned = plan(permissions=[permission("ada") | {"read": "a|" * 600}], version=version)

    assert [refusal.kind for refusal in planned.refusals] == kinds


def test_the_plan_says_if_the_forwarder_has_too_many_queues_to_be_listed():
    planned = plan(*(queue(sha256(b"%d" % number).hexdigest()) for number in range(20)), old="4.3.0")

    assert "may configure everything" in "\n".join(planned.lines())


@pytest.mark.parametrize(
    ("changes", "is_refused"),
    [
        ({"parameters": limits(max_queues=3)}, False),
        ({"parameters": limits(max_queues=-1)}, False),
        ({"parameters": limits(max_queues=2)}, True),
        ({"parameters": limits(max_connections=0)}, True),
        ({"here": {"parameters": limits(max_queues=2)}}, False),
        ({"here": {"parameters": limits(max_queues=2), "queues": [queue("ours")]}}, True),
        ({"parameters": limits(max_queues=3), "here": {"queues": [queue("ours"), queue("too")]}}, True),
    ],
)
def test_a_limit_of_the_vhost_that_would_be_exceeded_is_refused(changes, is_refused):
    assert {refusal.kind for refusal in plan(queue("a"), queue("b"), **changes).refusals} == (
        {"queue_limit"} if is_refused else set()
    )


def test_a_policy_that_would_spare_too_many_queues_lists_its_own():
    ours = [queue(sha256(b"%d" % number).hexdigest(), "quorum") for number in range(1000)]

    planned = plan(queue("theirs"), policies=[policy("short", ".*", {"max-length": 5})], here={"queues": ours})

    assert all(fits(row["pattern"]) for row in planned.additions["policies"])
    assert policy_of(planned, "theirs", "quorum") == {"max-length": 5}
    assert policy_of(planned, ours[0]["name"], "quorum") is None


@pytest.mark.parametrize(("version", "is_needed"), [("4.2.5", 0), ("4.2.6", 1), ("4.3.0", 1), ("4.3.5", 0)])
def test_the_forwarder_may_configure_its_queues_only_where_counting_needs_that(version, is_needed):
    names = [f"work.{number}" for number in range(20)]
    pattern = forwarder_rights(version, names)["configure"]

    allowed = [name for name in (*names, LOCK_QUEUE, "work.1000", "work.1\n", "work", "") if re.search(pattern, name)]

    assert (allowed, fits(pattern, version)) == ([*names * is_needed, LOCK_QUEUE], True)
    assert [note.kind for note in plan(queue("work"), old=version).caveats].count("version") == is_needed


@pytest.mark.ci
def test_ten_times_the_vhosts_are_ten_times_the_work():
    def work(count):
        names = [f"vhost {number}" for number in range(count)]
        own = {"policies": policy("ttl", ".*", {"message-ttl": 9}), "exchanges": exchange("in")}
        own |= {"bindings": binding("in", "work"), "permissions": permission("ada")}
        sections = {section: [row | {"vhost": name} for name in names] for section, row in own.items()}
        queues, here = [queue("work", vhost=name) for name in names], {"policies": sections["policies"]}
        return lines_run(lambda: plan(*queues, here=here, vhosts=[{"name": name} for name in names], **sections))

    work(1)  # fills the caches
    assert work(200) < 11 * work(20)
