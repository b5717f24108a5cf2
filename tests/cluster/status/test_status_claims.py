"""What is claimed about clients rests on evidence, and missing evidence raises no alarm."""

import json
import random
import re
from dataclasses import replace

import pytest

from rmqcluster.cluster.core.links import Link, LinkReport
from rmqcluster.cluster.core.logins import LoginCheck, LoginOutcome
from rmqcluster.cluster.core.model import Policy
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.status.text import health_text
from rmqcluster.deploy.rollout.survey import survey_of
from rmqcluster.operate.status_sources import _report
from tests.support.builders.status_builder import ALL, A, B, C, said, status, store, view

ACCEPTED = (LoginCheck(LoginOutcome.ACCEPTED),)
EVIDENCE = ("logins", "reaches", "view", "mutual", "inspected_seconds")


def all_with(**changes):
    return store({node: said(node, **changes) for node in ALL})


@pytest.mark.parametrize(
    ("changes", "question"),
    [
        ({"logins": ()}, "logins work"),
        ({"logins": (LoginCheck(LoginOutcome.PENDING),)}, "logins work"),
        ({"logins": (LoginCheck("of-a-later-release"),)}, "logins work"),
        ({"reaches": ()}, "messages cross the links"),
        ({"logins": None, "reaches": None}, "logins work and messages cross the links"),
    ],
)
def test_missing_evidence_is_named_and_is_no_fault(changes, question):
    reading = all_with(**changes)
    seen = status(reading)
    doubt = f"Not known: whether {question}."

    assert (seen.verdict, seen.reasons) == (Verdict.HEALTHY, ())
    assert seen.headline == f"HEALTHY  as far as tested: 3 of 3 members run. {doubt}"
    assert doubt in health_text(seen, "healthy")
    assert survey_of(Sources(Policy(), reading)).doubt == doubt


@pytest.mark.parametrize(("changes", "is_claimed"), [({}, True), ({"reaches": ()}, False), ({"logins": ()}, False)])
def test_without_redis_a_command_gets_the_evidence_from_the_supervisors(changes, is_claimed):
    document = json.loads(json.dumps(status(all_with(**changes)).as_json()))
    seen = status(None, reports={node: _report(node, document) for node in ALL}, views=dict.fromkeys(ALL, view(*ALL)))

    assert ("clients unaffected" in seen.headline) == is_claimed


@pytest.mark.parametrize(
    ("accepts_logins", "large_seconds", "serving"), [(True, 0.1, (A, B, C)), (False, 0.1, (A,)), (True, None, (A,))]
)
def test_without_redis_a_supervisor_gets_it_from_the_link_reports(accepts_logins, large_seconds, serving):
    links = tuple(Link(peer, 1, large_seconds=large_seconds) for peer in ALL)
    heard = {node: LinkReport(node, "i", "host", links=links, sees=ALL, accepts_logins=accepts_logins) for node in ALL}

    assert status(None, reports={A: said(A)}, link_reports=heard).claims.serving == serving


def test_neither_a_member_that_misses_a_running_peer_nor_that_peer_is_known_to_serve():
    assert status(store({A: said(A, view(A, B)), B: said(B), C: said(C)})).claims.serving == (B,)


def draw_cluster(draw):
    """Return the complete announcements of three or five members, of which some may be dead or in trouble."""
    members = [f"rabbit@{letter}" for letter in draw.choice(("abc", "abcde"))]
    running = [node for node in members if draw.random() < 0.9]
    seen = view(*running, members=frozenset(members), alarms=(f"disk {A}",) if draw.random() < 0.2 else ())
    announcements = {
        node: said(
            node,
            seen,
            logins=ACCEPTED if draw.random() < 0.85 else (LoginCheck(draw.choice(list(LoginOutcome))),),
            reaches=tuple(peer for peer in running if peer != node and draw.random() < 0.95),
            drained=draw.random() < 0.05,
            answers=True,
        )
        for node in running
    }
    return announcements, seen


def with_less_evidence(draw, announcements):
    node = draw.choice(sorted(announcements))
    if draw.random() < 0.3:
        return {other: announced for other, announced in announcements.items() if other != node}
    return announcements | {node: replace(announcements[node], **{draw.choice(EVIDENCE): None})}


def check_claims(seen, announcements, truth):
    """Compare the headline's words with the evidence that is left, and with what really runs."""
    supported = {
        node
        for node, announced in announcements.items()
        if announced.logins == ACCEPTED
        and not announced.drained
        and truth.sees_majority()
        and truth.running - {node} <= set(announced.reaches or ())
    }
    assert supported.issuperset(seen.claims.serving)
    if count := re.search(r"(?<!at most )(\d) of \d (members )?serve", seen.headline):
        assert int(count[1]) <= len(supported)
    if "consumers work" in seen.headline:
        assert supported
    if via := re.search(r"clients OK via ([a-e ]+)", seen.headline):
        assert {f"rabbit@{letter}" for letter in via[1].split()} <= supported
        assert not truth.alarms
    if "unaffected" in seen.headline or re.match(r"HEALTHY  \d", seen.headline):
        assert supported == truth.members
        assert not truth.alarms


def test_taking_evidence_away_never_yields_a_claim_that_the_rest_does_not_support():
    headlines = set()
    for seed in range(100):
        draw = random.Random(seed)
        announcements, truth = draw_cluster(draw)
        known = Sources(Policy(size=len(truth.members)), named=truth.members)
        if seed % 5 == 0:
            announcements = {node: replace(announced, view=None) for node, announced in announcements.items()}
        while announcements:
            for sources in (replace(known, store=store(announcements)), replace(known, reports=announcements)):
                seen = summarise(sources)
                check_claims(seen, announcements, truth)
                headlines.add(seen.headline)
            announcements = with_less_evidence(draw, announcements)

    for claim in ("HEALTHY  3 of 3 members serve", "clients unaffected", "clients OK", "consumers work", "Not known"):
        assert any(claim in headline for headline in headlines)
