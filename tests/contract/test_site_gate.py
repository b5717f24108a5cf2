"""What keeps applications and shovels away from a site that does not serve, and lets them in again."""

import json
import time
from contextlib import closing, contextmanager
from dataclasses import replace

import pytest
from pika.exceptions import AMQPConnectionError

from rmqcluster.broker.node import site_gate
from rmqcluster.cluster.core.sites import SiteRole
from rmqcluster.cluster.core.versions import MESSAGE_BACKUPS
from tests.contract.broker import PASSWORD, USER, VHOST, fill
from tests.support import other_protocols

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("contract")]
LOGIN = (VHOST, USER, PASSWORD)


@pytest.fixture(autouse=True)
def needs_gate(broker):
    if not MESSAGE_BACKUPS.works_on(broker.value("list_to_binary(rabbit_misc:version())")):
        pytest.skip("a site can be closed only from 4.2 on")


@contextmanager
def closed(broker):
    evaluate = broker.ctl.read_json
    state = site_gate.swap(evaluate, replace(site_gate.read(evaluate).state, role=SiteRole.REPLACED))
    try:
        broker.shows(True, lambda: site_gate.read(evaluate).is_quiet)
        yield
    finally:
        site_gate.swap(evaluate, replace(state, role=SiteRole.SERVING))


def waiting(broker, name):
    return broker.value("proplists:get_value(messages_ready, rabbit_amqqueue:info(queue(Q), [messages_ready]))", Q=name)


def test_a_closed_site_ends_connections_and_logins_of_each_protocol_without_a_refusal(broker):
    mqtt, stomp, amqp = broker.ports["mqtt"], broker.ports["stomp"], broker.rig.settings.amqp_port
    with broker.channel() as channel:
        fill(channel, "gated", "quorum", 0)
    peers = [other_protocols.mqtt(mqtt, *LOGIN), other_protocols.stomp(stomp, *LOGIN, "gated")]
    peers.append(other_protocols.amqp10(amqp, *LOGIN, "/queues/gated"))

    with closed(broker):
        for peer in peers:
            peer.last_words()
        assert other_protocols.mqtt_login(mqtt, *LOGIN).last_words() == b""
        answer = other_protocols.stomp_login(stomp, *LOGIN).last_words()
        assert (b"CONNECTED" in answer, b"refused" in answer) == (False, False)
        with pytest.raises(AMQPConnectionError) as failure, broker.channel():
            pass
        assert "ACCESS_REFUSED" not in repr(failure.value)

    with broker.channel() as channel, closing(other_protocols.mqtt(mqtt, *LOGIN)):
        assert channel.is_open


def test_a_state_that_has_changed_since_it_was_read_is_not_replaced(broker):
    outdated = site_gate.read(broker.ctl.read_json).state
    with closed(broker):
        assert site_gate.swap(broker.ctl.read_json, outdated) is None


@pytest.mark.parametrize(("protocol", "login"), [("amqp091", ""), ("local", f"{USER}:{PASSWORD}@")])
def test_a_shovel_rests_while_the_site_is_closed(broker, protocol, login):
    source, target = f"gated_from_{protocol}", f"gated_to_{protocol}"
    ends = {"src-queue": source, "dest-queue": target, "reconnect-delay": 1}
    for end in ("src", "dest"):
        ends |= {f"{end}-uri": f"amqp://{login}/{VHOST}", f"{end}-protocol": protocol}
    publish = "rabbit_queue_type:publish_at_most_once(rabbit_misc:r(V, exchange, <<>>), M)"
    message = "{ok, M} = mc_amqpl:message(rabbit_misc:r(V, exchange, <<>>), Q, rabbit_basic:build_content(P, <<>>))"
    with broker.channel() as channel:
        fill(channel, source, "classic", 1)
        fill(channel, target, "classic", 0)
    parameter = 'rabbit_runtime_parameters:parse_set(V, <<"shovel">>, Q, Json, none)'
    assert broker.value(f"{parameter} =:= ok", V=VHOST, Q=source, Json=json.dumps(ends))
    try:
        broker.shows(1, lambda: waiting(broker, target))
        with closed(broker):
            broker.await_value(0, "length(rabbit_amqqueue:consumers(queue(Q)))", Q=source)
            broker.value(f"P = rabbit_basic:properties([]), {message}, ok = {publish}, true", V=VHOST, Q=source)
            time.sleep(3 * ends["reconnect-delay"])
            assert (waiting(broker, source), waiting(broker, target)) == (1, 1)
        broker.shows(2, lambda: waiting(broker, target))
    finally:
        broker.value('rabbit_runtime_parameters:clear(V, <<"shovel">>, Q, <<"test">>), true', V=VHOST, Q=source)
