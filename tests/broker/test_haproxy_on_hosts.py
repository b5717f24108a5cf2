"""The configuration for a plain host, on a real HAProxy with a master process, in front of mock members."""

import os
import pwd
import signal
import subprocess
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.broker.conf import haproxy, proxy_host
from rmqcluster.deploy.demo import proxy as demo_proxy
from rmqcluster.deploy.demo import services
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.mock_members import SILENT, Scene

pytestmark = [pytest.mark.ci, pytest.mark.skipif(not demo_proxy.is_installed(), reason="HAProxy is not installed")]
UNRESOLVABLE = 64 * "x" + ".invalid"  # the label is too long, so no name server is asked


@pytest.fixture
def ends():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(autouse=True)
def resolv_conf(monkeypatch, tmp_path):
    monkeypatch.setattr(proxy_host, "RESOLV_CONF", tmp_path / "resolv.conf")
    return tmp_path / "resolv.conf"


def on_a_host(setup):
    adapted = proxy_host.adapted(setup)
    return adapted if os.geteuid() == 0 else replace(adapted, account=None)


def assert_fails_over(scene):
    assert scene.served() == 6
    scene.members[3].management_status = SILENT
    scene.witnesses_answer(410)
    wait_until(lambda: scene.served() == 4, PATIENCE_SECONDS, "the dropped member's clients are disconnected")


def test_it_serves_without_a_member_whose_name_does_not_resolve(ends):
    def with_a_lost_host(setup):
        members = [haproxy.ProxyMember("rmq4", UNRESOLVABLE, 15672, 15680), *setup.members]
        listeners = [replace(old, member_ports={**old.member_ports, "rmq4": 5672}) for old in setup.listeners]
        return on_a_host(replace(setup, members=members, listeners=listeners))

    scene = Scene(ends, with_a_lost_host)

    scene.proxy.await_open(1, 2, 3)
    assert f"could not resolve address '{UNRESOLVABLE}'" in scene.proxy.log()
    assert_fails_over(scene)


def test_a_reload_disconnects_nobody_and_clients_still_fail_over(ends):
    scene = Scene(ends, on_a_host)
    workers = scene.proxy.workers()

    def is_refused():
        os.kill(scene.proxy.pid, signal.SIGUSR2)  # a master that is still starting ignores it
        return "not reloaded" in scene.proxy.log()

    wait_until(is_refused, PATIENCE_SECONDS, "the reload is refused")
    assert_fails_over(scene)
    assert scene.proxy.workers() == workers


@pytest.mark.parametrize(("variables", "code"), [({}, 0), ({"MAINPID": "100"}, 1)], ids=["start", "reload"])
def test_systemd_learns_that_a_reload_is_refused(ends, variables, code):
    """The command is the first ExecReload of Debian's unit."""
    file = Scene(ends, on_a_host).proxy.directory / "cfg"
    argv = [services.find_program("haproxy", "haproxy"), "-Ws", "-f", file, "-c", "-q"]

    checked = subprocess.run(argv, env=variables, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)

    assert checked.returncode == code, checked.stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
@pytest.mark.parametrize("user", [haproxy.PACKAGE_USER, "no-such-user"])
def test_it_gives_up_root_and_still_reaches_its_own_socket(ends, monkeypatch, user):
    monkeypatch.setattr(proxy_host, "PACKAGE_USER", user)
    known = {entry.pw_name: (entry.pw_uid, entry.pw_gid) for entry in pwd.getpwall()}

    scene = Scene(ends, on_a_host)

    [worker] = scene.proxy.workers()
    status = dict(line.split(":", 1) for line in Path(f"/proc/{worker}/status").read_text().splitlines())
    uid, gid = known.get(user, (65534, 65534))
    assert (set(status["Uid"].split()), set(status["Gid"].split())) == ({str(uid)}, {str(gid)})
    assert_fails_over(scene)


@pytest.mark.parametrize(
    ("content", "is_docker"),
    [
        (b"search a\r\nnameserver\t127.0.0.11 # Docker\r\n", True),
        (b"# nameserver 127.0.0.11\nnameserver 127.0.0.111\n", False),
        (b"\xff\x00\nnameserver\n", False),
    ],
)
def test_it_follows_dockers_dns_only_where_the_members_do(resolv_conf, content, is_docker):
    resolv_conf.write_bytes(content)

    text = haproxy.configuration(proxy_host.adapted(haproxy.ProxySetup([], [])))

    assert ("resolvers engine" in text, ".alert" in text) == (is_docker, not is_docker)
