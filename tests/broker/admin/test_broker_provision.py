"""When a broker is provisioned, in which order, and what is told of earlier configurations."""

import base64
import json
import zlib
from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.config.signatures import signer
from rmqcluster.broker.admin import comparison_schedule, provision
from rmqcluster.broker.admin.provision import Provisioner
from rmqcluster.broker.admin.row_writer import SETTLE_SECONDS
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.definitions import applied, large_parameters, reading
from rmqcluster.broker.definitions.desired import wanted_stamp
from rmqcluster.broker.definitions.rows import key
from rmqcluster.broker.definitions.translation_policies import copy_name
from rmqcluster.cluster.core.differences import MemberFiles, stamp_wanted
from rmqcluster.errors import CommandFailed, OperationRefused
from tests.broker.admin.mock_broker import Broker
from tests.support.builders.broker_given import ADMIN, DEFINITIONS, SETTINGS


def test_the_stamp_is_written_after_everything_it_vouches_for() -> None:
    """Import, guest away, then the stamp; a second run finds the stamp and does nothing."""
    broker = Broker()
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker)
    provisioner.provision("c1")
    assert broker.done == ["import", "delete guest", "default /", f"delete {FOUNDING_VHOST}", "stamp"]

    broker.done.clear()
    provisioner.provision("c1")
    assert broker.done == []


def test_a_queue_that_was_deleted_is_declared_again() -> None:
    """The stamp tells what was brought in, not what is still there."""
    broker = Broker()
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker)
    provisioner.provision("c1")
    broker.done.clear()
    broker.drop("queues", vhost="/fog", name="tasks.normal")
    assert provisioner.queues().absent == ("/fog tasks.normal",)

    provisioner.provision("c1")
    assert (broker.done, broker.imported) == (["import"], ["queue /fog tasks.normal"])
    assert provisioner.queues().absent == ()


def test_what_is_configured_no_longer_is_told_and_removed_on_request() -> None:
    """An account and queues that were provisioned once; what holds messages and what an operator made stays."""
    old: dict[str, Any] = {name: list(rows) for name, rows in (DEFINITIONS or {}).items()}
    old["queues"] += [{**old["queues"][0], "name": name} for name in ("tasks.old", "tasks.full")]
    broker = Broker(busy={("queue", "/fog", "tasks.full")})
    Provisioner(SETTINGS, old, broker).provision("c1")
    broker.put("users", name="made-by-hand")
    broker.put("queues", vhost="/fog", name="made.by.hand")
    now = Provisioner(replace(SETTINGS, accounts=(ADMIN,)), DEFINITIONS, broker)
    assert now.queues().leftovers == (), "the cluster still has the old configuration, which others may want"

    now.provision("c1")
    assert now.queues().leftovers == ("account worker1", "queue /fog tasks.full", "queue /fog tasks.old")
    assert now.prune() == (
        "removed account worker1, queue /fog tasks.old; kept queue /fog tasks.full: only queues that answer, "
        "are empty and unused are removed, and no stream"
    )
    assert broker.get("users", name="made-by-hand")
    assert {"made.by.hand", "tasks.full"} < {row["name"] for row in broker.of("queues")}
    assert now.queues().leftovers == ("queue /fog tasks.full",)


@pytest.mark.parametrize("step", ["import", "delete guest", "stamp"])
def test_an_interrupted_run_is_done_again(step: str) -> None:
    """A run that failed at any step before the stamp is finished by the next."""
    broker = Broker(fails_at=step)
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker)
    with pytest.raises(CommandFailed):
        provisioner.provision("c1")
    broker.fails_at = ""
    provisioner.provision("c1")

    assert broker.ours is not None
    assert (broker.ours["cluster_id"], broker.ours["stamp"]) == ("c1", wanted_stamp(SETTINGS, DEFINITIONS))
    assert broker.get("users", name="guest") is None


def test_an_import_that_never_finishes_is_told_in_time() -> None:
    """Without its queues the import is not vouched for."""
    now = iter(range(0, 1000, 10))
    broker = Broker(ignores="queues")
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker, sleep=lambda _: None, monotonic=lambda: float(next(now)))
    with pytest.raises(CommandFailed, match="missing queues: 14"):
        provisioner.provision("c1")
    assert broker.ours is None


def with_ttl(ttl, **more):
    policy = {"vhost": "/fog", "name": "ttl", "pattern": "^x", "definition": {"message-ttl": ttl}}
    return {**DEFINITIONS, "policies": [policy], **more}


def ttl_of(broker):
    return broker.get("policies", vhost="/fog", name="ttl")["definition"]["message-ttl"]


def member(broker, definitions, *files_of_others, settings=SETTINGS):
    """The lease holder, newly started. All members are present."""
    provisioner = Provisioner(settings, definitions, broker)
    accounts, _, own = provisioner.origin.partition("-")
    files = {own, *(Provisioner(settings, other, broker).origin.partition("-")[2] for other in files_of_others)}
    provisioner.members = lambda: MemberFiles(frozenset({accounts}), frozenset(files), True)
    return provisioner


def applied_by(provisioner, broker, definitions):
    broker.request = {"name": "r", "definitions": definitions, "quorum_vhosts": [], "agreed": []}
    return provisioner.apply("r")


def wanted_by(provisioner, broker):
    return stamp_wanted(provisioner.stamp, provisioner.origin, broker.ours["stamp"], broker.ours["covers"])


@pytest.fixture
def edited():
    """Its members were started with a TTL of 1, and 2 was applied."""
    broker = Broker()
    first = member(broker, with_ttl(1))
    first.provision("c1")
    assert applied_by(first, broker, with_ttl(2)) == "0 added, 1 changed, 0 removed"
    return broker


def test_members_with_the_old_or_the_new_file_want_the_same_and_undo_nothing(edited):
    old, new = member(edited, with_ttl(1)), member(edited, with_ttl(2), with_ttl(1))
    assert wanted_by(old, edited) == wanted_by(new, edited) == edited.ours["stamp"]
    for holder in (old, new):
        assert not holder.queues().needs_provisioning
        holder.provision("c1")
        assert ttl_of(edited) == 2


def test_a_new_password_with_the_old_file_keeps_the_applied_definitions_and_the_drift(edited):
    edited.drop("users", name="worker1")
    settings = replace(SETTINGS, accounts=(replace(ADMIN, password=Secret("new")), *SETTINGS.accounts[1:]))
    holder = member(edited, with_ttl(1), settings=settings)
    assert wanted_by(holder, edited) != edited.ours["stamp"]
    holder.provision("c1")

    assert (edited.imported, ttl_of(edited)) == (["account admin"], 2)
    assert wanted_by(holder, edited) == edited.ours["stamp"]
    assert holder.queues().drift == ("account worker1",)


def test_a_file_that_was_never_superseded_takes_effect_by_a_restart(edited):
    holder = member(edited, with_ttl(3))
    assert wanted_by(holder, edited) != edited.ours["stamp"]
    holder.provision("c1")
    assert (ttl_of(edited), wanted_by(holder, edited)) == (3, edited.ours["stamp"])


def test_all_members_can_go_back_to_an_earlier_file(edited):
    for ttl in (2, 1):
        holder = member(edited, with_ttl(ttl))
        assert holder.queues().needs_provisioning
        holder.provision("c1")
        assert (ttl_of(edited), holder.queues().needs_provisioning) == (ttl, False)
        member(edited, with_ttl(1), with_ttl(2)).provision("c1")
        assert ttl_of(edited) == ttl, "one member alone changes nothing"


def test_a_lost_binding_comes_back_alone(edited):
    edited.drop("bindings", **DEFINITIONS["bindings"][0])
    edited.put("policies", **with_ttl(9)["policies"][0])
    holder = member(edited, with_ttl(1))
    assert (holder.queues().needs_provisioning, holder.queues().drift) == (True, ("policy /fog ttl",))
    holder.provision("c1")
    assert edited.imported == ["binding /fog tasks.direct -> tasks.high_priority (high_priority)"]


def test_a_failed_edit_that_is_taken_back_leaves_no_drift(edited):
    holder, edited.fails_at = member(edited, with_ttl(1)), "import"
    with pytest.raises(CommandFailed):
        applied_by(holder, edited, with_ttl(3))
    edited.fails_at = ""
    applied_by(holder, edited, with_ttl(2))
    assert (ttl_of(edited), holder.queues().drift) == (2, ())


def test_the_record_holds_no_secret(edited):
    users = [{"name": "a", "password": "canary-1", "tags": ""}, {"name": "b", "password_hash": "Y2FuYXJ5", "tags": ""}]
    link = {"vhost": "/fog", "component": "link", "name": "l", "value": {"uri": "amqp://u:canary-2@there"}}
    holder = member(edited, with_ttl(1))
    applied_by(holder, edited, with_ttl(2, users=users, parameters=[link]))

    stored = zlib.decompress(base64.b64decode(edited.ours["applied"])).decode()
    assert '"link"' in stored
    assert "canary" not in stored
    assert "Y2FuYXJ5" not in stored
    assert holder.queues().drift == ()
    edited.put("parameters", **link | {"value": {"uri": "amqp://elsewhere"}})
    assert member(edited, with_ttl(1)).queues().drift == ("parameter /fog link l",)


def test_another_command_s_request_is_not_applied(edited):
    with pytest.raises(OperationRefused, match="have not reached"):
        member(edited, with_ttl(1)).apply("another")


def test_a_new_cookie_brings_new_passwords_and_no_revoked_account(edited):
    edited.drop("users", name="worker1")
    accounts = (replace(ADMIN, password=Secret("new")), *SETTINGS.accounts[1:])
    member(edited, with_ttl(1), settings=replace(SETTINGS, cookie=Secret("next"), accounts=accounts)).provision("c1")
    assert (edited.imported, ttl_of(edited)) == (["account rmqcluster-monitor", "account admin"], 2)


def test_a_leftover_queue_with_messages_is_kept_and_named(edited):
    edited.busy.add(("queue", "/fog", "dlq"))
    definitions = with_ttl(2, queues=DEFINITIONS["queues"][:-1], bindings=[])
    agreed = [key("queues", DEFINITIONS["queues"][-1])]
    edited.request = {"name": "r", "definitions": definitions, "quorum_vhosts": [], "agreed": agreed}
    assert member(edited, with_ttl(1)).apply("r").endswith("are in use: queue /fog dlq")


def rewrite_record(broker, change):
    """As any policymaker may."""
    kept = json.loads(zlib.decompress(base64.b64decode(broker.ours["applied"])))
    change(kept)
    broker.ours["applied"] = base64.b64encode(zlib.compress(json.dumps(kept).encode())).decode()


@pytest.mark.parametrize("keeps_signature", [True, False])
def test_nothing_is_imported_from_a_record_that_was_altered(edited, keeps_signature):
    account = {"name": "added", "password": "secret", "tags": "administrator"}
    rewrite_record(edited, lambda kept: kept["source"]["definitions"].update(users=[account]))
    if not keeps_signature:
        edited.ours.pop("signature", None)

    for _ in range(2):  # the first run must not vouch for the record
        holder = member(edited, with_ttl(1))
        holder.provision("c1")
        edited.drop("bindings", **DEFINITIONS["bindings"][0])

        assert edited.get("users", name="added") is None
    assert "account added" in holder.queues().drift


def test_an_unsigned_record_of_an_earlier_release_undoes_nothing_and_is_signed_by_the_next_apply(edited):
    added = {"vhost": "/fog", "name": "added", "type": "fanout", "durable": True, "auto_delete": False}
    definitions = with_ttl(2, exchanges=[*DEFINITIONS["exchanges"], added])
    holder = member(edited, with_ttl(1))
    applied_by(holder, edited, definitions)
    del edited.ours["signature"]
    edited.drop("bindings", **DEFINITIONS["bindings"][0])
    edited.drop("exchanges", **added)

    holder.provision("c1")
    assert (ttl_of(edited), len(edited.imported), holder.queues().drift) == (2, 1, ("exchange /fog added",))
    assert not holder.queues().needs_provisioning

    applied_by(holder, edited, definitions)
    edited.drop("exchanges", **added)
    holder.provision("c1")
    assert edited.imported == ["exchange /fog added"]


@pytest.mark.ci
@pytest.mark.parametrize(
    "change",
    [
        lambda kept: kept.update(files=[]),
        lambda kept: kept.update(left=[["nested"]]),
        lambda kept: kept.update(digests=dict.fromkeys(kept["digests"], 1)),
        lambda kept: kept.update(padding=" " * 40_000_000),
        lambda kept: kept["source"].update(definitions="text"),
        lambda kept: kept["source"]["definitions"].update(bindings=[{}]),
    ],
)
def test_a_malformed_record_gives_way_to_the_member_s_own_file(edited, change):
    rewrite_record(edited, change)

    member(edited, with_ttl(1)).provision("c1")

    assert applied.is_signed(edited.ours, signer(SETTINGS, "rmqcluster"))
    assert applied.read(edited.ours).source.definitions["policies"] == with_ttl(1)["policies"]


WITHOUT_ACCOUNTS = replace(SETTINGS, accounts=())
WITH_DEFAULT = replace(WITHOUT_ACCOUNTS, default_account=replace(ADMIN, name="ada", vhost="shop"))


@pytest.mark.parametrize("interrupted_at", ["import", f"delete {FOUNDING_VHOST}", "stamp"])
def test_a_new_cluster_gets_the_default_account_and_keeps_it_without_the_variables(interrupted_at):
    broker = Broker(fails_at=interrupted_at)
    with pytest.raises(CommandFailed):
        Provisioner(WITH_DEFAULT, DEFINITIONS, broker).provision("c1")
    broker.fails_at = ""
    Provisioner(WITH_DEFAULT, DEFINITIONS, broker).provision("c1")
    later = Provisioner(WITHOUT_ACCOUNTS, DEFINITIONS, broker)

    assert broker.get("users", name="ada")["tags"] == ["administrator"]
    assert {row["vhost"] for row in broker.of("permissions") if row["user"] == "ada"} == {"/fog", "shop"}
    assert later.stamp == broker.ours["stamp"]
    report = later.queues()
    assert (report.leftovers, report.other_leftovers, report.drift) == ((), (), ())


@pytest.mark.parametrize("past", ["provisioned", "adopted", "founding vhost is back"])
def test_an_existing_cluster_gains_no_default_account(past):
    broker = Broker()
    Provisioner(WITHOUT_ACCOUNTS, DEFINITIONS, broker).provision("c1")
    if past == "adopted":
        broker.drop("global_parameters", name="rmqcluster")
    elif past == "founding vhost is back":
        broker.put("vhosts", name=FOUNDING_VHOST)

    Provisioner(WITH_DEFAULT, DEFINITIONS, broker).provision("c1")

    assert (broker.get("users", name="ada"), broker.get("vhosts", name="shop")) == (None, None)


def test_the_definitions_win_over_a_default_account_of_the_same_name():
    broker = Broker()

    Provisioner(WITH_DEFAULT, {"users": [{"name": "ada", "password": "x", "tags": []}]}, broker).provision("c1")

    assert "administrator" not in broker.get("users", name="ada")["tags"]


OWN_NAME = {"name": "cluster_name", "value": "shop"}


def name_of(broker):
    return (broker.get("global_parameters", name="cluster_name") or {}).get("value")


def test_a_new_cluster_is_named_after_its_id_and_keeps_that_name_under_another():
    broker = Broker()
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker)

    for cluster_id in ("b93b8c7d248e4518bea5b2e60d65156a", "recovered"):
        provisioner.provision(cluster_id)
        assert name_of(broker) == "rmqcluster-b93b8c7d248e"


@pytest.mark.parametrize("file", ["rabbitmq.conf", "definitions.json"])
def test_the_operators_own_name_stays_even_when_the_file_no_longer_has_it(file):
    broker = Broker()
    definitions = {}
    if file == "rabbitmq.conf":
        broker.put("global_parameters", **OWN_NAME)  # as RabbitMQ does while it boots
    else:
        definitions = {"global_parameters": [OWN_NAME]}
    Provisioner(SETTINGS, definitions, broker).provision("c1")

    later = Provisioner(SETTINGS, DEFINITIONS, broker)
    later.provision("c1")

    assert name_of(broker) == "shop"
    assert later.queues().other_leftovers == ()


@pytest.mark.parametrize("is_adopted", [False, True])
def test_an_existing_cluster_gains_no_name(is_adopted):
    broker = Broker()
    Provisioner(SETTINGS, None, broker).provision("c1")
    broker.drop("global_parameters", name="cluster_name")
    if is_adopted:
        broker.drop("global_parameters", name="rmqcluster")

    Provisioner(SETTINGS, DEFINITIONS, broker).provision("c1")

    assert name_of(broker) is None


@pytest.mark.parametrize("ignored_section", ["", "queues"], ids=["it is back after a failure", "it is not"])
def test_each_deletion_of_a_defined_queue_is_reported_once(ignored_section):
    broker = Broker()
    reports = []
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker)
    provisioner.on_deleted_queues = reports.append
    provisioner.provision("c1")

    for count in (1, 2):
        broker.drop("queues", vhost="/fog", name="tasks.normal")
        broker.fails_at = "import"
        broker.ignores = ignored_section
        with pytest.raises(CommandFailed):
            provisioner.provision("c1")
        broker.fails_at = ""
        broker.ignores = ""
        provisioner.provision("c1")

        assert reports == [("/fog tasks.normal",)] * count


def with_devices(count):
    queues = [{**DEFINITIONS["queues"][0], "name": f"device.{number}"} for number in range(count)]
    return {**DEFINITIONS, "queues": [*DEFINITIONS["queues"], *queues]}


def largest_parameter(broker):
    return max(len(json.dumps(row["value"])) for row in broker.of("global_parameters"))


def test_a_large_record_is_split(edited, monkeypatch):
    monkeypatch.setattr(large_parameters, "BYTES_MAX", 1000)
    holder = member(edited, with_ttl(1))
    assert holder.queues().needs_provisioning
    holder.provision("c1")
    assert largest_parameter(edited) <= 1000
    assert not holder.queues().needs_provisioning


def test_the_leftovers_in_a_split_record_are_pruned_once(monkeypatch):
    monkeypatch.setattr(large_parameters, "BYTES_MAX", 1000)
    broker = Broker()
    holder = member(broker, with_devices(60))
    holder.provision("c1")
    applied_by(holder, broker, DEFINITIONS)
    assert len(holder.queues().leftovers) == 60

    assert holder.prune().endswith(" and 40 more")
    assert len(broker.of("queues")) == len(DEFINITIONS["queues"])
    broker.put("queues", vhost="/fog", name="device.1")
    assert holder.prune() == "removed nothing"
    assert largest_parameter(broker) <= 1000


def test_a_large_import_takes_several_commands_with_the_bindings_last():
    broker = Broker()
    member(broker, with_devices(120)).provision("c1")
    assert (broker.done.count("import"), len(broker.of("queues"))) == (3, 134)
    assert sum(row.startswith("binding") for row in broker.imported) == len(DEFINITIONS["bindings"])


def test_an_import_is_awaited_for_as_long_as_queues_appear():
    broker = Broker(ignores="queues")
    coming = list(DEFINITIONS["queues"])
    Provisioner(
        SETTINGS,
        DEFINITIONS,
        broker,
        sleep=lambda _: broker.put("queues", **coming.pop()),
        monotonic=lambda: len(broker.of("queues")) * SETTLE_SECONDS / 2,
    ).provision("c1")
    assert (coming, broker.ours["cluster_id"]) == ([], "c1")


def test_a_large_cluster_is_compared_again_only_after_a_change(edited, monkeypatch):
    monkeypatch.setattr(comparison_schedule, "ROWS_MAX", 10)
    monkeypatch.setattr(provision, "COMPARE_SECONDS", 0)
    holder = member(edited, with_ttl(1))
    holder.queues()
    holder.queues()
    with monkeypatch.context() as patch:
        patch.setattr(provision, "read_live", lambda _: pytest.fail("the definitions were exported again"))
        assert holder.queues().drift == ()

    edited.drop("users", name="worker1")
    assert holder.queues().drift == ("account worker1",)


def capped(name, pattern, limit, priority=0):
    return {"vhost": "/fog", "name": name, "pattern": pattern, "priority": priority} | {
        "definition": {"max-length": limit}
    }


def policy_names(broker):
    return sorted(row["name"] for row in broker.of("policies"))


@pytest.fixture
def filled():
    broker = Broker(messages={"orders": 300})
    member(broker, DEFINITIONS).provision("c1")
    broker.put("queues", vhost="/fog", name="orders")
    return broker


@pytest.mark.parametrize("count", [300, None])
def test_a_restart_withholds_a_policy_for_as_long_as_it_may_discard_messages(filled, count, monkeypatch):
    monkeypatch.setattr(provision, "COMPARE_SECONDS", 0)
    filled.messages["orders"] = count
    policies = [capped("cap", "^orders", 10), capped("other", "^mail", 10)]
    member(filled, {**DEFINITIONS, "policies": policies}).provision("c1")
    assert policy_names(filled) == ["other"]

    holder = member(filled, {**DEFINITIONS, "policies": policies})
    report = holder.queues()
    assert (report.drift, report.needs_provisioning) == (("policy /fog cap (may discard messages)",), False)
    assert wanted_by(holder, filled) == filled.ours["stamp"]

    filled.messages["orders"] = 10
    assert holder.queues().needs_provisioning
    holder.provision("c1")
    report = holder.queues()
    assert (policy_names(filled), report.drift, report.needs_provisioning) == (["cap", "other"], (), False)


def test_a_withheld_policy_does_not_expose_a_queue_to_the_one_that_it_shadows(filled):
    policies = [capped("all", "", 10), capped("cap", "^orders", 100, priority=1)]
    member(filled, {**DEFINITIONS, "policies": policies}).provision("c1")
    assert policy_names(filled) == []


def test_a_request_discards_messages_only_in_the_queues_that_it_names(filled):
    holder = member(filled, DEFINITIONS)
    with pytest.raises(OperationRefused, match="queue /fog orders loses 290 of its 300 messages"):
        applied_by(holder, filled, {**DEFINITIONS, "policies": [capped("cap", "^orders", 10)]})
    filled.request["may_discard"] = [["/fog", "mail"]]
    with pytest.raises(OperationRefused):
        holder.apply("r")
    assert policy_names(filled) == []

    filled.request["may_discard"] = [["/fog", "orders"]]
    assert holder.apply("r") == "1 added, 0 changed, 0 removed"


def test_the_removal_of_a_policy_counts_that_of_its_copy(filled):
    holder = member(filled, DEFINITIONS)
    shield = capped("shield", "^orders", 1000, priority=2) | {"apply-to": "classic_queues"}
    applied_by(holder, filled, {**DEFINITIONS, "policies": [shield]})
    filled.put("policies", **shield | {"name": copy_name("shield"), "apply-to": "quorum_queues"})
    filled.put("policies", **capped("all", "^orders", 10))

    filled.request |= {"definitions": DEFINITIONS, "agreed": [key("policies", shield)]}
    with pytest.raises(OperationRefused, match="orders loses 290 of its 300 messages: removing policy"):
        holder.apply("r")


def test_an_update_corrects_the_algorithm_of_an_old_export_and_nothing_else():
    account = {"name": "old", "password_hash": base64.b64encode(bytes(20)).decode(), "tags": "management"}
    as_read_before = reading.check({**DEFINITIONS, "users": [account]})
    broker = Broker()
    before = member(broker, as_read_before)
    before.provision("c1")
    broker.get("users", name="old").update(hashing_algorithm="rabbit_password_hashing_sha256", tags=["by-hand"])

    holder = member(broker, reading.check({**DEFINITIONS, "users": [account], "rabbit_version": "3.5.7"}))
    assert (holder.stamp, holder.origin) == (before.stamp, before.origin)
    assert holder.queues().needs_provisioning
    holder.provision("c1")

    stored = broker.get("users", name="old")
    assert (stored["hashing_algorithm"], stored["tags"]) == ("rabbit_password_hashing_md5", ["by-hand"])
    report = holder.queues()
    assert (report.drift, report.needs_provisioning) == (("account old",), False)


def test_delivery_limits_are_lifted_only_once_the_cluster_is_provisioned() -> None:
    """A cluster that awaits its adoption must stay as it is."""
    broker = Broker()
    provisioner = Provisioner(SETTINGS, DEFINITIONS, broker)
    provisioner.queues()
    assert broker.renewals == 0

    provisioner.provision("c1")
    provisioner.queues()
    assert broker.renewals == 2


def test_an_exported_policy_that_the_broker_derives_is_not_imported() -> None:
    value = {"pattern": ".*", "priority": 1, "definition": {"max-length": 5, "delivery-limit": 10**9}}
    derived = {"vhost": "/fog", "component": "operator_policy", "name": "rmqcluster-unlimited-cap", "value": value}
    correction = {"vhost": "/fog", "name": "rmqcluster-untyped.0123456789", **value}
    broker = Broker()
    exported = {**(DEFINITIONS or {}), "parameters": [derived], "policies": [correction]}
    Provisioner(SETTINGS, exported, broker).provision("c1")
    assert broker.of("parameters") == []
    assert correction["name"] not in str(broker.of("policies"))


def test_the_record_keeps_the_id_from_before_a_recover():
    broker = Broker()
    holder = member(broker, with_ttl(1))
    holder.provision("c1")
    assert "former_id" not in broker.ours

    holder.provision("c2")
    applied_by(holder, broker, with_ttl(2))
    holder.provision("c2")
    assert (broker.ours["cluster_id"], broker.ours["former_id"]) == ("c2", "c1")
