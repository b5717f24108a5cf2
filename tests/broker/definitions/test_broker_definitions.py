"""What a broker is to hold: the shipped topology, accounts with their rights, and definitions files that are right."""

import hashlib
import json
import re
from base64 import b64decode
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from rmqcluster.base.config.load import SHARED_PREFIXES
from rmqcluster.base.config.settings import Account, Paths, Rights, Secret, Settings
from rmqcluster.broker.account import MONITOR_USER, password_hash
from rmqcluster.broker.conf.generated import default_vhost
from rmqcluster.broker.definitions import reading as definitions
from rmqcluster.broker.definitions.desired import document, wanted_stamp, with_own_vhosts, with_policies
from rmqcluster.broker.definitions.reading import check, load
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.protocol.queues import PRIORITIES, TIERS, routing_key
from tests.support.builders.broker_given import ADMIN, DEFINITIONS, REPOSITORY, SETTINGS, WORKER


def test_password_hash_follows_rabbitmqs_algorithm() -> None:
    """The documentation's own example."""
    assert (
        password_hash(Secret("test12"), bytes.fromhex("908DC60A")) == "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR"
    )


def test_shipped_topology_is_the_promised_one() -> None:
    """Every queue is a durable quorum queue with its limits; tasks are dead-lettered by name."""
    assert DEFINITIONS is not None
    arguments: dict[str, Any] = {str(row["name"]): row["arguments"] for row in DEFINITIONS["queues"]}
    kinds = {row["name"]: row["type"] for row in DEFINITIONS["exchanges"]}

    assert {entry["x-queue-type"] for entry in arguments.values()} == {"quorum"}
    offers = {f"tasks.{routing_key(tier, priority)}" for tier in TIERS for priority in PRIORITIES}
    assert {name for name in arguments if name.startswith("tasks.")} == offers
    for name in offers:
        assert arguments[name] == {
            "x-queue-type": "quorum",
            "x-max-length": 10_000,
            "x-overflow": "reject-publish",
            "x-delivery-limit": 3,
            "x-dead-letter-exchange": "dlx",
            "x-dead-letter-routing-key": f"{name}.failed",
        }
    limits = {
        name: (entry["x-max-length"], entry["x-overflow"]) for name, entry in arguments.items() if name[0] in "rm"
    }
    assert limits == {
        "results.success": (50_000, "drop-head"),
        "results.failed": (50_000, "drop-head"),
        "metrics.node": (100_000, "drop-head"),
    }
    assert kinds == {
        "tasks.direct": "direct",
        "results.topic": "topic",
        "metrics.topic": "topic",
        "dlx": "topic",
        "system.fanout": "fanout",
    }
    assert {(row["source"], row["routing_key"], row["destination"]) for row in DEFINITIONS["bindings"]} == {
        *(("tasks.direct", name.removeprefix("tasks."), name) for name in offers),
        ("results.topic", "scheduler.#", "scheduler.inbox"),
        ("results.topic", "results.success.#", "results.success"),
        ("results.topic", "results.failed.#", "results.failed"),
        ("metrics.topic", "metrics.node.#", "metrics.node"),
        ("dlx", "#", "dlq"),
    }


def test_what_a_dead_consumer_held_comes_soon_again() -> None:
    """By a policy from 4.3 on, which older versions would refuse; the operator's own override it."""
    own = {"vhost": "/fog", "name": "mine", "pattern": "x", "definition": {"max-length": 1}}
    given = check({**DEFINITIONS, "policies": [own]})
    made: Any = document(SETTINGS, with_policies(given, "4.3.6"))["policies"]
    assert [(row["vhost"], row["definition"], row.get("priority", 0)) for row in made] == [
        ("/fog", {"max-length": 1}, 0),
        ("/fog", {"consumer-disconnected-timeout": 1000}, -1),
    ]
    for version in ("4.2.9", "3.10.8", None):
        assert with_policies(given, version)["policies"] == [own]


@pytest.mark.parametrize("given", [DEFINITIONS, None, {"vhosts": [{"name": "a"}, {"name": "b"}]}])
@pytest.mark.parametrize("version", ["3.10.8", "3.13.7", "4.2.5", "4.3.6", None])
def test_the_default_delivery_limit_is_lifted_in_every_vhost(given, version):
    """Whatever the definitions file is, and once only if that file was exported from a cluster."""
    filled = with_policies(given, version)
    made = document(SETTINGS, filled)
    assert [row["vhost"] for row in made["parameters"]] == [row["name"] for row in made["vhosts"]]
    for row in made["parameters"]:
        assert (row["component"], row["value"]["definition"]) == ("operator_policy", {"delivery-limit": 10**9})
        assert re.search(row["value"]["pattern"], "app1.orders.slice.07")
        assert bool(re.search(row["value"]["pattern"], "dlq")) == (version != "3.10.8")
    assert with_policies(filled, version) == filled
    assert wanted_stamp(SETTINGS, filled) != wanted_stamp(SETTINGS, given)


def test_accounts_get_exactly_their_rights() -> None:
    """Administrator: everything; worker: three patterns; monitor: look only. Passwords appear as hashes alone."""
    made: dict[str, Any] = document(SETTINGS, DEFINITIONS)
    tags = {row["name"]: row["tags"] for row in made["users"]}
    rights = {(row["user"], row["vhost"]): (row["configure"], row["write"], row["read"]) for row in made["permissions"]}

    assert tags == {
        MONITOR_USER: ["monitoring", "rmqcluster"],
        "admin": ["administrator", "rmqcluster"],
        "worker1": ["worker", "rmqcluster"],
    }
    assert rights == {
        (MONITOR_USER, "/fog"): ("^$", "^$", "^$"),
        ("admin", "/fog"): (".*", ".*", ".*"),
        ("worker1", "/fog"): (
            "^$",
            r"^(results|metrics)\.topic$",
            r"^tasks\.(?!direct$)",
        ),
    }
    assert "canary" not in json.dumps(made)
    raw = b64decode(next(row["password_hash"] for row in made["users"] if row["name"] == "admin"))
    assert raw[4:] == hashlib.sha256(raw[:4] + b"canary-admin").digest()


def allowed(account: Account, right: str, name: str) -> bool:
    """As RabbitMQ judges: does the pattern for `right` match anywhere in the name of a queue or exchange?"""
    made: dict[str, Any] = document(replace(SETTINGS, accounts=(account,)), DEFINITIONS)
    [row] = [row for row in made["permissions"] if row["user"] == account.name]
    return re.search(row[right], name) is not None


@pytest.mark.parametrize("name", ["shop", "my-shop", "s@x", "a.b"])
def test_an_application_has_its_own_and_the_bus(name: str) -> None:
    """What begins with its name and a dot, also behind `bus.`; `system.fanout` without declaring it; nothing else."""
    account = Account(name, Secret("x"), Rights.APPLICATION)
    for mine in (f"{name}.orders", f"bus.{name}.1"):
        assert all(allowed(account, right, mine) for right in ("configure", "write", "read"))
    others = (
        name,
        f"{name}2.orders",
        f"x{name}.orders",
        f"bus.x.{name}.1",
        "tasks.normal",
        "amq.default",
        "aXb.orders",
    )
    assert not [other for other in others for right in ("configure", "write", "read") if allowed(account, right, other)]
    assert [allowed(account, right, "system.fanout") for right in ("configure", "write", "read")] == [False, True, True]


@pytest.mark.parametrize("given", [DEFINITIONS, None, {"vhosts": [{"name": "own"}, {"name": "/fog"}]}])
def test_an_own_vhost_is_closed_to_other_accounts(given):
    """Its application has full rights there and no more than before elsewhere; the supervisors can inspect it."""
    shop, other = (Account(name, Secret("x"), Rights.APPLICATION) for name in ("shop", "other"))
    before = replace(SETTINGS, accounts=(ADMIN, WORKER, other, shop))
    after = replace(SETTINGS, accounts=(ADMIN, WORKER, other, replace(shop, vhost="own")))
    filled = with_policies(with_own_vhosts(given, after.accounts), "4.2.5")
    made = document(after, filled)

    def rights(made, vhost):
        return {x["user"]: (x["configure"], x["write"], x["read"]) for x in made["permissions"] if x["vhost"] == vhost}

    assert rights(made, "own") == {MONITOR_USER: ("^$",) * 3, "admin": (".*",) * 3, "shop": (".*",) * 3}
    assert rights(made, "/fog") == rights(document(before, given), "/fog")
    assert sorted(row["name"] for row in made["vhosts"]) == ["/fog", "own"]
    assert sorted(row["vhost"] for row in made["parameters"]) == ["/fog", "own"]
    assert wanted_stamp(after, filled) != wanted_stamp(before, filled)


def test_the_shipped_default_vhost_exists():
    """AMQP 1.0 clients that name none are refused otherwise."""
    paths = Paths(config_file=REPOSITORY / "rabbitmq.conf", config_files=Path("/none"), advanced_config=Path("/none"))
    assert {"name": default_vhost(replace(SETTINGS, paths=paths))} in DEFINITIONS["vhosts"]


def test_the_scheduler_hands_out_tasks_and_reads_what_comes_back() -> None:
    """It writes tasks and direct replies, reads results and dead letters, and declares nothing."""
    account = Account("scheduler", Secret("x"), Rights.SCHEDULER)
    names = {row["name"] for section in ("queues", "exchanges") for row in (DEFINITIONS or {})[section]} | {
        "amq.default"
    }

    def may(right: str) -> set[str]:
        return {str(name) for name in names if allowed(account, right, str(name))}

    assert may("configure") == set()
    assert may("write") == {"tasks.direct", "amq.default"}
    assert may("read") == {"scheduler.inbox", "results.success", "results.failed", "metrics.node", "dlq"}


def test_no_application_owns_what_is_shipped() -> None:
    """The first part of every shared name is refused as an application's name."""
    names = [str(row["name"]) for section in ("queues", "exchanges") for row in (DEFINITIONS or {})[section]]
    assert {name.partition(".")[0] for name in names if "." in name} <= set(SHARED_PREFIXES)


def test_definitions_cannot_bring_guest_or_replace_our_accounts() -> None:
    """Users of the file come along, except guest and those that the environment defines."""
    given = {"vhosts": [{"name": "/"}], "users": [{"name": name} for name in ("guest", "admin", MONITOR_USER, "other")]}
    made: dict[str, Any] = document(SETTINGS, check(given))

    assert sorted(row["name"] for row in made["users"]) == sorted([MONITOR_USER, "admin", "worker1", "other"])


@pytest.mark.parametrize(
    "change",
    [
        lambda s: replace(s, accounts=(replace(ADMIN, password=Secret("new")), WORKER)),
        lambda s: replace(s, accounts=(ADMIN,)),
        lambda s: replace(s, accounts=(ADMIN, replace(WORKER, rights=Rights.SCHEDULER))),
        lambda s: replace(s, cookie=Secret("other")),
    ],
)
def test_any_change_changes_the_stamp(change: Callable[[Settings], Settings]) -> None:
    """Passwords, accounts and rights are in the stamp; the same input gives the same stamp on every member."""
    assert wanted_stamp(change(SETTINGS), DEFINITIONS) != wanted_stamp(SETTINGS, DEFINITIONS)
    assert wanted_stamp(replace(SETTINGS, node="rabbit@two"), DEFINITIONS) == wanted_stamp(SETTINGS, DEFINITIONS)
    assert wanted_stamp(SETTINGS, None) != wanted_stamp(SETTINGS, DEFINITIONS)


def test_what_a_definitions_file_may_leave_out_is_filled_in() -> None:
    """A broker ends the import at a queue or an exchange that does not say whether it deletes itself."""
    made = check(
        {"vhosts": [{"name": "/"}], "queues": [QUEUE], "exchanges": [{"name": "e", "vhost": "/", "type": "topic"}]}
    )
    assert made["queues"][0]["auto_delete"] is False
    assert (made["exchanges"][0]["auto_delete"], made["exchanges"][0]["durable"]) == (False, True)


@pytest.mark.parametrize(
    ("listed", "used", "vhosts"),
    [
        (None, ["/"], ["/"]),
        ([], ["/"], ["/"]),
        (["shop"], ["/", "shop"], ["shop", "/"]),
        (None, ["/", "/fog"], ["/fog", "/"]),
        (["/"], ["/"], ["/"]),
        (["shop"], ["shop"], ["shop"]),
    ],
)
def test_the_vhost_of_a_stock_broker_need_not_be_listed(listed, used, vhosts) -> None:
    given = {"queues": [{**QUEUE, "vhost": name} for name in used]}
    checked = definitions.check(given if listed is None else given | {"vhosts": [{"name": name} for name in listed]})

    assert [row["name"] for row in checked["vhosts"]] == vhosts
    assert [row["vhost"] for row in checked["queues"]] == used


BINDING = {"vhost": "/", "destination": "q", "destination_type": "queue", "routing_key": ""}
QUEUE = {"name": "q", "vhost": "/", "durable": True, "arguments": {}}


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("{", "line 1 column 2"),
        ("[]", "must be a JSON object"),
        ('{"que": []}', "unknown section 'que'"),
        ('{"queues": {}}', "queues: must be a list"),
        ('{"vhosts": [{}]}', r"vhosts\[0\]: has no name"),
        ({"queues": [{**QUEUE, "vhost": "shop"}]}, "vhost 'shop' is not among"),
        ({"queues": [QUEUE, {"name": "r", "durable": True}]}, r'queues\[1\]: has no "vhost"'),
        ({"vhosts": [{"name": "/"}], "queues": [{**QUEUE, "durable": False}]}, r"queues\[0\] \(q\): must be durable"),
        (
            {"vhosts": [{"name": "/"}], "queues": [{**QUEUE, "arguments": {"x-queue-mode": "lazy"}}]},
            r"refused by RabbitMQ 4\.3",
        ),
        (
            {"vhosts": [{"name": "/"}], "queues": [{**QUEUE, "arguments": {"x-max-length": "10"}}]},
            "x-max-length must be a whole number",
        ),
        (
            {"vhosts": [{"name": "/"}], "bindings": [{"vhost": "/", "destination": "q", "destination_type": "queue"}]},
            "no queue named 'q'",
        ),
        (
            {"vhosts": [{"name": "/"}], "queues": [QUEUE], "bindings": [{**BINDING, "source": "amq.tpoic"}]},
            "no exchange named 'amq.tpoic'",
        ),
        pytest.param("x" * (8 * 1024 * 1024 + 1), "larger than 8 MiB", id="too large"),
        ("[" * 100_000, "nested too deeply"),
    ],
)
def test_a_wrong_definitions_file_is_refused_with_its_place(tmp_path: Path, content: object, said: str) -> None:
    """What a broker would refuse half-way is refused before anything starts, naming file and place."""
    path = tmp_path / "definitions.json"
    path.write_text(content if isinstance(content, str) else json.dumps(content))

    with pytest.raises(ConfigurationError, match=said) as refused:
        load(path)
    assert str(path) in str(refused.value)


def test_a_missing_file_is_an_error_only_where_it_was_asked_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No file at the default place: nothing to provision. A named file must be there."""
    with pytest.raises(ConfigurationError, match="does not exist"):
        load(tmp_path / "none.json")
    monkeypatch.setattr(definitions, "Paths", partial(Paths, definitions=tmp_path / "none.json"))
    assert load(tmp_path / "none.json") is None
