"""The rig of ordinary programs: they outlast a closed connection, and their ledger notices what went wrong."""

import json
from dataclasses import replace

import pytest

from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS
from tests.support.ordinary_clients import OrdinaryClients
from tests.support.ordinary_flows import BACKLOG, FLOWS, Ledger

SETUP = """
ok = rabbit_vhost:add(<<"shop">>, <<"test">>),
ok = rabbit_auth_backend_internal:add_user(<<"ada">>, <<"a b">>, <<"test">>),
ok = rabbit_auth_backend_internal:set_permissions(<<"ada">>, <<"shop">>, <<".*">>, <<".*">>, <<".*">>, <<"test">>)
"""


def test_the_ledger_notices_loss_change_disorder_and_duplicates():
    ledger, flow = Ledger(), FLOWS[0]
    for _ in range(5):
        ledger.next_message(flow)
        ledger.confirm(flow)
    ledger.next_message(flow)  # never confirmed, so not missed
    sent = ledger.sent[flow.name]
    counted = replace(sent[0], headers=sent[0].headers | {"x-delivery-count": 1})
    for message in (sent[0], counted, sent[2], sent[1], replace(sent[4], headers=sent[4].headers | {"number": 4.0})):
        assert ledger.accepts(flow, message)
    result = ledger.result([flow], ledger.confirmed[flow.name][-1][1] + 7)
    assert (result.lost, result.out_of_order) == ([f"{flow.name} 3"], [f"{flow.name} 1 after 2"])
    assert (len(result.changed), result.duplicates.total(), round(result.longest_pause)) == (1, 1, 7)


@pytest.mark.slow
@pytest.mark.broker
def test_the_programs_outlast_closed_connections_but_no_purge_or_deletion():
    with rigs() as [rig]:

        def evaluate(expression):
            rig.ctl.eval_json(f'{expression}, base64:encode(<<"null">>).', deadline_seconds=PATIENCE_SECONDS)

        def api(_method, _path, document):
            value = f"maps:to_list(rabbit_json:decode(<<{json.dumps(json.dumps(document['value']))}>>))"
            evaluate(f'ok = rabbit_runtime_parameters:set(<<"shop">>, <<"shovel">>, <<"ordinary">>, {value}, none)')

        def queue(name):
            return f'element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"shop">>, queue, <<"{name}">>)))'

        (rig.base / "enabled_plugins").write_text("[rabbitmq_management,rabbitmq_shovel].\n")
        rig.start_ready()
        evaluate(SETUP)
        account = ([("127.0.0.1", rig.settings.amqp_port)], "shop", "ada", "a b")
        with OrdinaryClients(*account, api=api, backlog=60) as clients:
            evaluate('[rabbit_networking:close_connection(C, "test") || C <- rabbit_networking:local_connections()]')
            result = clients.finish()
        result.assert_intact()
        assert result.confirmed > 60
        with OrdinaryClients(*account, backlog=5, flows=FLOWS[:1]) as clients:
            evaluate(f"rabbit_amqqueue:purge({queue(BACKLOG)})")
            evaluate(f'rabbit_amqqueue:delete({queue(FLOWS[0].queue)}, false, false, <<"test">>)')
            result = clients.finish(2)
        assert {f"{BACKLOG} {number}" for number in range(5)} <= set(result.lost)
        assert "Cancelled" in result.failures[0]
