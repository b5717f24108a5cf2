"""What the status, its JSON, the page and the metrics say about a copy or a boot."""

import json
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.progress import BOOT, COPY, WorkProgress
from rmqcluster.cluster.status.progress_text import progress_words
from rmqcluster.cluster.status.text import status_text
from rmqcluster.cluster.store import codec, fields
from rmqcluster.supervisor.api.metrics import metrics_text
from rmqcluster.supervisor.api.page.members import card
from tests.support.builders.status_builder import ALL, BOOTING, A, B, C, said, status, store, view

GIB = 1024**3
COPYING = WorkProgress(C, COPY, GIB, 4 * GIB, 360, worked_seconds=120)
STALLED = replace(COPYING, seconds_left=None, idle_seconds=130)
LINE = "rabbit@c RECEIVING replicas: 1.0 GiB of 4.0 GiB (25%), about 6 minutes left"


def during(work, *alarms):
    seen = view(*ALL, alarms=alarms)
    return status(store({A: said(A, seen, progress=(work,)), B: said(B, seen), C: said(C, seen)}))


def test_a_copy_is_shown_everywhere():
    copying = during(COPYING)
    assert LINE in status_text(copying).splitlines()
    [row] = copying.as_json()["progress"]
    assert (row["node"], row["done"], row["total"], row["seconds_left"], row["text"]) == (C, GIB, 4 * GIB, 360, LINE)
    assert 'rmqcluster_progress_ratio{kind="copy",node="rabbit@c"} 0.25' in metrics_text(copying, None, 0)
    has_bar = ['width="25%"' in card(member, copying, 15, is_linked=False) for member in copying.members]
    assert has_bar == [False, False, True]


def test_a_stalled_copy_promises_nothing_and_has_advice():
    stalled = during(STALLED)
    assert stalled.next == ()
    assert "logs rabbit@c" in stalled.do[0]
    assert "rmqcluster_progress_seconds_left{" not in metrics_text(stalled, None, 0)


@pytest.mark.parametrize(
    ("work", "words"),
    [
        (STALLED, "RECEIVING replicas: 1.0 GiB of 4.0 GiB (25%), NO PROGRESS seen for 2m10s"),
        (WorkProgress(C, COPY, 0, None), "RECEIVING replicas: time left not known yet"),
        (WorkProgress(C, COPY, GIB, GIB, 10), "RECEIVING replicas: 1.0 GiB of 1.0 GiB (99%), less than a minute left"),
        (WorkProgress(C, BOOT, 1200, 9000, 11000), "BOOTING: 1,200 of 9,000 queues recovered, about 3 hours left"),
        (WorkProgress(C, "later", 1, 2, 70), "later: 50%, about a minute left"),
    ],
)
def test_the_words(work, words):
    assert progress_words(work) == words


def test_a_member_that_boots_shows_its_boot_and_no_longer_a_copy():
    boot = WorkProgress(C, BOOT, 10, 9000)
    announcements = {A: said(A, progress=(COPYING,)), B: said(B), C: said(C, **BOOTING, progress=(boot,))}
    assert status(store(announcements)).progress == (boot,)


@pytest.mark.parametrize("resource", ["memory", "disk"])
def test_consumers_are_not_blamed_for_the_alarm_of_a_member_that_receives_replicas(resource):
    text = status_text(during(COPYING, f"{resource} {C}"))
    assert f"{resource} alarm on rabbit@c, while replicas are copied to it" in text
    assert "start the consumers" not in text
    assert "nothing happens by itself" not in text
    assert "start the consumers" in status_text(during(COPYING, f"{resource} {B}"))


@pytest.mark.parametrize(
    "work", [STALLED, replace(COPYING, done=0, worked_seconds=0), replace(COPYING, done=10, total=1000)]
)
def test_a_copy_that_is_stalled_waiting_or_small_explains_no_alarm(work):
    assert "start the consumers" in status_text(during(work, f"memory {C}"))


def test_an_announcement_carries_terabytes_and_an_earlier_release_announces_none():
    huge = (replace(COPYING, total=5000 * GIB), WorkProgress(A, BOOT, 0, None))
    document = json.loads(codec.sign("key", said(A, progress=huge), None, Secret("cookie")))
    assert fields.announcement(document).progress == huge
    del document["progress"]
    assert fields.announcement(document).progress == ()


def test_a_copy_that_the_lease_holder_and_a_retiring_member_both_follow_is_shown_once():
    begun = replace(COPYING, total=2 * GIB)
    for of_a, of_b in ((begun, COPYING), (COPYING, begun), (COPYING, STALLED)):
        announcements = {A: said(A, progress=(of_a,)), B: said(B, progress=(of_b,)), C: said(C)}
        assert status(store(announcements)).progress == (COPYING,)
