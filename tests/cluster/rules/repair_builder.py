"""Queues that need a repair, and what the status says about them."""

from dataclasses import replace

from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues import notes
from rmqcluster.cluster.core.queues.facts import QueueKind
from tests.support.builders.rule_builder import ALL, A, B, C, queue
from tests.support.builders.status_builder import said, status, store

KNOWN = frozenset(OperationKind)
DOWN = queue("events", kind=QueueKind.STREAM, online=ALL - {C}, caught_up=ALL - {C})
SUSPECT = replace(DOWN, lost_actions=frozenset({(C, 7)}))
UNTRACKED = replace(SUSPECT, untracked=True, stuck=frozenset({C}))
USED_UP = (900.0, 800.0, 700.0)  # seconds ago


def notes_of(o):
    return (*repairs.notes(o, repairs.diagnose(o.queues)), *notes.in_words(o.queues))


def status_of(o):
    return status(store({A: replace(said(A), notes=notes_of(o)), B: said(B), C: said(C)}, paused=o.store.paused))
