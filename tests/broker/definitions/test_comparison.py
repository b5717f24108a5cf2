"""Which rows differ from a broker's, why, and what is done about them."""

import pytest

from rmqcluster.broker.definitions import wanted_rows
from rmqcluster.broker.definitions.comparison import compare
from rmqcluster.broker.definitions.desired import document
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.rows import SECTIONS
from rmqcluster.broker.definitions.wanted_rows import History
from tests.support.builders.broker_given import SETTINGS

FOG = {"vhost": "/fog"}
QUORUM, CLASSIC = {"x-queue-type": "quorum"}, {"x-queue-type": "classic"}
EXCHANGE = {**FOG, "name": "e", "type": "topic", "auto_delete": False}
BINDING = {**FOG, "source": "e", "destination": "q", "destination_type": "queue", "routing_key": "k"}
POLICY = {**FOG, "name": "p", "pattern": "^q", "definition": {"message-ttl": 5}}
SHOVEL = {**FOG, "component": "shovel", "name": "s", "value": {"src-uri": "amqp://u:canary@a", "props": {}}}


def queue(arguments=None, kind="classic", **more):
    return {
        **FOG,
        "name": "q",
        "durable": True,
        "auto_delete": False,
        "arguments": arguments or {},
        "type": kind,
    } | more


def differences(file, broker, before=None, quorum=(), version="4.2.5"):
    """`before` is the file that was applied last; by default the same."""
    last = wanted_rows.wanted(SETTINGS, file if before is None else before, quorum if before is None else ())
    reported = document(SETTINGS, broker)
    live = Live({section: list(reported.get(section, ())) for section in SECTIONS}, version)
    history = History(last.digests, ever=frozenset(last.digests))
    return compare(wanted_rows.wanted(SETTINGS, file, quorum), live, history)


def outcome(*given, **more):
    return [f"{one.cause} {one.action} {one.subject}" for one in differences(*given, **more)]


@pytest.mark.parametrize(
    ("section", "written", "reported"),
    [
        ("queues", queue(), queue(CLASSIC)),
        ("queues", queue(), queue(QUORUM, "quorum")),
        ("queues", queue({"x-max-priority": 5}), queue(QUORUM, "quorum")),
        (
            "queues",
            queue({"x-overflow": "reject-publish-dlx"}),
            queue(QUORUM | {"x-overflow": "reject-publish"}, "quorum"),
        ),
        ("queues", queue(CLASSIC), queue() | {"arguments": []}),
        ("exchanges", EXCHANGE, EXCHANGE | {"internal": False, "durable": True, "arguments": []}),
        ("policies", POLICY, POLICY | {"priority": 0, "apply-to": "all"}),
        ("parameters", SHOVEL, SHOVEL | {"value": SHOVEL["value"] | {"props": []}}),
        (
            "vhosts",
            {"name": "/fog"},
            {"name": "/fog", "metadata": {"description": "x", "default_queue_type": "quorum"}},
        ),
        ("vhosts", {"name": "/fog", "tags": "b, a"}, {"name": "/fog", "metadata": {"tags": ["a", "b"]}}),
        (
            "users",
            {"name": "u", "password_hash": "aGFzaA==", "tags": "a,b"},
            {"name": "u", "password_hash": "aGFzaA==", "tags": ["b", "a"]},
        ),
    ],
)
def test_a_broker_s_normal_form_is_no_difference(section, written, reported):
    assert outcome({section: [written]}, {section: [reported]}) == []


@pytest.mark.parametrize(
    ("written", "reported", "action"),
    [
        (queue(QUORUM), queue(), "convert"),
        (queue({"x-message-ttl": 2}), queue({"x-message-ttl": 1}), "convert"),
        (queue(CLASSIC), queue(QUORUM, "quorum"), "conflict"),
        (queue({"x-queue-type": "stream"}), queue(), "conflict"),
        (queue(auto_delete=True), queue(), "conflict"),
    ],
)
def test_a_queue_that_differs_is_an_edit_only_if_its_row_has_changed(written, reported, action):
    file, broker = {"queues": [written]}, {"queues": [reported]}
    assert outcome(file, broker, before=broker) == [f"edit {action} queue /fog q"]
    assert outcome(file, broker) == [f"drift {action} queue /fog q"]


def test_a_converted_queue_stays_quorum_when_its_untyped_row_is_edited():
    [one] = differences(
        {"queues": [queue({"x-max-length": 2, "x-max-priority": 5})]}, {"queues": [queue(QUORUM, "quorum")]}
    )
    assert one.row["arguments"] == QUORUM | {"x-max-length": 2}


def test_deleted_topology_comes_back_and_a_deleted_policy_waits():
    file = {"exchanges": [EXCHANGE], "queues": [queue()], "bindings": [BINDING], "policies": [POLICY]}
    assert outcome(file, {}) == [
        *("drift add policy /fog p", "lost add exchange /fog e"),
        *("lost add queue /fog q", "lost add binding /fog e -> q (k)"),
    ]


@pytest.mark.parametrize("passing", [queue(auto_delete=True), queue({"x-expires": 5})])
def test_what_is_meant_to_go_away_does_not_come_back(passing):
    assert (
        outcome({"exchanges": [EXCHANGE], "queues": [passing], "bindings": [BINDING]}, {"exchanges": [EXCHANGE]}) == []
    )


def test_a_queue_is_left_to_its_unfinished_conversion():
    journal = {"name": "rmqcluster_conversion", "value": {"queues": [{**FOG, "name": "q"}]}}
    file = {"exchanges": [EXCHANGE], "queues": [queue()], "bindings": [BINDING]}
    assert outcome(file, {"exchanges": [EXCHANGE], "global_parameters": [journal]}) == []


def test_a_secret_that_differs_is_never_shown():
    [one] = differences(
        {"parameters": [SHOVEL]}, {"parameters": [SHOVEL | {"value": {"src-uri": "amqp://u:canary2@a"}}]}
    )
    assert str(one) == "drift: parameter /fog shovel s: value"
    assert "canary" not in repr([one, one.as_json()])


def test_only_what_the_file_once_had_is_a_leftover():
    vhosts = [{"name": "/fog"}, {"name": "old"}]
    before = {
        "vhosts": vhosts,
        "exchanges": [EXCHANGE],
        "queues": [queue()],
        "bindings": [BINDING],
        "policies": [POLICY],
    }
    by_hand = before | {"policies": [POLICY, POLICY | {"name": "by-hand"}]}
    left = outcome({}, by_hand, before=before)
    assert {"leftover remove exchange /fog e", "leftover remove policy /fog p", "leftover remove vhost old"} < set(left)
    assert "by-hand" not in str(left)

    by_hand["bindings"] = [BINDING, BINDING | {"routing_key": "by-hand"}]
    assert "leftover keep exchange /fog e" in outcome({}, by_hand, before=before)


@pytest.mark.parametrize(
    ("section", "row", "action"),
    [
        ("queues", queue(), "remove"),
        ("exchanges", EXCHANGE, "remove"),
        ("exchanges", EXCHANGE | {"type": "x-delayed-message"}, "keep"),
        ("permissions", {"user": "ada", "configure": "", "write": "", "read": ".*"}, "keep"),
        ("policies", POLICY, "keep"),
        ("parameters", SHOVEL, "keep"),
    ],
)
def test_a_leftover_vhost_stays_if_the_operator_has_set_up_something_in_it(section, row, action):
    before = {"vhosts": [{"name": "/fog"}, {"name": "old"}]}
    assert f"leftover {action} vhost old" in outcome({}, before | {section: [row | {"vhost": "old"}]}, before=before)


def test_a_new_vhost_begins_with_quorum_queues_and_an_existing_one_is_converted():
    file = {"vhosts": [{"name": "/fog"}, {"name": "new"}], "queues": [queue({}, vhost="new")]}
    by_subject = {one.subject: one for one in differences(file, {}, before={}, quorum=("all",))}

    assert by_subject["vhost new"].row["metadata"] == {"default_queue_type": "quorum"}
    assert by_subject["queue new q"].row["arguments"] == QUORUM
    assert (by_subject["vhost /fog"].action, by_subject["vhost /fog"].cause) == ("convert", "edit")


@pytest.mark.parametrize(
    ("arguments", "kind"),
    [
        ({"x-max-priority": 5}, "classic"),
        ({"x-expires": 1000}, "classic"),
        ({"x-overflow": "reject-publish-dlx"}, "classic"),
        ({"x-expires": 1000, "x-delivery-limit": 3}, "quorum"),
    ],
)
def test_a_new_queue_without_a_type_keeps_its_arguments_where_quorum_is_the_default(arguments, kind):
    file = {"vhosts": [{"name": "new"}], "queues": [queue(arguments, vhost="new")]}
    by_subject = {one.subject: one for one in differences(file, {}, before={}, quorum=("all",))}

    assert by_subject["queue new q"].row["arguments"] == arguments | {"x-queue-type": kind}


UNTYPED = {"x-rmqcluster-untyped": True}


@pytest.mark.parametrize(
    ("arguments", "created"),
    [
        ({"x-max-priority": 27}, QUORUM | UNTYPED | {"x-rmqcluster-max-priority": 27}),
        ({"x-expires": 1000}, QUORUM | UNTYPED | {"x-expires": 1000}),
        ({"x-max-priority": 28}, CLASSIC | {"x-max-priority": 28}),
        ({"x-expires": 1000, "x-queue-mode": "lazy"}, CLASSIC | {"x-expires": 1000, "x-queue-mode": "lazy"}),
        ({"x-max-length-bytes": 9}, CLASSIC | {"x-max-length-bytes": 9}),
    ],
)
def test_priority_queues_and_delay_queues_are_replicated_from_4_3_on(arguments, created):
    file = {"vhosts": [{"name": "new"}], "queues": [queue(arguments, vhost="new")]}
    by_subject = {one.subject: one for one in differences(file, {}, before={}, quorum=("all",), version="4.3.6")}

    assert by_subject["queue new q"].row["arguments"] == created


def test_the_arguments_that_the_members_have_added_to_a_queue_are_no_difference():
    declared = {"x-dead-letter-exchange": "e"}
    added = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    present = queue(declared | QUORUM | UNTYPED | added | {"x-rmqcluster-added": list(added)}, "quorum")
    file = {"queues": [queue(declared | {"x-max-priority": 5})]}

    assert outcome(file, {"queues": [present]}) == []
    assert outcome(file, {"queues": [queue(declared | QUORUM | added, "quorum")]}) != []


def test_a_misspelt_quorum_vhost_is_not_passed_over():
    assert outcome({}, {}, before={}, quorum=("fog",)) == ["edit conflict vhost fog"]


def test_a_policy_that_quorum_queues_would_ignore_gets_a_copy():
    lazy = POLICY | {"definition": {"queue-mode": "lazy", "dead-letter-exchange": "e"}}
    copies = wanted_rows.policy_copies(wanted_rows.wanted(SETTINGS, {"policies": [lazy]}), "/fog", "4.2.5")
    assert [row["definition"] for section, row in copies if section == "policies"] == [{"dead-letter-exchange": "e"}]
    assert not list(wanted_rows.policy_copies(wanted_rows.wanted(SETTINGS, {}), "/fog", "3.10.8"))


def test_a_deleted_vhost_comes_back_only_for_its_topology():
    file = {"vhosts": [{"name": "/fog"}, {"name": "gone"}], "policies": [POLICY | {"vhost": "gone"}]}
    assert {one.cause for one in differences(file, {})} == {"drift"}
    assert {one.is_due for one in differences(file | {"queues": [queue(vhost="gone")]}, {})} == {True}
