"""Situations, and the verdict, headline, reasons, NEXT and DO that people must read."""

import pytest

from rmqcluster.cluster.status.model import Verdict
from rmqcluster.errors import ExitCode
from tests.cluster.status.situations import SITUATIONS


@pytest.mark.parametrize("name", SITUATIONS)
def test_each_situation_has_its_verdict_and_words(name: str) -> None:
    """Each situation is reported with its verdict, its reason, what happens by itself and what to type."""
    found, verdict, reason, following, do = SITUATIONS[name]

    assert found.verdict is verdict, found
    assert any(reason in one for one in found.reasons) if reason else found.reasons == (), found.reasons
    assert any(following in one for one in found.next) if following else not found.next, found.next
    assert any(do in one for one in found.do) if do else not found.do, found.do


@pytest.mark.parametrize("name", SITUATIONS)
def test_healthy_means_size_proven_members_and_no_reason(name: str) -> None:
    """The verdict is healthy exactly when all expected members are proven and nothing is to be said."""
    found = SITUATIONS[name][0]

    assert (found.verdict is Verdict.HEALTHY) == (len(found.proven) == found.size and not found.reasons)


def test_exit_codes_follow_the_verdict() -> None:
    """0 healthy, 1 degraded, 2 unavailable or unknown."""
    codes = {verdict: verdict.exit_code for verdict in Verdict}

    assert codes == {
        Verdict.HEALTHY: ExitCode.OK,
        Verdict.DEGRADED: ExitCode.DEGRADED,
        Verdict.UNAVAILABLE: ExitCode.UNAVAILABLE,
        Verdict.UNKNOWN: ExitCode.UNAVAILABLE,
    }


HEADLINES = {
    "all is well": "HEALTHY  3 of 3 members serve.",
    "host lost": "DEGRADED  2 of 3 members serve, clients OK via a b. One more loss stops all quorum queues.",
    "disk alarm": "BLOCKED  publishers blocked on ALL nodes; consumers work. 3 of 3 members serve.",
    "Redis gone, brokers asked directly": (
        "COORDINATION LOST. Brokers 3 of 3 run. Not known: whether logins work and messages cross the links."
    ),
    "majority lost": "UNAVAILABLE  1 of 3 up; metadata and quorum queues have no majority. Data on the disks is kept.",
    "empty Redis, nobody there": (
        "UNAVAILABLE  no cluster yet: 0 of 3 nodes have announced themselves, and 2 are needed."
    ),
}


@pytest.mark.parametrize("name", HEADLINES)
def test_headline(name: str) -> None:
    """The first line says how bad it is and what still works."""
    assert SITUATIONS[name][0].headline == HEADLINES[name]
