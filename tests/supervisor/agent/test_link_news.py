"""What the history says of bad links."""

from dataclasses import replace

from rmqcluster.cluster.core.links import Needs
from rmqcluster.supervisor.agent.news import LinkNews
from tests.support.builders.link_builder import ON_KHEPRI, reports
from tests.support.builders.monitor_builder import holder
from tests.support.builders.rule_builder import ALL, NOW, B, C

SOUND = reports()
BAD = reports({B, C})
ASIDE = reports({B, C}, c={"is_aside": True, "needs": Needs(clients=7)})


def history(each_second):
    news = LinkNews()
    events = []
    for now, links in enumerate(each_second, int(NOW)):
        events += news.events(
            holder().but(now=now, disk=ON_KHEPRI, links=replace(links, made_after=dict.fromkeys(ALL, now)))
        )
    return events


def test_each_fault_is_told_once_with_its_end() -> None:
    events = history(([BAD] * 10 + [ASIDE] * 10 + [SOUND] * 20) * 2)

    assert [event.kind for event in events] == ["link", "aside", "link"] * 2
    assert "disconnects its clients (7)" in events[1].text


def test_a_host_that_returns_is_no_bad_link() -> None:
    assert history([BAD] * 3 + [SOUND] * 20) == []
