"""Parameters, lists of queues, limits, feature flags and definitions."""

import json

import pytest

from rmqcluster.broker.definitions import large_parameters, live
from rmqcluster.broker.node.files import read_flags
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core import versions
from tests.contract.broker import USER, VHOST, fill

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("contract")]
NAMES = 'lists:sort([N || Q <- {}, {{resource, _, queue, <<"listed_", N/binary>>}} <- [amqqueue:get_name(Q)]])'


def test_an_imported_parameter_is_read_back(broker):
    broker.ctl.set_global_parameter("imported", {"number": 1})

    assert broker.value('rmqcluster_parameters:value(<<"imported">>)') == {"number": 1}


def test_the_stamp_of_a_provisioning_is_read_back(broker):
    broker.ctl.set_global_parameter("rmqcluster", {"stamp": "abc"})

    assert broker.ctl.broker_facts(broker.node).stamp == "abc"
    assert broker.ctl.replicas.look().provisioned[0] == "abc"


@pytest.mark.parametrize("first", ["set", "set_quietly", "as_before_an_upgrade"])
@pytest.mark.parametrize("second", ["set", "set_quietly"])
def test_a_parameter_has_one_value_however_it_is_written(broker, first, second):
    code = """Write = fun(<<"as_before_an_upgrade">>, Value) -> rabbit_db_rtparams:set(rewritten, Value);
                         (How, Value) -> rmqcluster_parameters:(binary_to_atom(How))(<<"rewritten">>, Value) end,
              Read = fun() -> [rmqcluster_parameters:value(<<"rewritten">>)
                  | [Value || {<<"rewritten">>, Value} <- rmqcluster_parameters:all()]] end,
              [begin Step(), Read() end || Step <- [fun() -> Write(First, 1) end, fun() -> Write(Second, 2) end,
                  fun() -> rmqcluster_parameters:clear(<<"rewritten">>) end]]"""

    assert broker.value(code, First=first, Second=second) == [[1, 1], [2, 2], ["not_found"]]


def test_a_parameter_may_be_as_large_as_our_parts(broker):
    code = (
        'rmqcluster_parameters:set(<<"large">>, binary:copy(<<"x">>, Size)), rmqcluster_parameters:clear(<<"large">>)'
    )

    assert broker.value(code, Size=large_parameters.BYTES_MAX) == "ok"


@pytest.mark.parametrize(
    ("listing", "kinds"),
    [
        ("all()", ["classic", "quorum", "stream"]),
        ("up()", ["classic", "quorum", "stream"]),
        (f'up(<<"{VHOST}">>)', ["classic", "quorum", "stream"]),
        (f'down(<<"{VHOST}">>)', []),
        ("of_type(rabbit_stream_queue)", ["stream"]),
        ("replicated()", ["quorum", "stream"]),
    ],
)
def test_each_list_of_queues_has_its_types(broker, listing, kinds):
    with broker.channel() as channel:
        for kind in ("classic", "quorum", "stream"):
            fill(channel, f"listed_{kind}", kind)

    assert broker.value(NAMES.format(f"rmqcluster_queue_records:{listing}")) == kinds


def test_the_metadata_store_can_be_caught_up_with_and_read_directly(broker):
    code = """{IsCurrent, Queues} = rmqcluster_queue_records:current(5000),
              [IsCurrent, length(Queues) - length(rmqcluster_queue_records:all()), rmqcluster_metadata:members()]"""
    with broker.channel() as channel:
        fill(channel, "current", "classic")

    assert broker.value(code) == [True, 0, [broker.node]]


def test_the_monitors_tell_the_room_before_their_alarms(broker):
    gauges = broker.value("rmqcluster_limits:gauges()")
    pairs = broker.value("[tuple_to_list(rmqcluster_limits:F(node(), 5000)) || F <- [memory, disk]]")

    assert 0 < gauges["memory_used"] < gauges["memory_limit"]
    assert 0 < gauges["disk_limit"] < gauges["disk_free"]
    assert [limit for _, limit in pairs] == [gauges["memory_limit"], gauges["disk_limit"]]


def test_an_alarm_names_its_resource_and_member(broker):
    limit = broker.value("rabbit_disk_monitor:get_disk_free_limit()")
    try:
        broker.value("rabbit_disk_monitor:set_disk_free_limit(1 bsl 60)")
        broker.shows((f"disk {broker.node}",), lambda: broker.ctl.view().alarms)
        assert broker.rig.api.facts().view.alarms == (f"disk {broker.node}",)
    finally:
        broker.value("rabbit_disk_monitor:set_disk_free_limit(Limit)", Limit=limit)
        broker.await_value(0, "length(rabbit_alarm:get_alarms())")


def test_the_enabled_feature_flags_are_in_a_file_and_cover_our_table(broker):
    enabled = frozenset(broker.value("maps:keys(rabbit_feature_flags:list(enabled))"))
    path = broker.rig.base / broker.value("list_to_binary(rabbit_feature_flags:enabled_feature_flags_list_file())")

    assert versions.pending_flags(find_scripts(broker.rig.inherited).version, enabled) == frozenset()
    assert read_flags(path) >= enabled


def test_an_account_that_we_have_provisioned_is_known_by_its_tag(broker):
    account = {"name": "ours", "password_hash": "", "tags": ["rmqcluster"]}
    record = {"name": "rmqcluster", "value": {"stamp": "abc", "made": [["account", "", "ours"], ["account", "", USER]]}}
    broker.ctl.import_definitions(json.dumps({"users": [account], "global_parameters": [record]}).encode())

    assert broker.ctl.replicas.look().provisioned[1] == {("account", "", "ours")}


def test_the_export_has_what_clients_have_declared(broker):
    with broker.channel() as channel:
        fill(channel, "exported", "quorum", arguments={"x-max-length": 5})
        channel.exchange_declare("exported", "topic", durable=True, internal=True)
        channel.queue_bind("exported", "exported", "a.#")
    broker.ctl.set_global_parameter("exported", {"number": 1})

    rows = live.parse(broker.ctl.read_json(live.EXPRESSION)).definitions

    def fields(section, name, *names, key="name"):
        return [[row[field] for field in names] for row in rows[section] if row[key] == name]

    assert fields("queues", "exported", "vhost", "type", "durable") == [[VHOST, "quorum", True]]
    assert fields("exchanges", "exported", "type", "durable", "auto_delete", "internal") == [
        ["topic", True, False, True]
    ]
    assert fields("bindings", "exported", "destination", "routing_key", key="source") == [["exported", "a.#"]]
    assert fields("permissions", USER, "vhost", "read", key="user") == [[VHOST, ".*"]]
    assert fields("global_parameters", "exported", "value") == [[{"number": 1}]]
