"""How many VMs a command keeps between its expressions. `test_remote.py` shows that a closed one ends."""

from contextlib import closing
from unittest.mock import Mock

from rmqcluster.broker.node import evaluation
from tests.support.common import ENDLESS_SECONDS


def test_only_three_vms_are_kept(monkeypatch):
    monkeypatch.setattr(evaluation, "IDLE_SECONDS", ENDLESS_SECONDS)
    evaluators = [Mock(spec=["answers", "close"]) for _ in range(5)]

    with closing(evaluation.IdleEvaluators()) as idle:
        for member, evaluator in enumerate(evaluators):
            idle.keep(member, evaluator)

        assert [evaluator.close.call_count for evaluator in evaluators] == [0, 0, 0, 1, 1]
        assert (idle.take(0), idle.take(4)) == (evaluators[0], None)

    assert [evaluator.close.call_count for evaluator in evaluators] == [0, 1, 1, 1, 1]
