"""The janitor and the meter see a STOMP client, which has a channel before RabbitMQ 4.4 and none from then on."""

import pytest

from rmqcluster.cluster.core.workload.sample import RefusalCause
from tests.cluster.workload.remedies_rig import ACCOUNT, PASSWORD, VHOST, running_broker
from tests.support import other_protocols
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def broker():
    with running_broker() as running, running.cleanup:
        yield running


def login(broker, password):
    port = broker.cluster.demo.node(1).plugin_ports["stomp.listeners.tcp"]
    return other_protocols.stomp_login(port, VHOST, ACCOUNT, password)


def refusals(broker, mistake):
    """Repeats the mistake if the supervisor has read the meter first."""

    def after_mistake():
        mistake()
        return broker.sample(lambda _: True).members[0].refusals

    found = wait_until(after_mistake, PATIENCE_SECONDS, "the meter has a refusal")
    return [(refusal.cause, refusal.client.account, refusal.count) for refusal in found]


def test_a_subscriber_that_has_lost_its_queue_is_disconnected_and_no_other(broker):
    for name in ("lost", "kept", "left"):
        broker.apps.declare(name, "classic")
    loser, bystander, leaver = (broker.peer("stomp", name) for name in ("lost", "kept", "left"))
    leaver.ask(b"UNSUBSCRIBE\nid:1\nreceipt:2\n\n\0", b"RECEIPT")
    cancelled = "[Name || {{_, {resource, _, _, Name}}, _} <- ets:tab2list(rmqcluster_cancelled)]"

    broker.apps.api("DELETE", f"queues/{VHOST}/lost")

    wait_until(lambda: broker.evaluate(cancelled) == '[<<"lost">>]', PATIENCE_SECONDS, "the janitor notices it")
    names = f'[rabbit_misc:r(<<"{VHOST}">>, queue, Name) || Name <- [<<"lost">>, <<"kept">>, <<"left">>]]'
    broker.evaluate(f"rmqcluster_janitor_clients:free(maps:from_keys({names}, true), 0)")
    assert b"Server cancelled subscription" in loser.last_words()
    for peer in (bystander, leaver):
        peer.ask(b"BEGIN\ntransaction:1\nreceipt:3\n\n\0", b"RECEIPT")


def test_a_failed_login_and_a_refused_declaration_are_counted_once(broker):
    broker.declare("orders", "classic")
    broker.sample(lambda _: True)

    def log_in():
        assert b"ERROR" in login(broker, "wrong").last_words(b"ERROR")

    def declare():
        peer = login(broker, PASSWORD)
        peer.expect(b"CONNECTED")
        peer.send(b"SEND\ndestination:/queue/orders\nx-max-length:5\n\nwork\0")
        assert b"inequivalent" in peer.last_words()

    assert refusals(broker, log_in) == [(RefusalCause.LOGIN, ACCOUNT, 1)]
    assert refusals(broker, declare) == [(RefusalCause.PRECONDITION_FAILED, ACCOUNT, 1)]
