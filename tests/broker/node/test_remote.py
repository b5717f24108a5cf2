"""A command's expressions and the VMs that carry them, against a bare Erlang node."""

import os
import signal
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.broker.erlang import SMALL_VM
from rmqcluster.broker.node import evaluation
from rmqcluster.broker.node.relay import Relay
from rmqcluster.broker.node.remote import Remote
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import CommandFailed, TooLarge
from tests.support.common import PATIENCE_SECONDS, child_process, wait_until

pytestmark = [pytest.mark.erlang, pytest.mark.release]
NODE = "broker@localhost"
COOKIE = Secret("CANARY" * 8)
CALLER = """[$", atom_to_list(node(group_leader())), $"]"""
CALLERS = "integer_to_list(length(nodes(hidden)))"


@pytest.fixture(scope="module")
def settings():
    port = free_ports(1)[0]
    with child_process(["epmd", "-address", "127.0.0.1", "-port", str(port)]):
        yield replace(Settings(NODE, COOKIE), epmd_port=port)


@contextmanager
def running(settings):
    flags = f"-setcookie {COOKIE.value} -start_epmd false -kernel inet_dist_use_interface {{127,0,0,1}}"
    argv = ["erl", *SMALL_VM, "-noinput", "-sname", NODE, *flags.split(), "-eval", 'io:format("up~n").']
    environment = {"PATH": os.environ["PATH"], "HOME": "/", "ERL_EPMD_PORT": str(settings.epmd_port)}
    with child_process(argv, env=environment, stdout=subprocess.PIPE) as process:
        assert "up\n" in process.stdout
        yield process


@pytest.fixture
def broker(settings):
    with running(settings) as process:
        yield process
        evaluation.IDLE.close()


@pytest.fixture
def evaluate(settings, monkeypatch):
    """Each call has a `Remote` of its own, as in a command."""
    monkeypatch.setattr(evaluation, "IDLE_SECONDS", PATIENCE_SECONDS)
    monkeypatch.setattr(evaluation, "PING_SECONDS", PATIENCE_SECONDS)

    def evaluate(json_text, *, keeps_links=True, cookie=COOKIE, seconds=PATIENCE_SECONDS):
        remote = Remote(settings, os.environ, [COOKIE], keeps_links=keeps_links)
        return remote.evaluate(NODE, cookie, f"base64:encode(iolist_to_binary(begin {json_text} end)).", seconds)

    return evaluate


def test_one_vm_serves_a_command(broker, evaluate):
    first = evaluate(f"put(left, behind), self() ! stray, {CALLER}")

    assert evaluate(f"undefined = get(left), receive _ -> error(stray) after 0 -> {CALLER} end") == first


def test_an_idle_vm_ends(broker, evaluate, monkeypatch):
    monkeypatch.setattr(evaluation, "IDLE_SECONDS", 0.0)
    evaluate(CALLER)

    wait_until(lambda: evaluate(CALLERS, keeps_links=False) == 1, PATIENCE_SECONDS, "only this caller is linked")


def test_a_relay_has_its_cookie_in_no_file_that_could_be_left(settings, broker, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with closing(Relay(settings, os.environ, COOKIE)) as relay:
        assert [path for path in tmp_path.rglob("*") if not (path.is_symlink() or path.is_dir())] == []

        relay.send(NODE, b'Relay ! {packet, <<"here">>}.')
        assert bytes(relay.receive(PATIENCE_SECONDS).data) == b"here"

    assert list(tmp_path.iterdir()) == []


def test_threads_get_their_own_answers(broker, evaluate):
    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(lambda number: evaluate(f'"{number}"'), range(40))) == list(range(40))


def test_only_a_kept_link_outlasts_its_cookie(broker, evaluate):
    """A rotation finds out which cookie a member has by trying them."""
    evaluate('erlang:set_cookie(another), "1"')

    assert evaluate('"2"') == 2
    with pytest.raises(CommandFailed, match="has another cookie"):
        evaluate('"3"', keeps_links=False)


def test_a_restarted_broker_gets_a_new_link(settings, evaluate):
    for number in range(2):
        with running(settings):
            assert evaluate(f'"{number}"') == number
    with pytest.raises(CommandFailed, match="cannot be reached") as failure:
        evaluate('"2"')

    assert not failure.value.timed_out


def test_nothing_is_sent_over_the_link_of_a_silent_broker(broker, evaluate, monkeypatch):
    evaluate('"1"')
    monkeypatch.setattr(evaluation, "PING_SECONDS", 0.1)
    broker.send_signal(signal.SIGSTOP)
    try:
        with pytest.raises(CommandFailed):
            evaluate('persistent_term:put(count, 1), "1"', seconds=0.5)
    finally:
        broker.send_signal(signal.SIGCONT)

    assert evaluate("integer_to_list(persistent_term:get(count, 0))") == 0


def test_a_late_answer_is_not_taken_for_the_next(broker, evaluate):
    evaluate('"1"')
    with pytest.raises(CommandFailed, match="did not end within") as failure:
        evaluate('register(slow, self()), receive go -> "2" end', seconds=0.5)

    assert failure.value.timed_out
    assert evaluate('slow ! go, "3"') == 3


def test_a_long_reason_shows_no_part_of_a_secret(broker, evaluate):
    with pytest.raises(CommandFailed, match=r"refused.*\*\*\*\*") as failure:
        evaluate("error({refused, lists:duplicate(200, atom_to_binary(erlang:get_cookie()))})")

    assert "CAN" not in str(failure.value)
    assert len(str(failure.value)) <= 600


def test_an_answer_over_the_limit_is_refused(broker, evaluate, monkeypatch):
    monkeypatch.setattr(evaluation, "VALUE_BYTES_MAX", 1000)

    with pytest.raises(TooLarge, match="the limit is 1,000"):
        evaluate('binary:copy(<<"1">>, 1000)')
