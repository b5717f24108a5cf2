"""Which queues successive readings of a broker show to be in use."""

import pytest

from rmqcluster.broker.replicas.needs import IN_USE_SECONDS, NeedsReader
from tests.support.builders.rule_builder import A

IDLE = {"node": A, "voters": {}, "in_use": {}, "traffic": [], "clients": 0, "links": None}
ATTACHED = IDLE | {"in_use": {A: "/ mail"}}


def counted(count):
    return IDLE | {"traffic": [[A, "/ mail", count], [A, "/ other", 3]]}


def readings(answers_by_time):
    answers = iter(answers_by_time.values())
    reader = NeedsReader(lambda _: next(answers), iter(answers_by_time).__next__)
    return [reader.read() for _ in answers_by_time]


@pytest.mark.parametrize(
    ("answers_by_time", "is_in_use"),
    [
        pytest.param({0: ATTACHED}, True, id="attached"),
        pytest.param({0: ATTACHED, 5: IDLE, IN_USE_SECONDS: IDLE}, True, id="detached lately"),
        pytest.param({0: ATTACHED, 5: IDLE, IN_USE_SECONDS + 1: IDLE}, False, id="detached long ago"),
        pytest.param({0: counted(100)}, False, id="first count"),
        pytest.param({0: counted(100), 5: counted(100)}, False, id="same count"),
        pytest.param({0: counted(100), 5: counted(90)}, False, id="messages expire"),
        pytest.param({0: counted(100), 5: counted(101), 10: counted(101)}, True, id="count has risen"),
        pytest.param({0: counted(100), 3600: counted(200)}, False, id="risen since an earlier fault"),
        pytest.param({0: IDLE, 5: IDLE | {"traffic": [[A, "/ mail", 1]]}}, True, id="first message"),
    ],
)
def test_a_queue_is_in_use_for_a_while_after_each_sign(answers_by_time, is_in_use):
    assert readings(answers_by_time)[-1].only_copy == ("/ mail" if is_in_use else "")
