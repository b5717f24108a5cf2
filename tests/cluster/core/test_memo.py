"""Questions about a queue inspection are computed once."""

from rmqcluster.cluster.core.queues.facts import cache_last
from tests.support.builders.rule_builder import ALL, A, queue, report


def test_it_is_computed_again_only_for_other_arguments():
    calls = []

    @cache_last
    def replicas(found, usable):
        calls.append(found)
        return sum(len(one.members & usable) for one in found.queues)

    one, two = report(queue("a")), report(queue("a"), queue("b"))
    asked = [(one, ALL), (one, ALL), (two, ALL), (two, frozenset({A}))]

    assert [replicas(found, usable=usable) for found, usable in asked] == [3, 3, 6, 2]
    assert calls == [one, two, two]
