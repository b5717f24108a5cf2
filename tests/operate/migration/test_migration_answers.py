"""Whatever the source answers, a plan or a refusal comes of it, and nothing that a terminal would act on."""

import copy
import json

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.http import ManagementClient
from rmqcluster.errors import BrokerRefused, RmqclusterError
from rmqcluster.operate.conversion.facts import ConversionFacts, MemberFacts
from rmqcluster.operate.migration.addresses import api_address, listener
from rmqcluster.operate.migration.journal import ForwarderReport
from rmqcluster.operate.migration.planner import decide
from rmqcluster.operate.migration.progress import blockers, progress
from rmqcluster.operate.migration.queues import TargetFacts
from rmqcluster.operate.migration.source import SourceBroker
from tests.operate.migration.plan_builder import ADA, EMPTY, binding, exchange, limits, permission, policy, queue

KEYS = {"max-length": 5, "expires": 9, "overflow": "drop-head", "dead-letter-exchange": "in", "delivery-limit": 3}
ARGUMENTS = {f"x-{key}": value for key, value in KEYS.items()} | {"x-dead-letter-routing-key": "k"}
QUEUES = [
    queue("a", arguments=ARGUMENTS, policy="p", state="running", consumers=1, message_stats={"publish": 1}),
    queue("b", "quorum"),
    queue("c", auto_delete=True),
]
BOUND = binding("in", "a") | {"arguments": {"n": 1}, "properties_key": "%23~AAAAAA"}
ANSWERS = {
    "whoami": {"tags": ["administrator"]},
    "overview": {
        "rabbitmq_version": "3.13.7",
        "node": "n",
        "rates_mode": "basic",
        "listeners": [{"node": "n", "protocol": "amqp", "port": 5672}],
        "exchange_types": [{"name": "x-delayed-message"}],
    },
    "definitions": {
        "users": [ADA],
        "permissions": [permission("ada")],
        "topic_permissions": [{"user": "ada", "vhost": "shop", "exchange": "in", "write": "", "read": ""}],
        "policies": [policy("p", ".*", KEYS)],
        "parameters": [
            *limits(max_queues=9),
            {"vhost": "shop", "component": "operator_policy", "name": "o", "value": policy("o", ".*", {"expires": 5})},
        ],
        "queues": [{"vhost": "shop", "name": "a"}],
        "bindings": [BOUND],
    },
    "bindings": [BOUND],
    "exchanges": [exchange("in"), exchange("later", "x-delayed-message") | {"messages_delayed": 1}],
    "global-parameters": [{"name": "mine", "value": {}}],
    "vhosts": [{"name": "shop", "tags": [], "metadata": {"default_queue_type": "quorum"}}],
    "nodes": [{"enabled_plugins": ["rabbitmq_mqtt"]}],
    "queues": QUEUES,
    "connections": [{"vhost": "shop", "name": "c", "user": "ada", "client_properties": {"connection_name": "x"}}],
    "channels": [{"name": "c1", "connection_details": {"name": "c"}, "message_stats": {"publish": 1}}],
    "consumers": [{"queue": {"vhost": "shop", "name": "a"}, "channel_details": {"name": "c1"}}],
}
TARGET = TargetFacts(ConversionFacts([MemberFacts("rabbit@a", "4.2.5", 2**30)], ()), EMPTY, ["topic"], [])
ABSENT = object()


def places(value, path=()):
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        yield (*path, key)
        yield from places(value[key], (*path, key))


def changed(path, value):
    answers = holder = json.loads(json.dumps(ANSWERS))
    for key in path[:-1]:
        holder = holder[key]
    if value is ABSENT:
        del holder[path[-1]]
    else:
        holder[path[-1]] = copy.copy(value)
    return answers


def shown(answers, monkeypatch):
    monkeypatch.setattr(ManagementClient, "get", lambda _, path: answers.get(path[5:].partition("?")[0]))
    address = api_address("http://u@old")
    source = SourceBroker(address, Secret("p"), "")
    facts = source.facts()
    planned = decide("old", facts, TARGET, ())
    now = progress(planned.routes, facts.activity, {}, ForwarderReport(), "4.2.5")
    json.dumps([planned.as_json(), planned.as_file(), planned.digest, planned.copied, now.as_json()])
    return [str(listener(address, source.overview)), *planned.lines(), *now.lines(), *blockers(now)]


@pytest.mark.ci
@pytest.mark.parametrize("value", [ABSENT, None, 7, "\x1b[2J\n", "\ud800", [[1]], {"a": []}], ids=range(7))
def test_each_field_may_be_wrong(value, monkeypatch):
    assert "  shop b: quorum (3 messages)" in shown(ANSWERS, monkeypatch)
    faults = {}
    for path in places(ANSWERS):
        try:
            lines = shown(changed(path, value), monkeypatch)
        except RmqclusterError as error:
            lines = [str(error)]
        except Exception as error:
            lines, faults[path] = [], repr(error)
        if not "".join(lines).isprintable():
            faults[path] = lines

    assert faults == {}


def test_a_refusal_names_the_field(monkeypatch):
    with pytest.raises(BrokerRefused, match=r"does not answer as RabbitMQ.*policies\.pattern"):
        shown(changed(("definitions", "policies", 0, "pattern"), ABSENT), monkeypatch)


def test_the_accounts_of_a_very_old_source_get_their_algorithm(monkeypatch):
    exported = {"name": "ada", "tags": "", "password_hash": "A" * 27 + "="}
    export = {**ANSWERS["definitions"], "rabbit_version": "3.5.7", "users": [exported]}
    answers = {**ANSWERS, "definitions": export}
    monkeypatch.setattr(ManagementClient, "get", lambda _, path: answers.get(path[5:].partition("?")[0]))

    [account] = SourceBroker(api_address("http://u@old"), Secret("p"), "").facts().definitions["users"]

    assert account["hashing_algorithm"] == "rabbit_password_hashing_md5"
