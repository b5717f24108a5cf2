"""How the answers about a broker's parts are read, and when a repair of one counts as a success."""

from dataclasses import dataclass, field
from unittest.mock import Mock

import pytest

from rmqcluster.broker.replicas import broker_parts
from rmqcluster.broker.replicas.commands import Replicas
from rmqcluster.broker.replicas.part_repairs import PartRepairs
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.errors import CommandFailed

A, B = "rabbit@a", "rabbit@b"
REPLICA = DownPart(B, PartKind.REPLICA, PartState.STOPPED, "/", "tasks")
WORKS = {"down": [], "tries": []}


@dataclass
class Broker:
    parts_of_b: dict
    reply: object = "ok"
    evaluated: list = field(default_factory=list)

    def read_json(self, expression, *, deadline_seconds):
        nodes = {"members": [A, B], "running": [A, B], "drained": []}
        return {**nodes, "room": [], "provisioned": ["", []], "queues": [], "parts": {A: WORKS, **self.parts_of_b}}

    def eval_json(self, expression, *, deadline_seconds):
        self.evaluated.append(expression)
        return {B: self.reply}


def repairs(broker):
    return PartRepairs(broker, A, Replicas(broker, A, 3).queues, sleep=lambda _: None)


def down(state, **fields):
    return {B: {"down": [{"kind": "replica", "vhost": "/", "name": "tasks", "state": state, **fields}], "tries": []}}


@pytest.mark.parametrize("afterwards", [{B: WORKS}, down("starting")], ids=["runs", "loads"])
def test_a_restart_starts_the_part_once_and_succeeds(afterwards):
    broker = Broker(afterwards)
    repairs(broker).restart_parts([REPLICA])

    assert broker.evaluated == [broker_parts.start(B, [REPLICA])]


@pytest.mark.parametrize("afterwards", [down("stopped"), down("starting", has_crashed=True), {B: None}, {}])
def test_a_restart_fails_unless_the_part_is_seen_to_run(afterwards):
    with pytest.raises(CommandFailed, match="not seen to run"):
        repairs(Broker(afterwards)).restart_parts([REPLICA])


@pytest.mark.parametrize(("reply", "may_still_run"), [({"error": "timeout"}, False), (None, True)])
def test_a_rebuild_without_an_answer_may_still_run(reply, may_still_run):
    with pytest.raises(CommandFailed) as raised:
        repairs(Broker({B: WORKS}, reply)).rebuild_replica(REPLICA)
    assert raised.value.timed_out is may_still_run


@pytest.mark.parametrize("ages", [([5], [5, 60]), ([5, 60], [5])])
def test_tries_count_while_one_broker_remembers_them(ages):
    answers = {node: {"tries": [["kind", "label", age] for age in own]} for node, own in zip((A, B), ages, strict=True)}
    assert broker_parts.parse_tries(answers) == {("kind", "label"): (5, 60)}


@pytest.mark.parametrize("answer", [{A: False}, {}, None])
def test_a_streams_replica_is_not_touched_unless_all_others_prove_to_have_no_gap(answer):
    stream = QueueFacts("/", "log", QueueKind.STREAM, members=frozenset({A, B}))
    tools = Mock(**{"eval_json.return_value": answer})
    with pytest.raises(CommandFailed, match=f"the copy on {A} may have a gap"):
        PartRepairs(tools, A, lambda: QueueReport((stream,))).rebuild_replica(
            DownPart(B, PartKind.STREAM, PartState.DAMAGED, "/", "log")
        )

    assert [call.args[0] for call in tools.eval_json.call_args_list] == [broker_parts.is_unbroken([A], "/", "log")]
