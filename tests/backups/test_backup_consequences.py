"""What a restore refuses or names because applications would notice it, and what a backup says that it lacks."""

import json
from dataclasses import replace

import pytest

from rmqcluster.backups.model import exact
from rmqcluster.backups.model.contents import WaitingMessages, parse_contents
from rmqcluster.backups.restoring import consequences
from rmqcluster.backups.restoring.differences import Effect, deviations
from rmqcluster.broker.argument_types import EXACT
from rmqcluster.broker.definitions.mistakes import mistakes
from rmqcluster.cluster.core.queues.helpers import JOURNAL, MIGRATION, helper_name
from tests.support.backup_rig import binding, exchange, queue, user

BACKUP, RESTORE = ("backup", "b.zip"), ("restore", "b.zip")
VOID = binding("amq.headers", "a") | {"arguments": {"region": "undefined"}}
RING = exchange("ring", type="x-consistent-hash")
RINGED = [binding("ring", name) | {"routing_key": "1"} for name in "ab"]


def cluster(kind="quorum", is_exact=True, **sections):
    definitions = {"rabbitmq_version": "4.2.5", "users": [user("a", "a")], "vhosts": [{"name": "/fog"}], **sections}
    queues = [row | {"type": kind, "members": []} for row in sections.get("queues", ())]
    return parse_contents({"definitions": definitions, "queues": queues, "is_exact": is_exact})


def policy(definition, name="p", priority=0):
    return {"vhost": "/fog", "name": name, "pattern": "^a", "priority": priority, "definition": definition}


def limit(queues):
    return {"vhost": "/fog", "component": "vhost-limits", "name": "limits", "value": {"max-queues": queues}}


def planned(saved, running, backlog=None):
    """The names of what is refused, and the notes."""
    backlogs = {("/fog", "a"): backlog} if backlog else {}
    rows = consequences.without_losses(running, deviations(saved, running), backlogs)
    notes = consequences.of_restore(saved, running, rows, backlogs)
    return [row.label for row in rows if row.effect is Effect.REFUSE], [(x.kind, x.queues, x.asks) for x in notes]


ASKS, NAMED, REFUSED = ([], [("lower_limit", ("a",), True)]), ([], [("lower_limit", ("a",), False)]), (["/fog p"], [])


@pytest.mark.parametrize(
    ("definition", "backlog", "expected"),
    [
        ({"max-length": 4}, WaitingMessages(5, 50, 1), REFUSED),
        ({"max-length-bytes": 49}, WaitingMessages(5, 50, 1), REFUSED),
        ({"expires": 1000}, WaitingMessages(5, 50, 0), REFUSED),
        ({"expires": 1000}, WaitingMessages(5, 50, 1), ASKS),
        ({"max-length": 5}, WaitingMessages(5, 50, 1), ASKS),
        ({"message-ttl": 1}, WaitingMessages(5, 50, 1), ASKS),
        ({"max-length": 4}, None, ASKS),
        ({"max-length": 4}, WaitingMessages(0, 0, 0), NAMED),
        (
            {"max-length": 4, "overflow": "reject-publish"},
            WaitingMessages(5, 50, 1),
            ([], [("policy", ("a",), False)] * 2),
        ),
        (
            {"max-length": 4, "max-priority": 1},
            WaitingMessages(5, 50, 1),
            ([], []),
        ),  # a quorum queue ignores that policy
    ],
)
def test_a_policy_for_a_queue_that_exists(definition, backlog, expected):
    running = cluster(queues=[queue("a"), queue("other")])

    assert planned(cluster(policies=[policy(definition)]), running, backlog) == expected


@pytest.mark.parametrize(
    ("policies", "expected"),
    [
        ([policy({"max-length": 4, "queue-mode": "lazy"})], REFUSED),
        ([policy({"max-length": 4}) | {"apply-to": "classic_queues"}], REFUSED),
        ([policy({"max-length": 5, "queue-mode": "lazy"})], ASKS),
        ([policy({"max-length": 5}), policy({"queue-mode": "lazy"}, "low", -1)], ASKS),
    ],
)
def test_a_policy_for_classic_queues_may_reach_a_quorum_queue_where_that_is_the_default(policies, expected):
    vhosts = [{"name": "/fog", "default_queue_type": "quorum"}]
    running = cluster(vhosts=vhosts, queues=[queue("a"), queue("other")])

    assert planned(cluster(vhosts=vhosts, policies=policies), running, WaitingMessages(5, 50, 1)) == expected


def test_a_policy_that_applies_in_place_of_a_refused_one_is_judged_too():
    saved = cluster(policies=[policy({"max-length": 1}, "high", 1), policy({"max-length": 2}, "low")])

    assert planned(saved, cluster(queues=[queue("a")]), WaitingMessages(5, 50, 0)) == (["/fog high", "/fog low"], [])


def test_a_policy_that_displaces_dead_lettering_is_named():
    running = cluster(queues=[queue("a")], policies=[policy({"dead-letter-exchange": "dlx"}, "now")])
    saved = cluster(policies=[policy({"dead-letter-exchange": "old"}, priority=1)])

    (note,) = consequences.of_restore(saved, running, deviations(saved, running), {})

    assert (note.queues, note.text) == (("a",), "policies change its dead-letter-exchange: dlx -> old")


def test_a_lower_limit_needs_consent(broker, run):
    broker.declare(policies=[policy({"message-ttl": 1})])
    assert run(*BACKUP)[0] == 0
    broker.found("second")
    broker.declare(queues=[queue("a")])

    code, said = run(*RESTORE)

    assert (code != 0, broker.imports) == (True, [])
    assert "note: /fog a: the policy p lowers message-ttl to 1" in said
    assert "Cluster: " in said
    assert run(*RESTORE, "--yes")[0] == 0


def test_queues_beyond_the_limit_are_refused_with_their_bindings():
    saved = cluster(queues=[queue("a"), queue("b")], bindings=[binding("amq.topic", "b")])
    running = cluster(queues=[queue("own")], parameters=[limit(2)])

    assert planned(saved, running)[0] == ["/fog b", "/fog amq.topic -> b"]


@pytest.mark.parametrize(("saved_limit", "order"), [(3, ["parameters", "queues"]), (1, ["queues", "parameters"])])
def test_a_higher_limit_is_restored_before_the_queues_and_a_lower_one_after(saved_limit, order):
    saved = cluster(queues=[queue("a")], parameters=[limit(saved_limit)])
    running = cluster(queues=[queue("own")], parameters=[limit(2)])

    assert [row.section for row in deviations(saved, running)] == order
    assert planned(saved, running) == ([], [("max_queues", (), False)] if saved_limit == 1 else [])


def test_an_exchange_type_that_the_cluster_lacks_is_refused():
    saved = cluster(exchanges=[exchange("plain"), exchange("last", type="x-lvc")])

    assert planned(saved, replace(cluster(), exchange_types=frozenset({"topic"})))[0] == ["/fog last"]


def test_types_that_cannot_be_written_are_refused_and_unknown_ones_are_named():
    running = cluster(is_exact=False, queues=[queue("a")])

    assert planned(cluster(queues=[queue("a")], bindings=[VOID | {EXACT: "eA=="}]), running)[0] == [
        "/fog amq.headers -> a"
    ]
    older = cluster(is_exact=False, queues=[queue("a")], bindings=[VOID])
    assert planned(older, running) == ([], [("argument_types", (), False)])
    assert deviations(older, cluster(queues=[queue("a")], bindings=[VOID | {EXACT: "eA=="}])) == []


def test_a_ring_that_cannot_be_restored_is_named():
    queues, ring = [queue("a"), queue("b")], RING | {exact.RING: [["queue", "b", 1], ["queue", "a", 1]]}
    saved = cluster(queues=queues, exchanges=[ring], bindings=RINGED)
    other_order = RING | {exact.RING: ring[exact.RING][::-1]}

    assert planned(saved, cluster()) == ([], [])
    assert [row.row["destination"] for row in deviations(saved, cluster()) if row.section == "bindings"] == ["b", "a"]
    named = ([], [("ring", ("a", "b"), False)])
    assert planned(saved, cluster(queues=queues, exchanges=[other_order], bindings=RINGED)) == named
    assert planned(cluster(is_exact=False, queues=queues, exchanges=[RING], bindings=RINGED), cluster()) == named


def test_a_quorum_default_leaves_existing_queues_declarable():
    vhosts = [{"name": "/fog", "metadata": {"default_queue_type": "quorum"}}]

    assert planned(cluster(vhosts=vhosts), cluster("classic", queues=[queue("a")]))[1] == []


def test_another_default_type_and_a_shovel_name_their_queues():
    shovel = {"vhost": "/fog", "component": "shovel", "name": "move", "value": {"src-queue": "a"}}
    running = cluster(queues=[queue("a")], vhosts=[{"name": "/fog", "metadata": {"default_queue_type": "quorum"}}])

    notes = planned(cluster(parameters=[shovel]), running)[1]

    assert notes == [("default_queue_type", ("a",), True), ("shovel", ("a",), True)]


def test_a_backup_names_what_it_cannot_hold(broker, run):
    broker.plugins = ("rabbitmq_management", "of_a_vendor")
    later = exchange("later", type="x-delayed-message", arguments={"x-delayed-type": "direct"})
    broker.declare(exchanges=[later, exchange("last", type="x-lvc"), RING], queues=[queue("a")], bindings=[VOID])

    code, said = run(*BACKUP)

    assert code == 0
    assert "the messages that the exchange /fog later (x-delayed-message) holds are not in the backup" in said
    assert "/fog amq.headers -> a could not be read: RABBITMQ_ERLANG_COOKIE is not set" in said
    assert "rmqcluster: a restore may change where messages go" in said
    kinds = [note["kind"] for note in json.loads(run(*BACKUP, "--json")[1])["not_saved"]]
    assert kinds == [*["held_by_plugin"] * 3, "argument_types", "ring"]


def test_journals_and_helpers_in_a_backup_stay_there():
    journals = [{"name": name, "value": {"queues": []}} for name in (JOURNAL, MIGRATION)]
    saved = cluster(
        global_parameters=journals,
        queues=[queue(helper_name("a"))],
        bindings=[binding("amq.topic", helper_name("a"))],
        policies=[policy({"delivery-limit": 5}, "rmqcluster.convert")],
        users=[user("a", "a"), user("rmqcluster-mover-1-0a1b2c3d", "x")],
    )

    assert deviations(saved, cluster()) == []


def test_nothing_is_restored_during_a_conversion(broker, run):
    broker.declare(queues=[queue("a")])
    assert run(*BACKUP)[0] == 0
    broker.found("second")
    broker.declare(global_parameters=[{"name": JOURNAL, "value": {"queues": [queue("a")]}}])

    code, said = run(*RESTORE, "--yes")

    assert (code != 0, "queues are being converted" in said, broker.imports) == (True, True, [])


def test_types_from_another_cluster_are_not_taken():
    export = {"global_parameters": [{"name": "internal_cluster_id", "value": "ours"}]}

    with pytest.raises(ValueError, match="different clusters"):
        exact.completed(export, ["theirs", [], [], []])


@pytest.mark.parametrize(
    ("section", "row", "count"),
    [
        ("bindings", VOID | {"arguments": {"region": None}}, 0),
        ("bindings", VOID | {"arguments": {"region": [None]}}, 1),
        ("queues", queue("a", own=None), 1),
        ("exchanges", exchange("e", arguments={"own": {"inner": None}}), 1),
    ],
)
def test_a_null_that_cannot_be_imported_is_a_mistake_of_a_definitions_file(section, row, count):
    assert sum("has a null" in words for words in mistakes({section: [row]})) == count


def named_cluster(cluster_id, name, **sections):
    parameters = [{"name": "rmqcluster", "value": {"cluster_id": cluster_id}}]
    if name:
        parameters.append({"name": "cluster_name", "value": name})
    return cluster(global_parameters=parameters, **sections)


@pytest.mark.parametrize(
    ("saved_name", "words"),
    [("old shop", "set_cluster_name -- 'old shop'"), ("new", "each gets only some"), (None, "had no name")],
)
def test_the_name_of_another_cluster_is_not_restored_and_its_upstream_queues_are_noted(saved_name, words):
    saved = named_cluster("c1", saved_name, policies=[policy({"federation-upstream-set": "all"})])
    running = named_cluster("c2", "new")

    rows = deviations(saved, running)
    [note] = consequences.of_restore(saved, running, rows, {})

    assert [row.section for row in rows] == ["policies"]
    assert words in note.text


@pytest.mark.parametrize(("cluster_id", "scope"), [("c1", "exchanges"), ("c2", "queues")])
def test_federation_needs_no_note_in_the_same_cluster_or_for_queues(cluster_id, scope):
    saved = named_cluster("c1", "shop", policies=[policy({"federation-upstream": "u"}) | {"apply-to": scope}])

    assert planned(saved, named_cluster(cluster_id, "shop")) == ([], [])


@pytest.mark.parametrize(("digits", "algorithm"), [("A" * 27 + "=", "md5"), ("A" * 48, "sha256")])
def test_an_md5_hash_is_restored_as_one(digits, algorithm):
    account = user("old", "") | {"password_hash": digits, "hashing_algorithm": "rabbit_password_hashing_sha256"}
    [restored] = deviations(cluster(users=[account]), cluster())
    assert restored.row["hashing_algorithm"] == f"rabbit_password_hashing_{algorithm}"


READS_ALL = {"user": "a", "vhost": "/fog", "configure": "", "write": "", "read": ".*"}
TOPIC = {"user": "a", "vhost": "/fog", "exchange": "amq.topic", "write": "", "read": "^a"}


@pytest.mark.parametrize(
    ("version", "saved", "is_disconnected"),
    [
        ("4.4.2", {"permissions": [READS_ALL | {"read": "^a"}]}, True),
        ("4.4.2", {"permissions": [READS_ALL], "topic_permissions": [TOPIC]}, True),
        ("4.4.2", {"permissions": [READS_ALL], "users": [user("a", "another")]}, False),
        ("4.4.1", {"permissions": [READS_ALL | {"read": "^a"}]}, False),
    ],
)
def test_a_restore_asks_before_it_disconnects_an_account(version, saved, is_disconnected):
    running = cluster(rabbitmq_version=version, permissions=[READS_ALL])
    assert planned(cluster(**saved), running) == ([], [("disconnection", (), True)] * is_disconnected)


def test_a_configured_account_keeps_its_permissions_and_so_its_connections():
    running = replace(cluster(rabbitmq_version="4.4.2", permissions=[READS_ALL]), accounts=frozenset({"a"}))
    assert planned(cluster(permissions=[READS_ALL | {"read": "^a"}]), running) == ([], [])
