"""A real broker with plugins: listeners, federation links and starts of replicas that the robustness suite has not."""

import pytest

from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.workload.sampler import Sampler
from rmqcluster.cluster.core.queues.parts import PartState
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import CommandFailed
from tests.broker.replicas.streams_rig import evaluate
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.xdist_group("parts")]

PROTOCOLS = ("mqtt", "stomp", "stream")
WEB = ("web_mqtt", "web_stomp", "prometheus")


@pytest.fixture(scope="module")
def rig():
    with rigs(1) as [broker]:
        plugins = ",".join(f"rabbitmq_{name}" for name in ("management", "federation", "shovel", *PROTOCOLS, *WEB))
        (broker.base / "enabled_plugins").write_text(f"[{plugins}].\n")
        lines = [f"{name}.listeners.tcp.1 = 127.0.0.1:" for name in PROTOCOLS]
        lines += [f"{name}.tcp.ip = 127.0.0.1\n{name}.tcp.port = " for name in WEB]
        settings = (f"{line}{port}\n" for line, port in zip(lines, free_ports(len(lines)), strict=True))
        (broker.base / "conf.d/60-test.conf").write_text("".join(settings))
        broker.start_ready()
        evaluate(broker, USER.rstrip("."))
        yield broker


def down_parts(rig):
    return rig.ctl.replicas.queues().down_parts


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_plugins_listener_is_started_again(rig, protocol):
    assert not down_parts(rig)
    rows = f"{{_, _, {protocol}, _, Ip, Port, _}} <- rabbit_networking:node_listeners(node())"
    listener = f"hd([ranch_server:get_listener_sup({{acceptor, Ip, Port}}) || {rows}])"
    evaluate(rig, f"[begin catch exit({listener}, kill), timer:sleep(100) end || _ <- lists:seq(1, 30)]")
    [part] = down_parts(rig)
    assert part.state is PartState.STOPPED
    rig.ctl.repairs.restart_parts([part])
    assert not down_parts(rig)


@pytest.mark.parametrize(
    ("owner", "module"),
    [("rabbit_shovel_sup", "rabbit_shovel_dyn_worker_sup_sup"), ("rabbit_mqtt_sup", "tcp_listener_sup")],
)
def test_a_start_that_hangs_is_no_success(rig, owner, module):
    children = f"{{Id, _, _, [{module}]}} <- supervisor:which_children({owner})"
    evaluate(rig, f"[ok] = [supervisor:terminate_child({owner}, Id) || {children}]")
    [part] = down_parts(rig)
    evaluate(rig, f"sys:suspend({owner})")
    try:
        with pytest.raises(CommandFailed, match="not seen to run"):
            rig.ctl.repairs.restart_parts([part])
    finally:
        evaluate(rig, f"sys:resume({owner})")
    wait_until(lambda: not down_parts(rig), PATIENCE_SECONDS, "the start ends")


def test_a_replica_that_is_stopped_twice_has_not_crashed(rig):
    with channel(rig) as on:
        declare(on, "twice", "quorum")
    queue = 'element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"/fog">>, queue, <<"twice">>)))'
    for _ in range(2):
        evaluate(rig, f"ok = ra:stop_server(quorum_queues, amqqueue:get_pid({queue}))")
        [part] = down_parts(rig)
        assert not part.has_crashed
        rig.ctl.repairs.restart_parts([part])


@pytest.mark.parametrize(("kind", "module"), [("exchange", "rabbit_exchange"), ("queue", "rabbit_amqqueue")])
def test_a_federation_link_that_has_ended_is_down(rig, kind, module):
    def down_links():
        links = Sampler(rig.ctl.read_json, rig.settings.node).take(False).links
        return [link.reason for link in links if link.name == kind]

    with channel(rig) as on:
        for name in ("source", f"{kind}.1", f"{kind}.2"):
            on.exchange_declare(name, durable=True)
            declare(on, name, "quorum")
    upstream = f'{{"uri": "amqp:///%2Ffog", "{kind}": "source"}}'
    for words in (
        ("set_parameter", "federation-upstream", kind, upstream),
        ("set_policy", "--apply-to", f"{kind}s", kind, f"^{kind}", f'{{"federation-upstream": "{kind}"}}'),
    ):
        rig.ctl.run("rabbitmqctl", *words, "--vhost", "/fog", deadline_seconds=PATIENCE_SECONDS)
    wait_until(lambda: not down_links(), PATIENCE_SECONDS, "the links run")

    resource = f'rabbit_misc:r(<<"/fog">>, {kind}, {as_json(f"{kind}.1")})'
    evaluate(rig, f"rabbit_federation_{kind}_link_sup_sup:stop_child(element(2, {module}:lookup({resource})))")
    assert down_links() == ["one of its links does not exist"]

    rig.ctl.run("rabbitmqctl", "clear_policy", kind, "--vhost", "/fog", deadline_seconds=PATIENCE_SECONDS)
    rig.ctl.run("rabbitmqctl", *words, "--vhost", "/fog", deadline_seconds=PATIENCE_SECONDS)
    wait_until(lambda: not down_links(), PATIENCE_SECONDS, "setting the policy again has started the link")
