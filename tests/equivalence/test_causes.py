"""Each row that rests on a cause allows its difference and none of its neighbours, and endangers few messages."""

import pytest

from tests.equivalence.allowed import endangered, excuse
from tests.equivalence.examples import (
    AGAIN,
    BURST,
    BYTES,
    CASES,
    DELAYED,
    DROPS,
    DROPS_HEAD,
    EARLIER,
    EXPIRING,
    OVERRIDDEN,
    PRIORITIES,
    REFUSES,
    REQUEUE,
    SINGLE,
    TWO_PRIORITIES,
    ZERO_TTL,
    one,
    scene,
    seen,
)
from tests.equivalence.observations import compare


@pytest.mark.parametrize(("row", "scene"), CASES)
def test_a_cause_allows_its_differences_and_no_similar_one(row, scene):
    rows = {excuse(difference, scene) for difference in compare(scene.alone, scene.ours)}

    assert rows == {row} if row else None in rows


@pytest.mark.parametrize(
    ("scene", "names"),
    [
        (scene(BYTES, [BURST], seen(10), seen(2)), {"m1": "length_limit"}),
        (scene(REFUSES, [EARLIER, BURST], seen(10), seen(9), before=[11, 9]), {"m1": "overflow_pause"}),
        (scene(REFUSES, [BURST], seen(10), seen(20)), {}),
        (scene(DROPS, [BURST], seen(10), seen(9)), {}),
        (scene({}, [EARLIER, DELAYED], seen(2), seen(1)), {"m1": "delay"}),
        (scene(ZERO_TTL, [BURST], seen(), seen(got=["m1.1"])), {}),
        (scene(DROPS, SINGLE, seen(held=1), seen(code=405)), {"m1": "single_active_consumer"}),
        (scene({"max-priority": 5}, [EARLIER, EXPIRING], seen(3), seen(1)), {"m1": "early_expiry"}),
        (scene({}, SINGLE, seen(held=1), seen(code=405)), {}),
        (scene(DROPS, [EARLIER, BURST], seen(got="ab", held=2001), seen(got="a", held=2000)), {"m1": "prefetch"}),
        (scene(DROPS, [BURST], seen(got="ab", held=2001), seen(1, got="a", held=2000)), {}),
        (scene(REFUSES, OVERRIDDEN, seen(10), seen(11), classic=DROPS_HEAD), {"m1": "late_overflow"}),
        (scene(DROPS | PRIORITIES, TWO_PRIORITIES, one("m1.1", 1, **AGAIN), one("m2.1", 2)), {"m1": "requeue_dropped"}),
        (scene({}, [BURST, REQUEUE], seen(12, orphans=1), seen(11, orphans=1)), {}),
    ],
)
def test_a_row_endangers_only_messages_of_the_queue_in_which_it_is_at_work(scene, names):
    assert endangered(scene) == names
