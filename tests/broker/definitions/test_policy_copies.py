"""The policies that a conversion has added follow those that they stand for."""

import pytest

from rmqcluster.broker.definitions import wanted_rows
from rmqcluster.broker.definitions.comparison import compare
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.rows import SECTIONS
from rmqcluster.broker.definitions.wanted_rows import History
from tests.support.builders.broker_given import SETTINGS
from tests.support.builders.conversion_builder import DLX, LIFTED, QUORUM, for_quorum, of_all, policy, queue

LAZY, OTHER_DLX = {"queue-mode": "lazy"}, {"dead-letter-exchange": "other"}
SOURCE = policy("p", DLX | LAZY, "^o")


class Converted:
    """A vhost after `convert --all`, with a quorum queue `old` that was there before."""

    def __init__(self, *policies, arguments=None, is_operator=False):
        self.is_operator, self.section = is_operator, "parameters" if is_operator else "policies"
        queues = [queue("orders", arguments), queue("offers", arguments), queue("old", QUORUM, type="quorum")]
        plan = of_all(*queues, **{"operator" if is_operator else "policies": policies})
        self.queues = [row | {"vhost": "v", "type": "quorum"} for row in queues]
        self.given, self.ours = policies, list(plan.operator_policies if is_operator else plan.policies)

    def rows(self, policies):
        if not self.is_operator:
            return [row | {"vhost": "v"} for row in policies]
        return [{"vhost": "v", "component": "operator_policy", "name": row["name"], "value": row} for row in policies]

    def differences(self, present, written=(), before=()):
        live = {section: [] for section in SECTIONS} | {"queues": self.queues}
        live[self.section] = self.rows([*present, *self.ours])
        wanted, last = (wanted_rows.wanted(SETTINGS, {self.section: self.rows(rows)}) for rows in (written, before))
        differences = compare(wanted, Live(live, "4.2.5"), History(last.digests, ever=frozenset(last.digests)))
        return [row for row in differences if str(row.row.get("name")).startswith("rmqcluster-quorum")]

    def bring(self, policies, *, in_file):
        """Returns the effect for each queue, once the differences are applied."""
        differences = self.differences(self.given, policies, self.given) if in_file else self.differences(policies)
        assert {row.cause for row in differences} == {"edit" if in_file else "drift"}
        ours = {row["name"]: row for row in self.ours}
        for difference in differences:
            name = difference.row["name"]
            ours.pop(name, None)
            if difference.action != "remove":
                ours[name] = {"name": name, **difference.row.get("value", difference.row)}
        self.ours = list(ours.values())
        assert self.differences(policies) == []
        return [for_quorum(row["name"], policies, self.ours) for row in self.queues]


@pytest.mark.parametrize("is_operator", [False, True])
@pytest.mark.parametrize(
    ("policies", "arguments"),
    [
        ([SOURCE], {}),
        ([policy("p", {"max-length": 5})], {}),
        ([policy("p", DLX | {"overflow": "drop-head"})], {"x-overflow": "reject-publish"}),
        ([policy("p", DLX | {"overflow": "reject-publish-dlx"}, "^x"), policy("limit", {"delivery-limit": 3})], {}),
        ([SOURCE, policy("tie", {"delivery-limit": 3})], {}),
        ([policy("p", DLX | LAZY, "^[[:lower:]]") | {"names": ["orders"]}, policy("q", {"delivery-limit": 3})], {}),
    ],
)
def test_what_a_conversion_has_just_added_does_not_differ(policies, arguments, is_operator):
    assert Converted(*policies, arguments=arguments, is_operator=is_operator).differences(policies) == []


@pytest.mark.parametrize("in_file", [True, False])
@pytest.mark.parametrize(
    ("edited", "effects"),
    [
        (policy("p", OTHER_DLX | LAZY, "^o"), [OTHER_DLX, OTHER_DLX, {}]),
        (policy("p", DLX | LAZY, "^or|^old"), [DLX, {}, {}]),
        (policy("p", DLX | LAZY, "^o", priority=7), [DLX, DLX, {}]),
        (policy("p", LAZY, "^o"), [LIFTED, LIFTED, {}]),
        (policy("p", OTHER_DLX, "^o"), [OTHER_DLX] * 3),
        (policy("p", {"delivery-limit": 3}, "^o"), [{"delivery-limit": 3}] * 3),
    ],
)
def test_an_edit_reaches_the_copy(edited, effects, in_file):
    assert Converted(SOURCE).bring([edited], in_file=in_file) == effects


@pytest.mark.parametrize("in_file", [True, False])
def test_an_edit_reaches_a_policy_that_lists_its_queues(in_file):
    drops = {"overflow": "drop-head"}
    converted = Converted(policy("p", DLX | drops, "^o[rf]"), arguments={"x-overflow": "reject-publish"})
    assert converted.bring([policy("p", OTHER_DLX | drops, "^or")], in_file=in_file) == [OTHER_DLX, {}, {}]


def test_after_a_removal_the_next_policy_applies_as_it_would_to_a_classic_queue():
    lower = policy("lower", OTHER_DLX | LAZY, "^or|^old", priority=-1)
    assert Converted(SOURCE, lower).bring([lower], in_file=False) == [OTHER_DLX, {}, {}]


def test_the_delivery_limit_stays_lifted_when_an_operator_policy_changes_or_goes():
    converted = Converted(policy("cap", {"max-length": 5}, "^o[rf]"), is_operator=True)

    effects = converted.bring([policy("cap", {"max-length": 9}, "^or")], in_file=True)
    assert effects == [{"max-length": 9} | LIFTED, LIFTED, {}]
    assert converted.bring([], in_file=False) == [LIFTED, LIFTED, {}]


def test_a_key_that_only_a_copy_can_have_stays_in_it():
    converted, own = Converted(SOURCE), {"dead-letter-strategy": "at-least-once", "delivery-limit": 5}
    converted.ours[0]["definition"] |= own

    assert converted.differences([SOURCE]) == []
    assert converted.bring([policy("p", OTHER_DLX | LAZY, "^o")], in_file=True)[0] == OTHER_DLX | own


def test_a_copy_that_was_changed_by_hand_is_drift_whatever_else_is_edited():
    converted = Converted(SOURCE)
    converted.ours[0]["definition"] = OTHER_DLX

    [difference] = converted.differences([SOURCE], [SOURCE, policy("new", DLX, "^x")], [SOURCE])
    assert str(difference) == "drift: policy v rmqcluster-quorum-p: definition.dead-letter-exchange other -> dlx"


def test_a_copy_follows_the_file_and_not_the_drift_of_its_policy():
    assert Converted(SOURCE).differences([policy("p", OTHER_DLX | LAZY, "^o")], [SOURCE], [SOURCE]) == []


def test_a_copy_in_the_file_is_left_to_the_file():
    converted = Converted(SOURCE)
    before = [SOURCE, *converted.ours]
    assert converted.differences([SOURCE], [policy("p", OTHER_DLX | LAZY, "^o"), *converted.ours], before) == []
