"""Which ports the proxy carries, and that HAProxy accepts what we write."""

import subprocess
from pathlib import Path

import pytest

from rmqcluster import assets
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.broker.conf import haproxy
from rmqcluster.broker.conf.operator_conf import written_in
from rmqcluster.deploy.demo import proxy, services
from rmqcluster.deploy.swarm.project import directory

MQTT = {"rabbitmq_mqtt"}


@pytest.mark.parametrize(
    ("mode", "enabled", "conf", "ports"),
    [
        (TlsMode.OFF, {"rabbitmq_stream", "rabbitmq_web_mqtt"}, "", {"amqp": 5672}),
        (TlsMode.BOTH, MQTT, "", {"amqp": 5672, "amqps": 5671, "mqtt": 1883, "mqtts": 8883}),
        (TlsMode.ONLY, {"rabbitmq_stomp"}, "stomp.listeners.tcp.1 = 7000", {"amqps": 5671, "stomps": 61614}),
        (TlsMode.OFF, MQTT, "mqtt.listeners.tcp.a = 0.0.0.0:1900", {"amqp": 5672, "mqtt": 1900}),
        (TlsMode.OFF, MQTT, "mqtt.listeners.tcp = none", {"amqp": 5672}),
        (TlsMode.OFF, (), "listeners.tcp = none\nlisteners.ssl.default = 5000", {"amqps": 5000}),
    ],
)
def test_it_carries_the_ports_that_are_open(mode, enabled, conf, ports):
    given = written_in(Path("rabbitmq.conf"), f"{conf}\n".encode())
    assert haproxy.client_ports(mode, enabled, given, 5672, 5671) == ports


@pytest.mark.skipif(not proxy.is_installed(), reason="HAProxy is not installed")
@pytest.mark.parametrize("option", [{}, {"is_management_tls": True}, {"uses_docker_dns": True}], ids=str)
def test_haproxy_accepts_it_without_a_warning(option, tmp_path):
    members = [haproxy.ProxyMember(name, "127.0.0.1", 15672, 15680) for name in ("a.example.org", "b")]
    setup = haproxy.ProxySetup(members, haproxy.same_ports(members, {"amqp": 5672, "mqtts": 8883}), **option)
    (tmp_path / "cfg").write_text(haproxy.configuration(setup))
    argv = [services.find_program("haproxy", "haproxy"), "-c", "-f", tmp_path / "cfg"]
    checked = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert (checked.returncode, checked.stderr) == (0, "")


def test_the_example_is_what_the_command_prints():
    assert (assets.ROOT / "haproxy.cfg").read_text() == directory.haproxy(3)
