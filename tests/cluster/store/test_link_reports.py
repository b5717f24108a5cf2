"""The link reports and findings, as they travel between supervisors."""

from dataclasses import asdict

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core import limping
from rmqcluster.cluster.core.links import Link, Needs
from rmqcluster.cluster.store import codec, fields
from rmqcluster.cluster.store.link_reports import decode, encode
from tests.support.builders.link_builder import PORT, reports, with_links
from tests.support.builders.rule_builder import A, B, member

COOKIE = Secret("the cookie")
OTHER_COOKIE = Secret("another cookie")
LINKS = reports(
    {A, B},
    a={"needs": Needs(((B, "/ pair"),), "/ mail", 7), "drain_of": B},
    b={"sees": None},
    c={"accepted_links": ((A, B),), "links": (Link(A, PORT, has_connected=True),)},
)
AGED = tuple((report, 1.5) for report in LINKS.reports.values())
ANSWER = encode(AGED, "nonce", COOKIE)


def test_reports_arrive_whole_also_during_a_rotation() -> None:
    assert decode(ANSWER, "nonce", [OTHER_COOKIE, COOKIE]) == AGED


@pytest.mark.parametrize(
    "answer",
    [
        encode(AGED, "an earlier nonce", COOKIE),
        encode(AGED, "nonce", OTHER_COOKIE),
        ANSWER.replace('"yields":false', '"yields":true'),
        ANSWER[:-9],
        "no such path; /openapi.json lists all\n",
        "",
    ],
    ids=["played back", "of another cluster", "edited", "cut", "of an earlier release", "empty"],
)
def test_only_a_members_answer_to_this_request_counts(answer) -> None:
    with pytest.raises(fields.Malformed):
        decode(answer, "nonce", [COOKIE])


def test_a_report_of_an_earlier_release_is_read() -> None:
    report = LINKS.reports[B]
    earlier = asdict(report)
    del earlier["accepted_links"]
    for link in earlier["links"]:
        del link["has_connected"]

    assert decode(encode([(earlier, 1.5)], "nonce", COOKIE), "nonce", [COOKIE]) == ((report, 1.5),)


def test_findings_are_announced() -> None:
    findings = limping.findings(with_links(LINKS))
    stored = codec.sign("key", member(A, links=findings), None, COOKIE)

    assert findings.faults
    assert codec.open_signed("key", stored, COOKIE, fields.announcement).value.links == findings
