"""Conversions on a lived-in demo of three members, while the command and the members are killed."""

import pytest

from tests.support import conversion_rig as rig
from tests.support import lived_in
from tests.support.clusters.demo_site import DemoSite
from tests.support.clusters.typed_demo import lived_in_demo
from tests.support.common import broker_of, wait_until
from tests.support.conversion_rig import VHOST
from tests.support.ordinary_flows import FLOWS

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(1500)]
LOCAL = {"queue-leader-locator": "client-local"}
# The broker halts when the swap calls this function for the queue.
HALT = """
{module, _} = code:ensure_loaded(%(module)s),
Tracer = spawn(fun() -> Wait = fun Again() -> receive Call ->
    Text = iolist_to_binary(io_lib:format("~0p", [Call])),
    case re:run(Text, "%(pattern)s") of nomatch -> Again(); _ -> erlang:halt(1, [{flush, false}]) end end end,
    Wait() end),
erlang:trace_pattern({%(module)s, %(function)s, '_'}, true, [{meta, Tracer}]), base64:encode(<<"null">>)."""


@pytest.fixture(scope="module")
def site():
    with lived_in_demo(3) as demo:
        yield DemoSite(demo)


def test_killed_at_each_step_and_a_member_once(site):
    rig.survives_kills(site)


def declare(site, name, count, **arguments):
    """A classic queue on the last member, bound to an auto-delete exchange."""
    body = {"durable": True, "node": site.demo.state.nodes[-1].name}
    site.home.api("PUT", f"queues/{VHOST}/{name}", body | {"arguments": lived_in.CLASSIC | arguments})
    with site.home.channel() as channel:
        channel.exchange_declare(f"{name}.in", "topic", durable=True, auto_delete=True)
        channel.queue_bind(name, f"{name}.in", "#")
        channel.confirm_delivery()
        for number in range(count):
            channel.basic_publish(f"{name}.in", "key", b"%d" % number, lived_in.PERSISTENT)


def take_all(site, name):
    """After one more, which passes its binding. Without duplicates."""
    with site.home.channel() as channel:
        channel.confirm_delivery()
        channel.basic_publish(f"{name}.in", "key", b"-1", lived_in.PERSISTENT, mandatory=True)
        bodies = iter(lambda: channel.basic_get(name, auto_ack=True)[2], None)
        return list(dict.fromkeys(map(int, bodies)))


@pytest.mark.parametrize(
    ("module", "function"), [("rabbit_amqqueue", "delete"), ("rabbit_amqqueue", "declare"), ("ra", "start_cluster")]
)
def test_the_member_that_swaps_dies_in_the_swap(site, module, function):
    name, first = f"halts.{function}", site.demo.state.node(1)
    declare(site, name, 50)
    site.await_healthy()
    before = broker_of(site.demo.state, 1)
    where = {"module": module, "function": function, "pattern": f"queue,<<.{name}.>>"}
    site.evaluate(first.name, HALT % where)
    if function == "start_cluster":  # it runs where the leader will be
        site.home.api("PUT", f"policies/{VHOST}/local", {"pattern": name, "priority": 9, "definition": LOCAL})

    site.run("convert", name, "--yes")

    site.await_healthy()
    assert broker_of(site.demo.state, 1) != before
    assert rig.queues(site)[name]["type"] == "quorum"
    assert take_all(site, name) == [*range(50), -1]
    rig.assert_nothing_is_left(site)


@pytest.mark.proves("H5")
def test_the_cluster_finishes_what_a_dead_command_began(site):
    """Also in a pause, after a flush of Redis, and while a member restarts."""
    site.await_healthy()
    declare(site, "left", 3000)
    with rig.ordinary_clients(site, flows=FLOWS[:1], backlog=0) as clients:
        rig.kill_at(site, "replacing", "convert", "left", "--yes")
        site.demo.flush_redis()
        assert "HEALTHY" not in site.status()
        site.demo.run("--demo", "kill", "2")
        site.run("pause")
        site.demo.run("--demo", "start", "2")
        wait_until(lambda: not rig.helpers(site), rig.SECONDS, "the end of the conversion")
        clients.wait_for_traffic()
        site.run("resume")
        assert take_all(site, "left") == [*range(3000), -1]

        site.await_healthy()
        declare(site, "empty", 0)
        rig.kill_at(site, "disconnecting", "convert", "empty", "--yes")
        site.await_healthy()
        assert rig.queues(site)["empty"]["type"] == "quorum"
        rig.assert_nothing_is_left(site)
        clients.finish().assert_intact()
