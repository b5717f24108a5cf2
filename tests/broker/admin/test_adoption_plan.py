"""What the plan of an adoption lists, from a description of the existing cluster."""

from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Account, Rights, Secret, Settings
from rmqcluster.broker.admin.adoption_plan import Intended, compare
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.definitions.desired import document, with_policies
from rmqcluster.broker.node.existing import ExistingCluster, ExistingNode, read_existing
from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.queues.facts import QueueKind
from rmqcluster.cluster.core.records import Boot
from rmqcluster.errors import CommandFailed
from rmqcluster.operate.adoption import AdoptionPlan
from tests.support.builders.rule_builder import ALL, A, B, C, queue, report

SETTINGS = Settings(A, Secret("cookie"), accounts=(Account("scheduler", Secret("new"), Rights.SCHEDULER),))
POLICY = {"vhost": "/", "name": "limits", "pattern": ".*", "definition": {"max-length": 5}}
SHOVEL = {"vhost": "/", "component": "shovel", "name": "out", "value": {"src-uri": "amqp://a:secret@host"}}
FILE = {"vhosts": [{"name": "/"}], "policies": [POLICY], "parameters": [SHOVEL]}
NODE = ExistingNode("3.13.7", "/data", frozenset({"rabbitmq_management"}), {})
INTENDED = Intended(SETTINGS, FILE, "3.13.7", {"rabbitmq_management"}, {}, {})
ALIKE = ExistingCluster(document(SETTINGS, FILE), report(), dict.fromkeys(ALL, NODE), frozenset())


def listed(intended=INTENDED, **changes):
    items = compare(replace(ALIKE, **changes), intended)
    return {f"{one.action} {one.section} {one.name}": one.detail for one in items if "keep this name" not in one.detail}


def having(**sections):
    return listed(definitions={**ALIKE.definitions, **sections})


def test_a_cluster_that_is_as_configured_has_only_its_names_to_keep():
    assert listed() == {}
    assert [one.name for one in compare(ALIKE, INTENDED)] == [A, B, C]


def test_accounts_that_are_created_changed_or_deleted():
    older = replace(SETTINGS, accounts=(Account("scheduler", Secret("old"), Rights.ADMINISTRATOR),))
    found = having(users=[{"name": "guest"}, {"name": "untouched"}, document(older, FILE)["users"][-1]])

    assert list(found) == ["delete accounts guest", "create accounts rmqcluster-monitor", "change accounts scheduler"]
    assert found["change accounts scheduler"].startswith("its password is replaced; tags ['administrator', ")


def test_what_an_import_overwrites_is_listed_without_its_secrets():
    found = having(
        vhosts=[{"name": "/", "metadata": {"default_queue_type": "quorum", "tags": []}}],
        policies=[{**POLICY, "definition": {"max-length": 9}}, {**POLICY, "name": "the operator's own"}],
        parameters=[{**SHOVEL, "value": {"src-uri": "amqp://a:other@host"}}],
    )

    assert found == {
        "change vhosts /": "default_queue_type 'quorum' -> None",
        "change policies / limits": "definition {'max-length': 9} -> {'max-length': 5}",
        "change parameters / shovel out": "its value is replaced",
    }


@pytest.mark.parametrize(("version", "closed"), [("4.3.8", []), ("4.3.9", ["delete connections / scheduler"])])
def test_accounts_that_the_import_disconnects(version, closed):
    monitor, scheduler = ALIKE.definitions["permissions"]
    definitions = {**ALIKE.definitions, "permissions": [monitor, {**scheduler, "read": ".*"}]}
    found = listed(replace(INTENDED, version=version), definitions=definitions)
    assert [name for name in found if "connections" in name] == closed


def test_queues_that_a_restart_interrupts():
    classic = [queue(name, B, (), kind=QueueKind.CLASSIC, durable=name != "t") for name in ("one", "mirrored", "t")]
    single = queue("single", members={A}, declared_target=1)
    found = listed(queues=report(*classic, single, queue("short", members={A, B})), mirrored={"/fog mirrored"})

    assert found["check classic_queues /fog one"].startswith("one copy: unavailable")
    assert found["check classic_queues /fog t"] == f"one copy: lost when {B} restarts"
    assert "check mirrored_queues /fog mirrored" in found
    assert found["check replicas /fog single"] == f"unavailable while {A} restarts"
    assert {name: words for name, words in found.items() if "change" in name} == {
        "change replicas /fog short": "2 -> 3"
    }


def test_size_version_plugins_and_settings():
    other = ExistingNode("3.12.1", "/data", frozenset({"rabbitmq_shovel"}), {"net_ticktime": "60"})
    ours = {"net_ticktime": "12"}
    found = listed(replace(INTENDED, conf_before=ours, conf_after=ours), queues=report(listed={A, B}), nodes={A: other})

    assert "set it to 2" in found["check size RMQCLUSTER_SIZE"]
    assert "does not answer" in found[f"check nodes {B}"]
    assert found[f"change version {A}"].startswith("3.12.1 -> 3.13.7; convert on the same series")
    assert "delete plugins rabbitmq_shovel" in found
    assert found["change settings net_ticktime"].startswith("60 -> 12")


@pytest.mark.parametrize("adopting", [True, False])
def test_before_consent_the_broker_neither_locks_guest_out_nor_adds_replicas(adopting):
    generated = conf.render(Boot(Purpose.DATA, adopting=adopting), "4.1.3", SETTINGS, Secret("monitor"))

    assert ("loopback_users" in generated, "reconciliation" in generated) == (not adopting, not adopting)


@pytest.mark.parametrize("answer", [None, [], {}, {"nodes": {A: {}}}, {"nodes": {}, "mirrored": [1]}])
def test_an_answer_of_another_shape_is_an_error(answer):
    class Tools:
        replicas = property(lambda self: self)
        queues = staticmethod(report)

        def read_json(self, expression, deadline_seconds):
            return answer

    with pytest.raises(CommandFailed, match="unknown form"):
        read_existing(Tools())


def test_plugins_and_exchange_types_that_are_unknown_or_would_be_lost_are_named():
    node = replace(NODE, plugins=frozenset({"of_a_vendor", "rabbitmq_consistent_hash_exchange"}))
    kinds = {"last": "x-lvc", "ring": "x-consistent-hash", "plain": "topic"}
    exchanges = [{"vhost": "/", "name": name, "type": kind} for name, kind in kinds.items()]
    intended = replace(INTENDED, plugins={"of_a_vendor"})

    found = listed(intended, nodes=dict.fromkeys(ALL, node), definitions={"exchanges": exchanges})

    assert "is unknown to rmqcluster" in found["check plugins of_a_vendor"]
    assert "x-lvc is unknown" in found["check exchanges / last"]
    assert "stops working without rabbitmq_consistent_hash_exchange" in found["check exchanges / ring"]
    assert "check exchanges / plain" not in found


def test_a_policy_that_would_drop_waiting_messages_is_refused():
    queues = report(*(replace(queue(name), vhost="/", messages=count) for name, count in (("full", 6), ("short", 5))))
    items = compare(replace(ALIKE, definitions={}, queues=queues), INTENDED)

    assert [(item.action, item.name) for item in items if item.section == "existing_queues"] == [
        ("refuse", "/ full"),
        ("change", "/ short"),
    ]
    assert "/ full: it has 6 messages, and the policy limits lowers max-length" in AdoptionPlan({}, items, "").refusal(
        [], A
    )


def test_queues_that_lose_the_default_delivery_limit_are_named():
    intended = replace(INTENDED, definitions=with_policies(None, "4.2.5"))
    own = {"vhost": "/fog", "name": "own", "arguments": {"x-delivery-limit": 3}}
    nodes = dict.fromkeys(ALL, replace(NODE, version="4.2.5"))

    found = listed(intended, nodes=nodes, queues=report(queue("a"), queue("own")), definitions={"queues": [own]})

    assert "delivery-limit: RabbitMQ's default of 20 -> " in found["change existing_queues /fog a"]
    assert "change existing_queues /fog own" not in found


def test_a_full_vhost_a_new_default_type_and_a_longer_ring():
    def bound(name):
        return {"vhost": "/fog", "source": "ring", "destination": name, "destination_type": "queue", "routing_key": "1"}

    vhost = {"name": "/fog", "metadata": {"default_queue_type": "quorum"}}
    file = {"vhosts": [vhost], "queues": [{"vhost": "/fog", "name": "new"}], "bindings": [bound("new")]}
    present = {
        "parameters": [{"vhost": "/fog", "component": "vhost-limits", "name": "limits", "value": {"max-queues": 1}}],
        "exchanges": [{"vhost": "/fog", "name": "ring", "type": "x-consistent-hash"}],
        "bindings": [bound("old")],
    }
    queues = report(queue("old", B, (), kind=QueueKind.CLASSIC))

    found = listed(replace(INTENDED, definitions=file), definitions=present, queues=queues)

    assert found["refuse vhosts /fog"] == "its max-queues is 1; raise it to 2 or more"
    assert "declaring it without its type fails" in found["change existing_queues /fog old"]
    assert "some keys leave old" in found["change exchanges /fog ring"]
