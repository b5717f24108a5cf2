"""Reads of a real broker through its Unix socket."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pika
import pytest

from rmqcluster.broker.account import MONITOR_USER, monitor_password
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.node.view_socket import NotOpen, ViewSocket
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import CommandFailed
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.broker]


@pytest.fixture(scope="module")
def running():
    with rigs() as [rig]:
        rig.start_ready()
        rig.api.facts()
        yield rig


@pytest.fixture
def rig(running, monkeypatch):
    """A broker whose socket is open. Starting any program fails the test."""
    monkeypatch.setattr(running.ctl._runner, "run", lambda argv, **_: pytest.fail(f"{argv[0]} was started"))
    return running


def read(rig, code, seconds=PATIENCE_SECONDS):
    return rig.ctl.read_json(json_answer(f"begin {code} end"), deadline_seconds=seconds)


def test_reads_start_no_program(rig):
    assert rig.ctl.view().members == {rig.settings.node}
    assert rig.ctl.unlinked_from("gone@localhost") == {rig.settings.node}
    large = 300_000 * "é\n"
    assert read(rig, as_json(large)) == large


def test_readers_that_cannot_use_erl_call_share_one_vm(running, monkeypatch):
    run = running.ctl._runner.run
    programs = []
    monkeypatch.setattr(running.ctl._runner, "run", lambda argv, **more: programs.append(argv[0]) or run(argv, **more))
    monkeypatch.setattr(running.ctl, "speaks_plain_tcp", False)
    (running.base / "view").unlink()
    with ThreadPoolExecutor(6) as pool:
        facts = pool.submit(running.api.facts)
        assert list(pool.map(lambda number: read(running, number), range(5))) == list(range(5))

    assert facts.result().view.running == {running.settings.node}
    assert programs == ["erl"]


@pytest.mark.parametrize(
    ("code", "reason"),
    [("error(broken)", "broken"), ("exit(self(), kill)", "killed"), ("1 +", "syntax error"), ("Missing", "unbound")],
)
def test_a_failure_gives_its_reason(rig, code, reason):
    with pytest.raises(CommandFailed, match=f"an expression on {rig.settings.node} failed: .*{reason}"):
        read(rig, code)


def test_a_read_keeps_its_deadlines(rig):
    with pytest.raises(CommandFailed, match="did not end within 1 s") as failure:
        read(rig, "timer:sleep(infinity)", seconds=1)
    assert not failure.value.timed_out
    with rig.ctl.within(1), pytest.raises(CommandFailed, match="was not started"):
        read(rig, "1")


def test_neither_a_slow_read_nor_a_silent_caller_delays_the_view(rig):
    with ThreadPoolExecutor() as pool, socket.socket(socket.AF_UNIX) as silent:
        silent.connect(str(rig.base / "view"))
        slow = pool.submit(read, rig, "register(slow_read, self()), receive go -> 7 end")
        wait_until(lambda: read(rig, "is_pid(whereis(slow_read))"), PATIENCE_SECONDS, "the slow read runs")
        assert rig.api.facts().view.running == {rig.settings.node}
        read(rig, "slow_read ! go")
        assert slow.result() == 7


def test_nothing_is_evaluated_without_the_key(rig):
    with pytest.raises(CommandFailed, match="did not answer"):
        ViewSocket(rig.base / "view", pytest.fail).value_of("persistent_term:put(was_run, true).", PATIENCE_SECONDS)
    assert read(rig, "persistent_term:get(was_run, false)") is False


def test_nothing_is_sent_to_another_users_socket(rig, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    with pytest.raises(NotOpen, match="another user"):
        ViewSocket(rig.base / "view", pytest.fail).value_of("<<>>.", PATIENCE_SECONDS)


def test_connection_max_applies_to_each_listener(rig):
    [second_port] = free_ports(1)
    credentials = pika.PlainCredentials(MONITOR_USER, monitor_password(rig.settings.cookie).value)
    assert rig.api.facts().is_full is None
    read(rig, f'rabbit_networking:start_tcp_listener({{"127.0.0.1", {second_port}}}, 1)')
    read(rig, "application:set_env(rabbit, connection_max, 2)")
    with ExitStack() as ends:

        def connect(port):
            parameters = pika.ConnectionParameters("127.0.0.1", port, FOUNDING_VHOST, credentials)
            ends.enter_context(pika.BlockingConnection(parameters))

        connect(rig.settings.amqp_port)
        connect(second_port)
        assert rig.api.facts().is_full is False
        connect(second_port)
        assert rig.api.facts().is_full is True
        connect(rig.settings.amqp_port)
