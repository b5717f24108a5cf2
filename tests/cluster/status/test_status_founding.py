"""`status` and `up` say when a founding starts over."""

from rmqcluster.cluster.core.model import Policy, StoreView
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.history import read_past
from rmqcluster.cluster.status.model import Sources
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.deploy.rollout.survey import survey_of

CLAIM = Event("rabbit@a", "ClaimFounding", "")
ENDS = (Event("rabbit@a", "kill", "the founding claim was lost"), Event("rabbit@b", "kill", "its target is gone"))


def sources(*events):
    return Sources(Policy(), store=StoreView(), past=read_past(events, 0.0))


def test_a_second_attempt_is_named_with_the_founders_reason():
    again = sources(CLAIM, *ENDS, CLAIM)
    survey = survey_of(again)
    expected = "the founding has begun 2 times; an attempt ended because the founding claim was lost"
    assert summarise(again).reasons[0] == survey.lacking == survey.unsettled == expected


def test_the_attempts_of_an_earlier_cluster_do_not_count():
    first = sources(CLAIM, *ENDS, CLAIM, Event("rabbit@a", "CommitFounding", ""), CLAIM)
    assert "has begun" not in " ".join(summarise(first).reasons)
