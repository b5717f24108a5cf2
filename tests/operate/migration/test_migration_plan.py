"""What a migration copies, translates and refuses."""

import json
import re

import pytest

from rmqcluster.broker.definitions import reading
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.operate.conversion.facts import MemberFacts
from rmqcluster.operate.migration.journal import Migration
from tests.operate.migration.plan_builder import (
    ADA,
    binding,
    exchange,
    named,
    permission,
    plan,
    policy,
    policy_of,
    queue,
    types,
)

MIRRORED = {"ha-mode": "all"}


def test_each_kind_of_queue():
    planned = plan(
        queue("plain", arguments={"x-queue-mode": "lazy", "x-message-ttl": 5}),
        queue("urgent", arguments={"x-max-priority": 9}),
        queue("log", "stream"),
        queue("brief", durable=False),
        queue("reply", auto_delete=True),
        queue("amq.gen-1"),
        queue("mine", exclusive=True),
        bindings=[binding("amq.topic", "plain"), binding("amq.topic", "reply"), binding("amq.rabbitmq.event", "plain")],
    )

    assert types(planned) == {"plain": "quorum", "urgent": "classic", "log": "stream", "brief": "classic"}
    assert planned.queues[2].arguments == {"x-message-ttl": 5, "x-queue-type": "quorum", "x-rmqcluster-untyped": True}
    assert sorted(planned.routes["shop"]) == ["brief", "plain", "urgent"]
    assert {(one.queue, one.kind) for one in planned.stays_classic} == {
        ("urgent", "priorities"),
        ("brief", "temporary"),
    }
    assert planned.additions["bindings"] == [binding("amq.topic", "plain")]
    assert all(name in "\n".join(planned.lines()) for name in ("reply", "amq.gen-1", "mine", "amq.rabbitmq.event"))
    assert {note.queue for note in planned.left_out if note.kind == "temporary"} == {"reply", "amq.gen-1", "mine"}
    assert named(planned, "type") == {"log"}
    assert "Backlog at the source: 9 messages" in planned.lines()[-1]
    assert types(plan(queue("brief", durable=False), version="4.3.6")) == {}


def test_a_consumer_with_global_qos_keeps_its_queue_classic():
    consumer = {"queue": {"vhost": "shop", "name": "celery"}, "channel_details": {"name": "c (1)"}}
    seen = {"channels": [{"name": "c (1)", "global_prefetch_count": 4}], "consumers": [consumer]}

    assert types(plan(queue("celery"), queue("other"), seen=seen)) == {"celery": "classic", "other": "quorum"}


def test_policies_keep_their_other_keys_and_reach_no_more_queues():
    policies = [
        policy("ha-all", ".*", MIRRORED),
        policy("ttl", "^work", MIRRORED | {"message-ttl": 9}, 1),
        policy("spare", "^work.kept$", MIRRORED, 2),
    ]
    planned = plan(queue("work"), queue("work.kept"), queue("work.quorum", "quorum"), policies=policies)

    assert [row["name"] for row in planned.additions["policies"]] == ["ttl", "spare"]
    assert policy_of(planned, "work", "quorum") == {"message-ttl": 9}
    assert "message-ttl" not in policy_of(planned, "work.kept", "quorum")
    assert policy_of(planned, "work.quorum", "quorum") is None


def test_a_copied_policy_spares_this_clusters_own_queues():
    here = {"vhosts": [{"name": "shop"}], "queues": [queue("ours", "quorum")]}
    planned = plan(queue("theirs"), policies=[policy("short", ".*", {"max-length": 5})], here=here)

    assert (policy_of(planned, "ours", "quorum"), policy_of(planned, "theirs", "quorum")) == (None, {"max-length": 5})
    assert planned.routes["shop"]["theirs"].max_length == 5


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_no_queue_gains_a_delivery_limit(kind):
    [lifting] = plan(queue("work", kind)).additions["parameters"]

    assert re.search(lifting["value"]["pattern"], "work")
    assert (lifting["component"], lifting["value"]["definition"]) == ("operator_policy", {"delivery-limit": 10**9})


def test_the_queues_that_get_dead_letters_are_known():
    queues = [queue("delay", arguments={"x-dead-letter-exchange": "out"}), queue("work"), queue("other")]
    queues += [queue("back", arguments={"x-dead-letter-exchange": ""})]
    bindings = [binding("out", "in", "exchange"), binding("in", "out", "exchange"), binding("in", "work")]

    routes = plan(*queues, exchanges=[exchange("out"), exchange("in")], bindings=bindings).routes["shop"]

    assert {name: route.feeds for name, route in routes.items()} == {
        "delay": ["work"],
        "back": None,
        "work": [],
        "other": [],
    }


def test_an_account_of_ours_gets_neither_another_password_nor_rights():
    users = [ADA, ADA | {"name": "admin"}, ADA | {"name": "guest"}, ADA | {"name": "rmqcluster-migration-01020304"}]
    here = {"users": [{"name": "admin", "password_hash": "OURS"}]}
    planned = plan(users=users, permissions=[permission(row["name"]) for row in users], here=here)

    assert planned.additions["users"] == [ADA | {"tags": ["management"]}]
    assert planned.additions["permissions"] == [permission("ada")]
    assert [(one.kind, "admin" in one.what) for one in planned.left_out] == [("clash", True), ("clash", False)]


def test_one_vhost_takes_only_its_own_accounts():
    sections = {"vhosts": [{"name": "shop"}, {"name": "/"}], "users": [ADA, ADA | {"name": "bob"}]}
    sections["permissions"] = [permission("ada"), permission("ada", "/"), permission("bob", "/")]

    planned = plan(queue("work"), queue("other", vhost="/"), selected=["shop"], **sections)

    assert planned.as_json()["additions"] | {"parameters": []} == {name: [] for name in planned.additions} | {
        "users": ["ada"], "vhosts": ["shop"], "permissions": ["shop ada"], "queues": ["shop work"]
    }  # fmt: skip
    with pytest.raises(WrongArgument, match="no vhost shp; it has shop, /"):
        plan(selected=["shp"], **sections)


def test_links_are_named_and_no_secret_is_shown():
    shovel = {"vhost": "shop", "component": "shovel", "name": "out", "value": {"dest-uri": "amqp://a:SECRET@b"}}
    planned = plan(queue("work"), parameters=[shovel])

    shown = "\n".join(planned.lines()) + json.dumps(planned.as_json())
    assert "shovel out" in shown
    assert "rabbitmq_mqtt" in shown
    assert not re.search("SECRET|HASH", shown)
    assert "SECRET" not in json.dumps([planned.as_file(), planned.additions])


def test_what_was_copied_is_not_copied_again_and_is_a_definitions_file():
    source = {"policies": [policy("ttl", ".*", MIRRORED | {"message-ttl": 9})], "exchanges": [exchange("in")]}
    source["bindings"] = [binding("in", "work"), binding("in", "brief")]
    queues = queue("work"), queue("brief", durable=False)
    first = plan(*queues, **source)

    again = plan(*queues, here=first.additions, **source)

    assert not any(again.additions.values())
    assert (again.refusals, again.routes) == ((), first.routes)
    assert [row["name"] for row in reading.check(first.as_file())["queues"]] == ["work"]


@pytest.mark.parametrize(
    ("changes", "kind"),
    [
        ({"here": {"queues": [queue("work", arguments={"x-max-length": 1})]}}, "clash"),
        ({"exchanges": [exchange("in")], "here": {"exchanges": [exchange("in", "fanout")]}}, "clash"),
        ({"exchanges": [exchange("in", "x-consistent-hash")]}, "plugin"),
        ({"members": [MemberFacts("rabbit@a", "4.2.5", 100)]}, "disk"),
        ({"members": [MemberFacts("rabbit@a", "4.2.5"), MemberFacts("rabbit@b", None)]}, "member"),
        ({"members": [MemberFacts("rabbit@a", "4.2.5", 2**30, queue_limit=0)]}, "queue_limit"),
        ({"version": "3.12.14"}, "version"),
    ],
)
def test_refusals(changes, kind):
    assert [refusal.kind for refusal in plan(queue("work"), **changes).refusals] == [kind]


@pytest.mark.parametrize(
    ("there", "here", "is_copied"),
    [("NEW", "HASH", True), ("HASH", "NEW", False), ("NEW", "NEWER", False), ("HASH", None, False)],
)
def test_a_change_at_the_source_is_copied_unless_there_was_one_here(there, here, is_copied):
    first = plan(queue("work"))
    begun = Migration("", (), "", vhosts=first.routes, copied=first.copied)
    accounts = {
        "users": [ADA | {"password_hash": here}] if here else [],
        "permissions": [permission("ada")] * bool(here),
    }

    again = plan(queue("work"), users=[ADA | {"password_hash": there}], here=first.additions | accounts, begun=begun)

    assert [row["password_hash"] for rows in again.additions.values() for row in rows] == ["NEW"] * is_copied
    assert not again.left_out


@pytest.mark.parametrize(
    ("version", "read", "is_named"), [("4.3.9", "^work$", True), ("4.3.9", ".*", False), ("4.3.8", "^work$", False)]
)
def test_the_plan_names_who_is_disconnected_by_permissions_that_follow_the_source(version, read, is_named):
    first = plan(queue("work"), version=version)
    begun = Migration("", (), "", vhosts=first.routes, copied=first.copied)
    permissions = [permission("ada") | {"read": read}]

    again = plan(queue("work"), permissions=permissions, here=first.additions, begun=begun, version=version)

    assert again.additions["permissions"] == ([] if read == ".*" else permissions)
    assert ["account ada in shop" in one.what for one in again.caveats if one.kind == "disconnection"] == [
        True
    ] * is_named
    assert not any(one.kind == "disconnection" for one in first.caveats)


def test_this_cluster_is_no_source():
    def record(cluster_id):
        return [{"name": "rmqcluster", "value": {"cluster_id": cluster_id}}]

    assert not plan(global_parameters=record("a"), here={"global_parameters": record("b")}).refusals
    with pytest.raises(OperationRefused, match="is this cluster itself"):
        plan(global_parameters=record("a"), here={"global_parameters": record("a")})


def test_a_printed_command_takes_no_name_for_an_option():
    [reason] = plan(queue("--all", arguments={"x-max-priority": 9})).stays_classic

    assert reason.fix.endswith("convert --vhost shop -- --all")
