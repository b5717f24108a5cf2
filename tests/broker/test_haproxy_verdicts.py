"""The product's configuration on a real HAProxy, in front of mock members: who gets new clients, and who loses them."""

from contextlib import ExitStack

import pytest

from rmqcluster.cluster.core.admission import ProxyAdmission
from rmqcluster.deploy.demo import proxy as demo_proxy
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.mock_members import SILENT, Scene

pytestmark = [pytest.mark.ci, pytest.mark.skipif(not demo_proxy.is_installed(), reason="HAProxy is not installed")]


@pytest.fixture
def scene():
    with ExitStack() as ends:
        yield Scene(ends)


def test_only_a_witness_ends_the_clients_of_a_silent_member(scene):
    scene.members[3].management_status = SILENT
    scene.proxy.await_open(1, 2)
    for status in (200, 404, 503, SILENT):
        scene.witnesses_answer(status)
        scene.await_questions(1)
    scene.witnesses_answer(200)
    scene.await_questions(1)
    assert scene.served() == 6
    assert scene.questions[-1] == "/dropped?member=rmq3&clients=2"

    scene.witnesses_answer(410)
    wait_until(lambda: scene.served() == 4, PATIENCE_SECONDS, "its clients are disconnected")
    scene.members[3].management_status = 200
    scene.proxy.await_open(1, 2, 3)
    assert scene.served() == 4


def test_a_full_or_drained_member_keeps_its_clients_and_gets_no_more(scene):
    scene.members[2].admission = ProxyAdmission.NO_NEW_CLIENTS
    scene.members[3].management_status = 405  # any answer is a sign of life
    scene.proxy.await_open(1, 3)
    assert scene.served() == 6
    assert not any("rmq2" in question for question in scene.questions)

    scene.members[2].admission = ProxyAdmission.OPEN
    scene.proxy.await_open(1, 2, 3)


def test_all_members_get_clients_while_none_passes_its_probe(scene):
    scene.members[3].admission = ProxyAdmission.NO_NEW_CLIENTS
    scene.proxy.await_open(1, 2)
    scene.members[1].management_status = scene.members[2].management_status = SILENT
    scene.proxy.await_open(1, 2, 3)

    scene.members[1].management_status = 200
    scene.proxy.await_open(1)
    assert scene.served() == 6


def test_all_members_get_and_keep_clients_while_all_are_stranded(scene):
    scene.members[1].admission = ProxyAdmission.DISCONNECT
    scene.members[2].admission = ProxyAdmission.NO_NEW_CLIENTS
    scene.proxy.await_open(3)
    scene.members[3].admission = ProxyAdmission.DISCONNECT
    scene.proxy.await_open(1, 2, 3)

    assert scene.served() == 6


def test_a_member_without_a_majority_loses_its_clients_once_the_others_have_dropped_it(scene):
    scene.members[3].admission = ProxyAdmission.DISCONNECT
    scene.await_questions(2)
    assert scene.served() == 6

    scene.witnesses_answer(410)
    wait_until(lambda: scene.served() == 4, PATIENCE_SECONDS, "its clients are disconnected")


def test_a_dropped_member_loses_its_clients_although_no_other_gets_new_ones(scene):
    scene.members[1].admission = ProxyAdmission.NO_NEW_CLIENTS
    scene.members[2].management_status = scene.members[3].management_status = SILENT
    scene.await_questions(6)
    assert scene.served() == 6

    scene.members[1].dropped = scene.members[2].dropped = "rmq3"
    wait_until(lambda: scene.served() == 4, PATIENCE_SECONDS, "its clients are disconnected")
    scene.proxy.await_open(1, 2)
    scene.await_questions(6)
    assert scene.served() == 4
