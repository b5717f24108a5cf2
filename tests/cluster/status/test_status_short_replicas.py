"""Replicas that are short only because a member is, or just was, away."""

from dataclasses import replace

import pytest

from rmqcluster.base.commands import PLAIN
from rmqcluster.supervisor.notify.messages import Origin
from rmqcluster.supervisor.notify.outbox import Outbox
from tests.support.builders.status_builder import C, coordinator, said, status, store, without_c

SHORT = coordinator("3 queues at 2/3 replicas")


def test_no_growth_is_promised_while_a_member_is_drained():
    drained = replace(SHORT, announcements={**SHORT.announcements, C: said(C, drained=True)})
    assert "replicas are grown" in str(status(SHORT).next)
    assert status(drained).next == (f"{C} stays drained until it is revived or restarted",)


@pytest.mark.parametrize(("healthy_looks", "is_named"), [(0, True), (20, False)])
def test_a_notification_names_the_member_that_has_just_returned(healthy_looks, is_named):
    outbox = Outbox(0.0)
    for look, reading in enumerate([store(), without_c(), *[store()] * healthy_looks, *[SHORT] * 4]):
        outbox.see_verdict(5.0 * look, status(reading), 0.0, Origin("fog", "rabbit@a", "a", PLAIN, ""))
    assert (C in str(outbox.due(200.0).message.details)) is is_named
