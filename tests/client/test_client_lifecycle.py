"""Forks and exits of a real process while no server answers: nothing hangs, and nothing is lost in silence."""

import socket
import subprocess
import sys
from textwrap import dedent

import pytest

from tests.support.common import PATIENCE_SECONDS

PRELUDE = """
import atexit, os, signal, sys, threading
from rmqcluster.client import *
from rmqcluster.client import lifecycle
lifecycle._exit_flush._seconds = lifecycle.LAST_SECONDS = 0.1
servers = Servers([Server("127.0.0.1", int(sys.argv[1]))])

def show(call):
    try:
        call()
    except Exception as error:
        print(type(error).__name__, flush=True)

def in_child():
    if os.fork():
        assert os.wait()[1] == 0
        return False
    signal.alarm(60)
    return True
"""
PUBLISHERS = {
    "publisher": "client, where = Publisher(servers, in_flight=3), ('x', '')",
    "slices": "client, where = Slices('orders', 2, servers, in_flight=3), ('key',)",
    "federation": "client, where = Federation(servers, in_flight=3), ('x', '')",
}


def run(program):
    """What it printed, and the counts of its warnings at exit."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        argv = [sys.executable, "-c", PRELUDE + dedent(program), str(closed.getsockname()[1])]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr
    return done.stdout.split(), [int(line.split()[4]) for line in done.stderr.splitlines() if "exits with" in line]


@pytest.mark.ci
@pytest.mark.parametrize("kind", PUBLISHERS)
def test_a_child_starts_afresh_and_the_parent_counts_its_own_messages(kind):
    """Also when the parent had no room left, and held a lock, at the fork."""
    program = f"""
        {PUBLISHERS[kind]}
        earlier = [client.publish(*where, "x", timeout=600) for _ in range(3)]
        with servers._lock:
            if in_child():
                show(earlier[0].result)
                show(client.publish(*where, "x", timeout=0.1).result)
                servers.choose()
                client.close(600)
    """
    assert run(program) == (["Forked", "Unsent"], [3])


def test_inherited_consumers_and_buses_raise_at_once():
    program = """
        consumer, bus = Consumer("q", servers), Bus("a", BusSettings(servers))
        runner, federated = Slices("orders", 2, servers).consume("a"), Federation(servers).consume("q")
        cache = Cache(bus, "name", lambda: 1)
        if in_child():
            for one in (consumer, runner, federated):
                show(lambda: list(one))
            for call in (lambda: consumer.run(print), lambda: bus.publish("t"), lambda: bus.ask("t"), cache.changed):
                show(call)
            for one in (consumer, runner, federated, bus):
                one.close(600)
    """
    assert run(program) == (["Forked"] * 7, [])


def test_unsent_bus_messages_are_counted_at_exit():
    assert run("Bus('a', BusSettings(servers)).publish('topic')") == ([], [1])


def test_threads_and_exit_handlers_may_publish_after_the_main_thread():
    program = """
        publisher = Publisher(servers)
        publish = lambda: publisher.publish("x", "", "x", timeout=600)
        threading.Thread(target=lambda: (threading.main_thread().join(), publish())).start()
        atexit.register(publish)
        publish()
    """
    assert run(program) == ([], [3])


def test_a_consumer_that_runs_in_a_daemon_thread_lets_its_process_end():
    program = """
        import time
        threading.Thread(target=Consumer("q", servers).run, args=(print,), daemon=True).start()
        while not any(thread.name == "q_0" for thread in threading.enumerate()):
            time.sleep(0.01)
    """
    assert run(program) == ([], [])


def test_an_async_handler_is_refused_instead_of_acknowledging_unhandled_messages():
    program = """
        async def handle(delivery): ...
        show(lambda: Consumer("q", servers).run(handle))
    """
    assert run(program) == (["TypeError"], [])
