"""What is probed and read, and when. The simulation tests the rest of the watch."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from rmqcluster.cluster.core.links import FaultKind, Round
from rmqcluster.supervisor.agent.link_watch import LinkWatch
from tests.support.builders.link_builder import PORT, reports, with_links
from tests.support.builders.rule_builder import NOW, SEES_NOBODY, TOGETHER, A, B, C, committed, member

SUPERVISOR_PORT = 15680


@pytest.mark.parametrize(
    ("has_tls", "view", "of_b", "large_port"),
    [
        (False, TOGETHER, {}, PORT),
        (False, SEES_NOBODY, {"sees": None}, SUPERVISOR_PORT),
        (True, TOGETHER, {}, SUPERVISOR_PORT),
        (True, SEES_NOBODY, {}, PORT),
    ],
    ids=["plain", "a stopped broker", "TLS", "TLS with a doubt"],
)
def test_the_large_probe_goes_where_it_is_accepted_in_silence(has_tls, view, of_b, large_port) -> None:
    links = reports(b=of_b)
    network = Mock(fetch=lambda *_: [(links.reports[B], 0.0)], probe=Mock(return_value=Round(4, 4, 0.001)))
    clock = Mock(monotonic=lambda: NOW)
    watch = LinkWatch(network, clock, lambda call: call(), Mock(percent=0), None, brokers_use_tls=has_tls)

    watch.follow(with_links(links, view=view, store=committed(member(B, http=f"b:{SUPERVISOR_PORT}"))))
    watch.step()

    assert network.probe.call_args.args[:2] == ("b", PORT)
    assert network.probe.call_args.kwargs["large_port"] == large_port


def test_a_supervisor_is_a_newcomer_again_after_its_restart() -> None:
    o = with_links(reports(), store=committed(member(B, http=f"b:{SUPERVISOR_PORT}")))
    report = o.links.reports[B]
    answers = [[(report, 0.0)], [(report, 0.0)], [(replace(report, instance="the next"), 0.0)]]
    network = Mock(fetch=Mock(side_effect=answers), probe=Mock(return_value=None))
    clock = Mock()
    watch = LinkWatch(network, clock, lambda call: call(), Mock(percent=0), None)
    watch.follow(o)

    for seconds, newcomer_at in ((0, NOW), (5, NOW), (10, NOW + 10)):
        clock.monotonic.return_value = NOW + seconds
        watch.step()
        assert watch.view().newcomer_at == newcomer_at


def test_a_round_trip_that_cannot_be_repeated_stops_counting() -> None:
    network = Mock(fetch=lambda *_: None, probe=Mock(side_effect=[Round(4, 4, 0.001, 0.001), None]))
    clock = Mock(monotonic=Mock(return_value=NOW))
    watch = LinkWatch(network, clock, lambda call: call(), Mock(percent=0), None)
    o = with_links(reports(), store=committed(member(B, http=f"b:{SUPERVISOR_PORT}")))

    watch.follow(o)
    watch.step()
    assert watch.view().reports[o.me].reaches == (B,)

    clock.monotonic.return_value = NOW + 31
    watch.step()
    assert watch.view().reports[o.me].reaches == ()


@pytest.mark.parametrize(("stalled_percent", "readings"), [(19, 0), (20, 1)])
def test_the_queues_are_read_before_stalls_become_a_fault(stalled_percent, readings) -> None:
    """A starved broker takes many seconds to answer, and is not set aside until it has."""
    network = Mock(fetch=lambda *_: None, probe=Mock(return_value=None))
    watch = LinkWatch(network, Mock(monotonic=lambda: NOW), lambda call: call(), Mock(percent=0), None)

    watch.follow(with_links(reports(b={"stalled_percent": stalled_percent})))
    watch.step()

    assert network.needs.call_count == readings


@pytest.mark.parametrize(("view", "readings"), [(TOGETHER, 1), (SEES_NOBODY, 0)], ids=["starved", "dead"])
def test_the_queues_are_read_for_a_member_that_is_too_starved_to_be_heard(view, readings) -> None:
    """It still fetches our report, and waits for that reading before it steps aside."""
    network = Mock(fetch=lambda *_: None, probe=Mock(return_value=None))
    watch = LinkWatch(network, Mock(monotonic=lambda: NOW), lambda call: call(), Mock(percent=0), None)
    links = reports()

    watch.follow(with_links(replace(links, made_after={**links.made_after, B: NOW - 10}), view=view))
    watch.step()

    assert network.needs.call_count == readings


@pytest.mark.parametrize(
    ("accepted", "probes", "fault"),
    [
        ((B, A), Round(16, 10, 0.001, 0.001), ""),
        ((B, C), Round(16, 10, 0.001, 0.001), FaultKind.LOSSY),
        ((A, B), Round(16, 10, 0.001, lost_large=True), FaultKind.LARGE_PACKETS_LOST),
        ((A, B), Round(16, 0), FaultKind.NO_ANSWER),
    ],
    ids=["its loss", "another link's loss", "no large packet passes", "a cut"],
)
def test_any_members_settings_accept_the_loss_of_a_link_and_nothing_else(accepted, probes, fault) -> None:
    network = Mock(fetch=lambda *_: None, probe=Mock(return_value=probes))
    clock = Mock(monotonic=Mock(return_value=NOW))
    watch = LinkWatch(network, clock, lambda call: call(), Mock(percent=0), None)
    store = committed(member(B, http=f"b:{SUPERVISOR_PORT}"))
    watch.follow(with_links(reports(c={"accepted_links": (accepted,)}), store=store, view=SEES_NOBODY))

    for _ in range(14):
        clock.monotonic.return_value += 4
        watch.step()

    [link] = watch.view().reports[A].links
    assert (link.fault, link.is_sound, link.has_connected) == (fault, not fault, bool(probes.answered))
    assert link.loss_percent > 25
