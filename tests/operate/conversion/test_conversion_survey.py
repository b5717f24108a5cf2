"""What a survey of a vhost means for the plan."""

import pytest

from rmqcluster.broker.node.conversion_steps import QueueSurvey, Shovel, VhostSurvey
from rmqcluster.operate.conversion.survey import caveats, refusals


@pytest.mark.parametrize(
    ("queue", "pause_seconds", "refused", "noted"),
    [
        (QueueSurvey("q"), 2, [], []),
        (QueueSurvey("q", doomed=1, expires_ms=-5), 2, ["ttl"], []),
        (QueueSurvey("q", expires_ms=5000), 2, [], ["ttl"]),
        (QueueSurvey("q", expires_ms=60000), 2, [], []),
        (QueueSurvey("q", expires_ms=60000), 40, [], ["ttl"]),
        (QueueSurvey("q", expires_ms=5000, is_delay=True), 2, [], []),
        (QueueSurvey("q", delayed_ms=2000), 2, [], []),
        (QueueSurvey("q", delayed_ms=60000), 2, ["delay"], []),
        (QueueSurvey("q", answers=False), 2, [], ["unknown"]),
        (QueueSurvey("q", strangers=["a_plugin on rabbit@a"]), 2, ["link"], []),
    ],
)
def test_a_queue_is_refused_or_named(queue, pause_seconds, refused, noted):
    survey = VhostSurvey("shop", [queue])

    for concerns, kinds in ((refusals(survey), refused), (caveats(survey, pause_seconds), noted)):
        assert [(concern.vhost, concern.queue, concern.kind) for concern in concerns] == [
            ("shop", "q", kind) for kind in kinds
        ]


@pytest.mark.parametrize(
    ("shovel", "refused", "noted"),
    [
        (Shovel("pump", is_local=True, restarts=True, counts=False), 0, 1),
        (Shovel("pump", is_local=False, restarts=True, counts=False), 0, 0),
        (Shovel("pump", is_local=False, restarts=True, counts=True), 0, 1),
        (Shovel("pump", is_local=False, restarts=None, counts=False), 0, 1),
        (Shovel("pump", is_local=False, restarts=False, counts=False), 1, 0),
    ],
)
def test_a_shovel_is_refused_or_named(shovel, refused, noted):
    survey = VhostSurvey("shop", shovels=[shovel])

    assert (len(list(refusals(survey))), len(list(caveats(survey, 2)))) == (refused, noted)
