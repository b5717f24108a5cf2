"""Enabling a protocol's plugin is enough on the demo."""

import json
import re
import socket
import ssl
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.deploy.demo import plugin_ports, setups, state
from rmqcluster.deploy.demo.state import HOST, DemoState, NodeState, ServiceState, Setup, TlsUse
from tests.support import other_protocols
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS

# MQTT, STOMP and streams start as their dependencies.
PLUGINS = "[rabbitmq_management,rabbitmq_web_mqtt,rabbitmq_web_stomp,rabbitmq_stream_management,rabbitmq_prometheus].\n"
TITLES = ("MQTT", "STOMP", "streams", "Prometheus", "Web MQTT", "Web STOMP")
pytestmark = pytest.mark.usefixtures("returned_ports")


def laid_out(directory, plugins=PLUGINS, conf="", mode=TlsMode.OFF):
    setup = Setup("first", 3, None, None, tls=TlsUse(mode))
    nodes = tuple(NodeState(number, 1, 2, 3, 4, setup=setup) for number in (1, 2, 3))
    demo = DemoState("id", directory, 3, nodes, ServiceState(5), ServiceState(6))
    for node in nodes:
        demo.files_directory(node).mkdir(parents=True)
        (demo.files_directory(node) / setups.PLUGINS).write_text(plugins)
        (demo.files_directory(node) / "rabbitmq.conf").write_text(conf)
        demo = demo.with_node(plugin_ports.assigned(demo, node))
    return demo


def printed_ports(lines):
    matches = filter(None, (re.fullmatch(rf"([\w ]+):((?:  {HOST}:\d+)+)", line) for line in lines))
    return {match[1]: [int(port) for port in re.findall(r":(\d+)", match[2])] for match in matches}


@pytest.mark.parametrize(
    ("mode", "endings"), [(TlsMode.OFF, [""]), (TlsMode.BOTH, ["", " with TLS"]), (TlsMode.ONLY, [" with TLS"])]
)
def test_each_listener_has_a_port_of_its_own_on_loopback(tmp_path, mode, endings):
    demo = laid_out(tmp_path, mode=mode)
    printed = printed_ports(plugin_ports.address_lines(demo))
    assert printed.keys() == {title + ending for title in TITLES for ending in endings}
    assert len({port for ports in printed.values() for port in ports} & demo.ports()) == 3 * len(printed)
    assert plugin_ports.configuration(demo, demo.node(2)).count(HOST) == len(printed)


@pytest.mark.parametrize(
    ("conf", "keys"),
    [
        ("stomp.listeners.tcp.1 = 7", ["web_stomp.tcp.port", "web_stomp.tcp.ip"]),
        ("stomp.listeners.tcp = none\nweb_stomp.tcp.ip = ::1", ["web_stomp.tcp.port"]),
        ("web_stomp.port = 7", ["stomp.listeners.tcp.default"]),
        ("web_stomp.tcp.port = 7", ["stomp.listeners.tcp.default"]),
        ("no setting", []),
    ],
)
def test_the_users_own_listener_wins(tmp_path, conf, keys):
    demo = laid_out(tmp_path, "[rabbitmq_web_stomp].", conf)
    assert re.findall(r"(\S+) = ", plugin_ports.configuration(demo, demo.node(1))) == keys


def test_the_next_start_has_the_same_ports(tmp_path):
    demo = laid_out(tmp_path)
    file = demo.node_directory(1) / plugin_ports.FILE
    file.parent.mkdir()
    file.write_text(plugin_ports.configuration(demo, demo.node(1)))
    state.save(demo)
    loaded = state.load(tmp_path)
    assert plugin_ports.configuration(loaded, plugin_ports.assigned(loaded, loaded.node(1))) == file.read_text()


def test_the_record_of_an_earlier_release_has_none(tmp_path):
    demo = laid_out(tmp_path)
    state.save(demo)
    record = json.loads((tmp_path / "state.json").read_text())
    for node in record["nodes"]:
        del node["plugin_ports"]
    (tmp_path / "state.json").write_text(json.dumps(record))
    older = state.load(tmp_path)
    assert older.node(1) == replace(demo.node(1), plugin_ports={})
    assert plugin_ports.address_lines(older) == []


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.proves("C4")
def test_every_member_serves_at_the_printed_ports(size):
    with typed_demo(size, mode=TlsMode.BOTH) as demo:
        with demo.connection(1) as connection:
            connection.channel().queue_declare("app1.orders", durable=True)
        with demo.edited(setups.PLUGINS, lambda _: PLUGINS):
            printed = printed_ports(demo.run("--demo", "up", "--yes").splitlines())
        assert [len(ports) for ports in printed.values()] == [size] * 2 * len(TITLES)
        login = "app1", demo.state.secret_file("application").read_text().strip()
        context = ssl.create_default_context(cafile=demo.state.tls_file("ca"))
        for index in range(size):
            port = {title: ports[index] for title, ports in printed.items()}
            other_protocols.mqtt(port["MQTT"], "app1", *login).last_words(b"\x90")
            other_protocols.mqtt(port["Web MQTT"], "app1", *login, "mqtt").last_words(b"\x90")
            other_protocols.stomp(port["STOMP"], "/fog", *login, "app1.orders").last_words(b"RECEIPT")
            other_protocols.stomp(port["Web STOMP"], "/fog", *login, "app1.orders", "v12.stomp").last_words(b"RECEIPT")
            for title in TITLES:
                socket.create_connection((HOST, port[title]), PATIENCE_SECONDS).close()
                with socket.create_connection((HOST, port[f"{title} with TLS"]), PATIENCE_SECONDS) as plain:
                    context.wrap_socket(plain, server_hostname=HOST).close()
        assert "is not used" not in demo.run("--demo", "up", "--plan"), "our own lines are no mistake of the user"
