"""What a status asks and learns directly while Redis holds no broker's view."""

import json
from unittest.mock import Mock

import pytest

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.cluster.core.links import FaultKind, LinkFault, LinkFindings
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.errors import StoreUnavailable
from rmqcluster.operate import status_sources
from tests.support.builders.status_builder import ALL, BLANK, BOOTING, A, B, C, said, status, store, view


def sources_from(monkeypatch, stored, reported):
    """`stored` is what Redis holds, or the error that it gives; `reported` is what the supervisors answer."""
    documents = {own.node: json.loads(json.dumps(status(None, reports={own.node: own}).as_json())) for own in reported}
    monkeypatch.setattr(status_sources, "ask_supervisors", lambda known, login: documents)
    monkeypatch.setattr(status_sources.ManagementApi, "peer_view", lambda *_: view(*ALL))
    brokers = {node: f"{node[-1]}:15672" for node in ALL}
    session = Mock(settings=Settings(A, Secret("cookie")), supervisors={}, brokers=brokers, demo=False)
    session.store.snapshot.side_effect = [stored]
    session.store.recent_events.return_value = []
    session.store.read_workload.return_value = None
    return status_sources.read_sources(session)


def asked_brokers(monkeypatch, stored, reported):
    return set(sources_from(monkeypatch, stored, reported).views)


@pytest.mark.parametrize("phase", [BOOTING, BLANK], ids=["starting", "down"])
def test_a_broker_is_not_asked_while_redis_says_that_it_has_not_booted(monkeypatch, phase):
    assert asked_brokers(monkeypatch, store({B: said(B, **phase)}), []) == {A, C}


@pytest.mark.parametrize("phase", [BOOTING, BLANK], ids=["starting", "down"])
def test_a_broker_is_not_asked_while_its_supervisor_says_that_it_has_not_booted(monkeypatch, phase):
    assert asked_brokers(monkeypatch, StoreUnavailable("no reply"), [said(A), said(B, **phase)]) == {A, C}


def test_a_supervisor_knows_better_than_redis(monkeypatch):
    assert asked_brokers(monkeypatch, store({B: said(B, **BOOTING)}), [said(B)]) == {A, B, C}


def test_a_broker_that_does_not_answer_its_supervisor_is_still_asked(monkeypatch):
    silent = said(B, view=None, mutual=None, answers=False)

    assert asked_brokers(monkeypatch, StoreUnavailable("no reply"), [silent]) == {A, B, C}


def test_a_drained_member_does_not_serve_while_redis_is_down(monkeypatch):
    sources = sources_from(monkeypatch, StoreUnavailable("no reply"), [said(A), said(B, drained=True), said(C)])

    assert summarise(sources).headline.endswith("Brokers 2 of 3 serve.")


def test_a_bad_link_is_named_while_redis_is_down(monkeypatch):
    fault = LinkFault((A, B), ("a", "b"), FaultKind.NO_ANSWER, 25672)
    sources = sources_from(monkeypatch, StoreUnavailable("no reply"), [said(C, links=LinkFindings((fault,)))])

    assert summarise(sources).reasons[0] == str(fault)
