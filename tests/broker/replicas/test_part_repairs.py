"""How the answers about a broker's parts are read, and when a repair of one counts as a success."""

from dataclasses import dataclass

import pytest

from rmqcluster.broker.replicas import broker_parts
from rmqcluster.broker.replicas.commands import Replicas
from rmqcluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.errors import CommandFailed

A, B = "rabbit@a", "rabbit@b"
REPLICA = DownPart(B, PartKind.REPLICA, PartState.STOPPED, "/", "tasks")
WORKS = {"down": [], "tries": []}


@dataclass
class Broker:
    parts_of_b: dict
    reply: object = "ok"

    def read_json(self, expression, *, deadline_seconds):
        nodes = {"members": [A, B], "running": [A, B], "drained": []}
        return {**nodes, "room": [], "provisioned": ["", []], "queues": [], "parts": {A: WORKS, **self.parts_of_b}}

    def eval_json(self, expression, *, deadline_seconds):
        return {B: self.reply}


def replicas(*answers):
    return Replicas(Broker(*answers), A, 3, sleep=lambda _: None)


def down(state, **fields):
    return {B: {"down": [{"kind": "replica", "vhost": "/", "name": "tasks", "state": state, **fields}], "tries": []}}


@pytest.mark.parametrize("afterwards", [{B: WORKS}, down("starting")], ids=["runs", "loads"])
def test_a_restart_succeeds(afterwards):
    replicas(afterwards).restart_parts([REPLICA])


@pytest.mark.parametrize("afterwards", [down("stopped"), down("starting", has_crashed=True), {B: None}, {}])
def test_a_restart_fails_unless_the_part_is_seen_to_run(afterwards):
    with pytest.raises(CommandFailed, match="not seen to run"):
        replicas(afterwards).restart_parts([REPLICA])


@pytest.mark.parametrize(("reply", "may_still_run"), [({"error": "timeout"}, False), (None, True)])
def test_a_rebuild_without_an_answer_may_still_run(reply, may_still_run):
    with pytest.raises(CommandFailed) as raised:
        replicas({B: WORKS}, reply).rebuild_replica(REPLICA)
    assert raised.value.timed_out is may_still_run


@pytest.mark.parametrize("ages", [([5], [5, 60]), ([5, 60], [5])])
def test_tries_count_while_one_broker_remembers_them(ages):
    answers = {node: {"tries": [["kind", "label", age] for age in own]} for node, own in zip((A, B), ages, strict=True)}
    assert broker_parts.parse_tries(answers) == {("kind", "label"): (5, 60)}
