"""The real witness and HTTP server behind a real HAProxy, when the broker or the supervisor is slow."""

import threading
import time
from contextlib import ExitStack
from dataclasses import replace

import pytest

from rmqcluster.cluster.core.admission import ProxyAdmission
from rmqcluster.cluster.core.model import View
from rmqcluster.deploy.demo import proxy as demo_proxy
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.supervisor.api.answers import Reach
from rmqcluster.supervisor.api.http_server import HttpServer
from rmqcluster.supervisor.api.routes import answer
from rmqcluster.supervisor.api.witness import Witness
from tests.support.builders.scenes import ME, context, snapshot
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.mock_members import SILENT, Scene

pytestmark = [pytest.mark.ci, pytest.mark.skipif(not demo_proxy.is_installed(), reason="HAProxy is not installed")]

MAJORITY = frozenset({ME, "rabbit@rmq2"})
TOO_LONG_SECONDS = 2.6  # the proxy waits two seconds for a witness


def lose_third_member(ends, witness, before_answering=lambda: None):
    """Return a scene whose third member is silent, and in which `witness` answers for all supervisors."""
    known = context(snapshot(view=View(MAJORITY | {"rabbit@rmq3"}, MAJORITY)))

    def respond(request):
        before_answering()
        return answer(request, replace(known, reach=Reach(witness=witness.answer)))

    server = ends.enter_context(HttpServer((HOST, 0), respond, None, for_proxy=lambda: ProxyAdmission.OPEN))
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    ends.callback(server.shutdown)

    def with_real_witness(setup):
        return replace(setup, members=[replace(member, http_port=server.server_port) for member in setup.members])

    scene = Scene(ends, with_real_witness)
    scene.members[3].management_status = SILENT
    return scene


def await_one_disconnect(scene, events):
    wait_until(lambda: scene.served() == 4, PATIENCE_SECONDS, "its clients are disconnected")
    [event] = wait_until(lambda: events, PATIENCE_SECONDS, "the history has it")
    assert "disconnects 2 clients of rabbit@rmq3" in event.text


def test_clients_are_disconnected_although_the_broker_is_slower_than_the_proxy_waits():
    def read_slowly(_node):
        time.sleep(TOO_LONG_SECONDS)
        return MAJORITY

    events = []
    with ExitStack() as ends:
        await_one_disconnect(lose_third_member(ends, Witness(read_slowly, events.append)), events)


def test_an_answer_that_the_proxy_has_given_up_on_is_not_recorded():
    events = []
    handlers = []
    first_may_answer = threading.Event()
    others_may_answer = threading.Event()

    def stall():
        handlers.append(threading.current_thread())
        (first_may_answer if len(handlers) == 1 else others_may_answer).wait(PATIENCE_SECONDS)

    with ExitStack() as ends:
        scene = lose_third_member(ends, Witness(lambda _node: MAJORITY, events.append), stall)
        wait_until(lambda: len(handlers) > 1, PATIENCE_SECONDS, "the proxy gives up, and asks again")
        first_may_answer.set()
        handlers[0].join(PATIENCE_SECONDS)
        assert (scene.served(), events) == (6, [])

        others_may_answer.set()
        await_one_disconnect(scene, events)
