"""What RabbitMQ shows of its clients through tables, events, traces and its log, and where it can hold them back."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
from pika.exceptions import AMQPError

from rmqcluster.broker.node import purge_detector
from rmqcluster.broker.workload.sampler import Sampler
from rmqcluster.cluster.core.versions import MESSAGE_BACKUPS
from tests.contract.broker import PASSWORD, USER, VHOST, fill, receive
from tests.support import other_protocols

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("contract")]


def trace_losses(broker):
    """Starts a new detector, since only one that has not seen the declaration counts a small deletion."""
    broker.value("[exit(Pid, kill) || Pid <- [whereis('rmqcluster_purges')], is_pid(Pid)]")
    purge_detector.start(broker.ctl.read_json)
    broker.await_value(
        True, "erlang:trace_info({rabbit_amqqueue, purge, 1}, meta) =:= {meta, whereis('rmqcluster_purges')}"
    )


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_purge_and_a_deletion_can_be_traced_with_their_account_and_count(broker, kind):
    def losses():
        known = purge_detector.known_losses(broker.ctl.read_json)
        return {(loss.kind, loss.account, loss.messages) for loss in known if loss.queue == f"lost_{kind}"}

    with broker.channel() as channel:
        fill(channel, f"lost_{kind}", kind, 3)
        trace_losses(broker)
        channel.queue_purge(f"lost_{kind}")
        for _ in range(2):
            channel.basic_publish("", f"lost_{kind}", b"")
        channel.queue_delete(f"lost_{kind}")

    broker.shows({("purge", USER, 3), ("deletion", USER, 2)}, losses)


def test_a_loss_has_the_id_of_its_queue_and_a_purge_its_place_in_the_log(broker):
    def places():
        known = purge_detector.known_losses(broker.ctl.read_json)
        placed = (loss for loss in known if loss.queue == "placed")
        return {(loss.kind, loss.replicas, loss.index if loss.kind == "purge" else None) for loss in placed}

    def of_replica(expression):
        found = 'hd([rmqcluster_ra:name(Q) || Q <- rabbit_amqqueue:list(), element(4, element(2, Q)) =:= <<"placed">>])'
        return broker.value(f"Name = {found}, {expression}")

    if not MESSAGE_BACKUPS.works_on(broker.value("list_to_binary(rabbit_misc:version())")):
        pytest.skip("messages are saved only from 4.2 on")
    with broker.channel() as channel:
        fill(channel, "placed", "quorum", 3)
        trace_losses(broker)
        replica = of_replica("erlang:crc32(rmqcluster_ra:uid(Name))")
        applied = of_replica("rmqcluster_ra:counter(Name, last_applied, null)")
        channel.queue_purge("placed")
        for _ in range(2):
            channel.basic_publish("", "placed", b"")
        broker.shows({("purge", (replica,), applied + 1)}, places)
        assert of_replica("apply('rmqcluster_purges', last_purge, [Name])") == applied + 1
        channel.queue_delete("placed")

    broker.shows({("purge", (replica,), applied + 1), ("deletion", (replica,), None)}, places)


def test_a_deletion_is_placed_behind_all_messages_unless_its_log_is_gone_too_soon(broker):
    def indexes():
        known = purge_detector.known_losses(broker.ctl.read_json)
        return [loss.index for loss in known if loss.queue.startswith("ending")]

    if not MESSAGE_BACKUPS.works_on(broker.value("list_to_binary(rabbit_misc:version())")):
        pytest.skip("messages are saved only from 4.2 on")
    names = [f"ending{number}" for number in range(6)]
    with broker.channel() as channel:
        for name in names:
            fill(channel, name, "quorum", 20)
        trace_losses(broker)
        for name in names:
            channel.queue_delete(name)

    broker.shows(len(names), lambda: len(indexes()))
    assert 20 < min(filter(None, indexes())) < 30


def test_refused_logins_and_declarations_can_be_counted(broker):
    causes = set()

    def refusals():
        [member] = Sampler(broker.ctl.read_json, broker.node).take(weigh_queues=False).members
        causes.update((refusal.cause, refusal.client.account) for refusal in member.refusals or ())
        return causes

    refusals()
    with suppress(AMQPError), broker.channel(password="wrong"):
        pass
    with suppress(AMQPError), broker.channel() as channel:
        fill(channel, "refused", "classic")
        fill(channel, "refused", "quorum")

    broker.shows({("login", USER), ("precondition_failed", USER)}, refusals)


def test_a_temporary_queue_s_record_can_be_found_and_removed_on_a_condition(broker):
    code = """Queue = queue(Q), rmqcluster_janitor:mark_boot(),
              [lists:member(Queue, rmqcluster_janitor:select_queues(node(), '$_')),
               rmqcluster_janitor:recorded_pid(Queue) =:= amqqueue:get_pid(Queue),
               rmqcluster_janitor:looked_after([Queue]) =:= [Queue],
               rmqcluster_janitor_peer:remove_record(amqqueue:set_pid(Queue, self())),
               rmqcluster_janitor_peer:remove_record(Queue), rmqcluster_janitor:recorded_pid(Queue)]"""
    with broker.channel() as channel:
        channel.queue_declare("temporary", exclusive=True)
        channel.queue_bind("temporary", "amq.fanout")

        assert broker.value(code, Q="temporary") == [True, True, True, "gone", "removed", "none"]


def test_a_cancelled_consumer_can_be_noticed_and_disconnected(broker):
    listen = """register(listener, spawn(fun() ->
                    rmqcluster_janitor_clients:new(), rmqcluster_janitor_clients:keep_listening(),
                    timer:sleep(infinity) end))"""
    listens = "lists:member(rmqcluster_janitor_clients, gen_event:which_handlers(rabbit_event))"
    free = "rmqcluster_janitor_clients:free(#{name(Q) => true}, 0), length(rabbit_networking:connections())"
    broker.value(listen)
    try:
        broker.await_value(True, listens)
        with pytest.raises(AMQPError, match="lost with its cluster member"), broker.channel() as channel:  # noqa: PT012
            fill(channel, "cancelled", "classic")
            channel.basic_consume("cancelled", print)
            broker.value("exit(server(Q), shutdown), rabbit_amqqueue:internal_delete(queue(Q), <<>>)", Q="cancelled")
            broker.shows(0, lambda: channel.connection.process_data_events(0.1) or broker.value(free, Q="cancelled"))
    finally:
        broker.value("exit(whereis(listener), kill)")


def test_a_channel_can_be_reminded_of_a_queue_s_leader(broker):
    code = """[rmqcluster_janitor_leaders:remind(Led)
                  || {Name, _} = Led <- rmqcluster_janitor_leaders:led_by(node()), Name =:= name(Q)]"""
    with broker.channel() as channel:
        fill(channel, "reminded", "quorum", 1)

        assert broker.value(code, Q="reminded") == [True]

        fill(channel, "reminded", "quorum", 1)
        assert len(receive(channel, "reminded", 2)) == 2


@pytest.fixture
def fence(broker):
    """Keeps clients out of the virtual host, and returns the function that lets them in."""

    def lift():
        broker.value("rmqcluster_fence:lift()")

    broker.value("rmqcluster_fence:raise_gate(#{vhost => VHost, wave => []}), true", VHost=VHOST)
    yield lift
    lift()


WAITING = """length([Pid || Pid <- processes(), {_, {Module, wait_at, _}} <- [process_info(Pid, current_function)],
                 lists:member(Module, [rmqcluster_fence, rmqcluster_logins])])"""


def log_in(broker, protocol):
    """Begin a client's login, and return the client and the answer that lets it work."""
    if protocol == "mqtt":
        return other_protocols.mqtt_login(broker.ports["mqtt"], VHOST, USER, PASSWORD), other_protocols.MQTT_ACCEPTED
    if protocol == "amqp10":
        port = broker.rig.settings.amqp_port
        return other_protocols.amqp10_login(port, VHOST, USER, PASSWORD), other_protocols.AMQP_OPEN
    client = other_protocols.Peer(broker.ports["stomp"])
    client.send(f"CONNECT\naccept-version:1.2\nhost:{VHOST}\nlogin:{USER}\npasscode:{PASSWORD}\n\n\0".encode())
    return client, b"CONNECTED"


@pytest.mark.parametrize("protocol", ["mqtt", "amqp10", "stomp"])
def test_a_login_of_another_protocol_can_be_held_back(broker, fence, protocol):
    client, welcome = log_in(broker, protocol)
    with closing(client):
        broker.await_value(1, WAITING)
        fence()
        client.expect(welcome)


def test_the_opening_of_a_channel_can_be_held_back(broker, fence):
    def declare():
        with broker.channel() as channel:
            fill(channel, "fenced", "quorum")

    with ThreadPoolExecutor(1) as pool:
        declaring = pool.submit(declare)
        try:
            broker.await_value(1, WAITING)
        finally:
            fence()
        declaring.result()


@pytest.fixture
def shovel(broker):
    uri = f"amqp://{USER}:{PASSWORD}@/{VHOST}"
    definition = {"src-uri": uri, "src-queue": "shovelled", "dest-uri": uri, "dest-queue": "arrived"}
    code = 'rabbit_runtime_parameters:set(VHost, <<"shovel">>, <<"s">>, maps:to_list(Shovel), none)'
    assert broker.value(code, VHost=VHOST, Shovel=definition) == "ok"
    yield
    broker.value('rabbit_runtime_parameters:clear(VHost, <<"shovel">>, <<"s">>, <<"test">>)', VHost=VHOST)


def test_a_shovel_shows_the_virtual_hosts_that_it_uses(broker, shovel):
    described = "[[VHost, Restarts] || {VHost, #{restarts := Restarts}} <- rmqcluster_shovels:describe()]"

    broker.await_value([[VHOST, True]], described)


def test_a_restarted_shovel_needs_only_the_new_cookie(broker, shovel):
    running = "[Pid || {_, Pid} <- rmqcluster_shovels:workers()]"
    code = f"""rmqcluster_cookie:obfuscate_with(<<"NEWCOOKIE">>),
               rmqcluster_cookie:restart_shovels(rmqcluster_cookie:shovels()),
               credentials_obfuscation:set_fallback_secret(<<"as after a boot">>),
               length([exit(Worker, kill) || Worker <- {running}])"""

    assert broker.value(code) == 1

    with broker.channel() as channel:
        fill(channel, "arrived", "quorum")
        fill(channel, "shovelled", "quorum", 1)
        assert len(receive(channel, "arrived", 1)) == 1
