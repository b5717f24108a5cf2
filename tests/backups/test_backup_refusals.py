"""Backups of releases whose export is incomplete, and restores into a RabbitMQ that refuses some rows."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.backups.model.manifest import Dumped
from rmqcluster.backups.reading import brokers
from rmqcluster.backups.reading.database import DatabaseFacts
from rmqcluster.backups.restoring import importing
from rmqcluster.backups.restoring.differences import foreseen
from rmqcluster.backups.storing.files import archive
from rmqcluster.backups.storing.files.replacing import replacing
from rmqcluster.broker.definitions.export import omits_internal_exchanges
from rmqcluster.broker.definitions.support import Target
from tests.support.backup_rig import binding, exchange, permission, queue, user

FILE = Path("b.zip")
BACKUP, RESTORE = ("backup", "b.zip"), ("restore", "b.zip")
INNER = exchange("inner", internal=True)
ROUTES = [binding("front", "inner", "exchange"), binding("inner", "orders"), binding("front", "orders")]
TOPIC = {"vhost": "/fog", "user": "ada", "exchange": "front", "write": "^a", "read": "^a"}
SHOVEL = {"vhost": "/fog", "component": "shovel", "name": "move", "value": {"src-uri": "amqp://a:canary@b"}}
IMPORT_HASH = "imported_definition_hash_value"  # makes RabbitMQ skip the import of a file that it has seen
CLASSIC = {"x-queue-type": "classic"}


def policy(name, **definition):
    keys = {key.replace("_", "-"): value for key, value in definition.items()}
    return {"vhost": "/fog", "name": name, "pattern": ".*", "definition": keys}


@pytest.fixture
def lived_in(broker):
    broker.found("first", "4.3.6")
    broker.declare(
        users=[user("ada", "ada")],
        exchanges=[exchange("front"), INNER],
        topic_permissions=[TOPIC],
        global_parameters=[{"name": "internal_billing", "value": 1}, {"name": IMPORT_HASH, "value": "old"}],
        queues=[queue("orders")],
        bindings=[*ROUTES, binding("front", "an exclusive queue")],
    )


@pytest.fixture
def earlier_release(broker, monkeypatch):
    """Reads the brokers as the releases did that took the export as it came."""
    read = brokers.REQUESTS["read"]

    def as_it_came(*arguments):
        return read(*arguments) | {"definitions": broker.export(), "internal_exchanges_included": None}

    with monkeypatch.context() as changed:
        changed.setitem(brokers.REQUESTS, "read", as_it_came)
        yield changed


@pytest.fixture
def add_tasks(monkeypatch):
    """Call it to give the file a task database. It returns the list of the dumps that are loaded."""
    loaded = []

    class Database:
        def facts(self):
            return DatabaseFacts(17)

        def load(self, dump, **_):
            loaded.append(b"".join(dump))

    def add():
        with archive.opened(FILE) as saved, replacing(FILE) as file:
            manifest = replace(saved.manifest, database=Dumped(17, "0001", 1))
            archive.write(file, manifest, saved.contents, lambda sink: sink(b"tasks"))
        monkeypatch.setattr("rmqcluster.backups.reading.site.local_database", lambda _: Database())
        return loaded

    return add


def continues(broker):
    return (broker.row("global_parameters", "rmqcluster_backup") or {"value": {}})["value"].get("continues")


def test_what_the_export_omits_is_backed_up_and_restored(broker, run, lived_in):
    assert run(*BACKUP)[0] == 0
    with archive.opened(FILE) as saved:
        assert (saved.contents.rows("exchanges"), saved.contents.rows("bindings")) == (
            [exchange("front"), INNER],
            ROUTES,
        )
    broker.found("second", "4.3.6")
    code, said = run(*RESTORE)

    assert (code, "earlier rmqcluster" in said) == (0, False)
    assert (broker.row("exchanges", "inner"), broker.definitions["bindings"]) == (INNER, ROUTES)
    assert broker.definitions["topic_permissions"] == [TOPIC]
    assert broker.row("global_parameters", "internal_billing")["value"] == 1
    assert broker.row("global_parameters", "internal_cluster_id")["value"] == "second"
    assert broker.row("global_parameters", IMPORT_HASH) is None
    assert "no definition has to be restored" in run(*RESTORE, "--plan")[1]


def test_a_file_without_internal_exchanges_restores_and_names_them(broker, run, lived_in, earlier_release, add_tasks):
    code, said = run(*BACKUP)
    assert (code, "lacks exchange /fog inner" in said) == (1, True)
    earlier_release.undo()
    loaded = add_tasks()
    broker.found("second", "4.3.6")
    code, said = run(*RESTORE)

    assert (code, loaded, broker.definitions["bindings"]) == (0, [b"tasks"], ROUTES[2:])
    assert "left out the internal exchanges" in said
    assert "nor the cluster has the exchange /fog inner" in said
    broker.declare(exchanges=[INNER])
    assert (run(*RESTORE, "--only", "definitions")[0], len(broker.definitions["bindings"])) == (0, 3)


def test_a_backup_reports_what_stays_undefined_but_not_what_was_just_deleted(broker, run, monkeypatch):
    broker.declare(queues=[queue("orders")], bindings=[binding("gone", "orders")])
    code, said = run(*BACKUP)
    assert (code, "lacks exchange /fog gone" in said, FILE.exists()) == (1, True, True)

    exports = iter([broker.export(), broker.export() | {"bindings": []}])
    monkeypatch.setattr(broker, "export", lambda: next(exports))
    assert json.loads(run(*BACKUP, "--json")[1])["lacking"] == []


def test_an_incomplete_backup_replaces_no_file(broker, run):
    assert run(*BACKUP)[0] == 0
    whole, record = FILE.read_bytes(), broker.row("global_parameters", "rmqcluster_backup")["value"]
    record["at"] = 1
    broker.declare(queues=[queue("orders")], bindings=[binding("gone", "orders")])
    first, second = (FILE.resolve().with_name(f"b.incomplete-{number}.zip") for number in (1, 2))

    code, said = run(*BACKUP)
    assert (code, FILE.read_bytes() == whole) == (1, True)
    assert f"{first} is written" in said
    assert f"{FILE} is unchanged" in said
    kept = first.read_bytes()

    assert f'"file": "{second}"' in run(*BACKUP, "--json")[1]
    assert (FILE.read_bytes(), first.read_bytes(), second.stat().st_mode & 0o777) == (whole, kept, 0o600)
    # The metric goes on showing the age of FILE.
    assert broker.row("global_parameters", "rmqcluster_backup")["value"]["at"] == 1
    with archive.opened(second) as saved:
        assert [row["name"] for row in saved.contents.rows("queues")] == ["orders"]


@pytest.fixture
def mirrored(broker, run):
    """A backup of 3.13, and a blank 4.3."""
    broker.found("first", "3.13.7")
    broker.declare(
        policies=[policy("both", ha_mode="all", dead_letter_exchange="dlx"), policy("mirror", ha_mode="all")],
        queues=[queue("old", **CLASSIC, **{"x-queue-version": 1})],
        bindings=[binding("amq.topic", "old")],
    )
    assert run(*BACKUP)[0] == 0
    broker.found("second", "4.3.6")


def test_refused_rows_are_in_the_plan_and_left_out_only_on_request(broker, run, mirrored):
    for words in ((*RESTORE, "--plan"), (*RESTORE, "--yes")):
        code, said = run(*words)
        assert (code, "add: --skip-refused" in said, broker.imports) == (1, True, [])
        assert "refuse     policies (RabbitMQ 4.3.6 refuses ha-mode): /fog mirror" in said
        assert "queues (in part: RabbitMQ 4.3.6 refuses x-queue-version): /fog old" in said
    planned = json.loads(run(*RESTORE, "--plan", "--json", "--skip-refused")[1])
    assert [row["name"] for row in planned["refused"]] == ["/fog both", "/fog mirror", "/fog old"]

    assert run(*RESTORE, "--skip-refused")[0] == 0
    assert broker.definitions["policies"] == [policy("both", dead_letter_exchange="dlx")]
    assert (broker.row("queues", "old")["arguments"], len(broker.definitions["bindings"])) == (CLASSIC, 1)
    again = json.loads(run(*RESTORE, "--plan", "--json", "--skip-refused")[1])
    assert [row["name"] for row in again["refused"]] == ["/fog mirror"]


def test_the_tasks_do_not_wait_for_a_decision_on_refused_rows(broker, run, mirrored, add_tasks):
    loaded = add_tasks()
    code, said = run(*RESTORE)
    assert (code, loaded, "queues" in broker.definitions, continues(broker)) == (1, [b"tasks"], False, None)
    assert "again with --only definitions" in said

    assert run(*RESTORE, "--only", "definitions", "--skip-refused")[0] == 0
    assert (loaded, "queues" in broker.definitions, continues(broker)) == ([b"tasks"], True, "first")


@pytest.mark.ci
def test_a_row_that_is_refused_unforeseen_costs_only_what_needs_it(broker, run, lived_in, add_tasks, monkeypatch):
    monkeypatch.setattr(importing, "SETTLE_SECONDS", 0)
    broker.declare(queues=[queue(f"q{number}") for number in range(40)], parameters=[SHOVEL])
    run(*BACKUP)
    loaded = add_tasks()
    broker.found("second", "4.3.6")
    broker.plugins, broker.refused_names, broker.ignored_names = ["rabbitmq_shovel"], {"inner", "q7", "move"}, {"q9"}
    code, said = run(*RESTORE, "--take-over")

    assert (code, loaded, continues(broker)) == (1, [b"tasks"], None)
    assert (len(broker.definitions["queues"]), broker.definitions["bindings"]) == (39, ROUTES[2:])
    assert "not restored: queues /fog q7: RabbitMQ refused the queues (HTTP 400): invalid: q7" in said
    assert "not restored: queues /fog q9: RabbitMQ took the import" in said
    assert "/fog inner -> orders: the exchange /fog inner is refused" in said
    result = json.loads(run(*RESTORE, "--only", "definitions", "--skip-refused", "--json")[1])
    assert (result["outcome"], len(result["refused"]), continues(broker)) == ("done", 6, "first")


@pytest.mark.parametrize("status", [404, 408, 500, 503])
def test_a_broker_that_fails_has_refused_no_row(broker, run, lived_in, monkeypatch, status):
    run(*BACKUP)
    broker.found("second", "4.3.6")
    answer = broker.answer
    with monkeypatch.context() as patch:
        patch.setattr(
            broker, "answer", lambda path, body: (status, {}) if "queues" in (body or ()) else answer(path, body)
        )
        code, said = run(*RESTORE, "--skip-refused")

    assert (code, "refused" in said, continues(broker)) == (69, False, None)
    assert f"(HTTP {status})" in said
    assert (run(*RESTORE)[0], "queues" in broker.definitions, continues(broker)) == (0, True, "first")


def test_a_refused_replica_does_not_hold_up_the_tasks(broker, run, add_tasks, monkeypatch):
    monkeypatch.setattr(brokers, "GROW_SECONDS", 0)
    broker.declare(queues=[queue("grown", **{"x-quorum-initial-group-size": 1})])
    broker.members["grown"].append("rabbit@b")
    run(*BACKUP)
    loaded = add_tasks()
    broker.found("second")
    broker.refuses = "node"

    assert (run(*RESTORE)[0], loaded) == (1, [b"tasks"])


def test_rows_of_a_missing_plugin_are_refused_with_their_bindings(broker, run):
    broker.declare(
        exchanges=[exchange("hash", type="x-consistent-hash")],
        queues=[queue("orders"), queue("amq.gen-1")],
        bindings=[binding("hash", "orders"), binding("amq.topic", "amq.gen-1")],
        parameters=[SHOVEL],
    )
    run(*BACKUP)
    broker.found("second")
    code, said = run(*RESTORE, "--plan")
    assert (code, "shovel needs rabbitmq_shovel" in said, "the exchange /fog hash is refused" in said) == (
        78,
        True,
        True,
    )

    assert run(*RESTORE, "--skip-refused")[0] == 0
    assert (list(broker.members), broker.definitions.keys() & {"exchanges", "bindings", "parameters"}) == (
        ["orders"],
        set(),
    )


@pytest.mark.parametrize(("version", "code"), [("4.3.1", 0), ("4.3.6", 1)])
def test_a_topic_permission_is_not_dropped_unasked(broker, run, version, code):
    broker.declare(users=[user("ada", "ada")], permissions=[permission("ada", "/fog")], topic_permissions=[TOPIC])
    run(*BACKUP)
    broker.found("second", version)
    found, said = run(*RESTORE, "--plan")

    assert (found, "may use any topic" in said) == (code, bool(code))


@pytest.mark.parametrize(
    ("section", "row", "accepting", "refusing"),
    [
        ("policies", policy("p", ha_sync_mode="automatic"), "3.13.7", "4.0.5"),
        ("policies", policy("p", queue_master_locator="random"), "4.2.9", "4.3.0"),
        ("policies", policy("p", delivery_limit=-1), "4.0.5", "3.13.7"),
        ("policies", policy("p", consumer_disconnected_timeout=1), "4.3.0", "4.2.5"),
        ("parameters", {"component": "operator_policy", "value": policy("p", ha_mode="all")}, "3.13.7", "4.1.3"),
        ("queues", queue("q", **CLASSIC, **{"x-queue-master-locator": "random"}), "4.2.5", "4.3.6"),
        ("queues", queue("q", **CLASSIC, **{"x-consumer-timeout": 1}), "4.3.1", "4.3.2"),
    ],
)
def test_refusals_follow_the_release(section, row, accepting, refusing):
    found = [foreseen(section, row, Target(version, None)) for version in (accepting, "", refusing)]

    assert [one is not None for one in found] == [False, False, True]


def test_what_4_3_accepts_is_not_refused():
    target = Target("4.3.6", ())

    assert foreseen("queues", queue("q", **CLASSIC, **{"x-queue-version": 2, "x-queue-mode": "lazy"}), target) is None
    assert foreseen("queues", queue("q", **{"x-queue-type": "quorum", "x-consumer-timeout": 1}), target) is None
    assert foreseen("policies", policy("p", queue_version=1, queue_mode="lazy", delivery_limit=5), target) is None


def test_the_releases_that_omit_internal_exchanges():
    releases = ("", "3.13.7", "4.2.8", "4.2.9", "4.3.2", "4.3.3", "4.4.0")

    assert [one for one in releases if omits_internal_exchanges(one)] == ["4.2.9", "4.3.3", "4.4.0"]
