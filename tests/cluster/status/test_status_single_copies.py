"""Durable queues with one copy: which count, what shows them, and that no verdict changes, in no release."""

from dataclasses import asdict, replace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.definitions.mistakes import mistakes
from rmqcluster.cluster.core.model import Policy
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.notes import in_words
from rmqcluster.cluster.core.queues.on_purpose import PARAMETER, is_classic_on_purpose
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.queues.single_copies import AtRisk, MemberCount, SingleCopies, count, only_on
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.queue_problems import queues_of
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.status.text import status_text
from rmqcluster.cluster.store import codec, fields
from rmqcluster.deploy.rollout.survey import from_json, survey_of
from rmqcluster.operate.losses import losses
from rmqcluster.supervisor.api.metrics import metrics_text
from rmqcluster.supervisor.api.page.document import page_html
from tests.support.builders.status_builder import ALL, REBALANCE, A, B, C, said, status, store, view, without_c

COOKIE, CONVERT = Secret("c"), "rmqcluster convert --all --plan"


def classic(name, **more):
    return QueueFacts("shop", name, QueueKind.CLASSIC, **{"leader": A} | more)


def replicated(name, members, kind=QueueKind.QUORUM, **more):
    nodes = frozenset(members)
    return QueueFacts("/fog", name, kind, True, A, nodes, nodes, nodes, len(nodes), **more)


def holder(*queues, running=ALL, **changes):
    report = QueueReport(queues, ALL, running)
    return said(A, notes=in_words(report), single_copies=count(report), **changes)


def shown(*queues, **changes):
    return status(store({A: holder(*queues), B: said(B), C: said(C)}, **changes))


def samples(found):
    return [line for line in metrics_text(found, None, 0).splitlines() if line.startswith("rmqcluster_queues_single")]


MAIL, SPOOL = classic("mail", messages=300, unacknowledged=2), replicated("spool", {A}, messages=5)


@pytest.mark.parametrize(
    ("queue", "counts"),
    [
        (MAIL, True),
        (classic("empty"), True),
        (SPOOL, True),
        (replicated("log", {A}, QueueKind.STREAM), True),
        (classic("rmqcluster.held", unacknowledged=1), True),
        (classic("rmqcluster.held"), False),
        (classic("transient", durable=False), False),
        (classic("events", auto_delete=True), False),
        (classic("mirrored", mirrored=True), False),
        (classic("cache", on_purpose=True), False),
        (replicated("pair", {A, B}), False),
    ],
)
def test_which_queues_count(queue, counts):
    assert count(QueueReport((queue,), ALL, ALL)).queues == counts


def test_text_json_page_and_metrics_show_them_and_it_stays_healthy():
    found = shown(SPOOL, MAIL, classic("<b>\n"), classic("x"), classic("y"), classic("z", on_purpose=True, messages=9))
    names = ["shop mail", "/fog spool", "shop <b>\\n", "shop x"]
    line = "5 durable queues have one copy only (4 classic, 1 single-replica), with 307 messages: "
    line += f"{', '.join(names)} and 1 more"
    assert (found.verdict, found.reasons, found.notes) == (Verdict.HEALTHY, (), (f"WARN {line}",))
    assert (found.lacking, found.not_whole) == (shown().lacking, shown().not_whole)
    assert all(part in status_text(found) for part in (line, CONVERT, "add_member"))
    counted = {"queues": 5, "classic": 4, "messages": 307, "uncounted": 0, "on_purpose": 1, "largest": names}
    remembered = {"last_counted": None, "by_member": [{"node": A, "messages": 307}]}
    nothing_else = {"plugin_rows": 0, "no_room": 0, "stay_classic": 0, "without_type_choice": []}
    at_risk = {"at_risk": {"messages": 307, "queues": 2, "largest": names[:2]}}
    assert found.as_json()["single_copies"] == counted | nothing_else | remembered | at_risk
    page = page_html(found, A, (), 15, 0, outside=False)
    assert f"<code>{CONVERT}</code>" in page
    assert "307 messages: shop mail, /fog spool, shop &lt;b&gt;" in page
    assert [float(line.split()[1]) for line in samples(found)] == [5, 307]


def test_queues_that_had_no_room_in_memory_are_a_warning_until_they_are_converted():
    found = shown(classic("late", had_no_room=True))
    ((warning, advice),) = found.warning_notes
    assert found.verdict == Verdict.HEALTHY
    assert warning.startswith("WARN 1 queue is classic, because no more quorum queues fitted")
    assert "more memory" in advice
    assert not shown(replicated("late", ALL, had_no_room=True), classic("empty")).warning_notes


def test_a_member_that_cannot_choose_types_is_a_warning():
    copies = count(QueueReport((), ALL, ALL, without_type_choice=frozenset({C})))
    announced = store({A: said(A, single_copies=copies), B: said(B), C: said(C)})
    found = status(announced)
    ((warning, advice),) = found.warning_notes
    assert found.verdict == Verdict.HEALTHY
    assert f"does not choose the types of queues on {C}" in warning
    assert advice.startswith(f"restart {C}")
    assert survey_of(Sources(policy=Policy(), store=announced)).no_type_choice == warning


def test_marked_queues_leave_nothing_to_do():
    found = shown(replace(MAIL, on_purpose=True), replace(SPOOL, on_purpose=True))
    assert (found.notes, found.do, found.single_copies) == ((), (), SingleCopies(on_purpose=2, at_risk=AtRisk()))


def test_other_trouble_comes_first_and_messages_that_are_down_are_unknown():
    announced = holder(MAIL, classic("down", leader=C), running=ALL - {C}, view=view(A, B))
    reading = without_c()
    found = status(replace(reading, announcements={**reading.announcements, A: announced}))
    assert "with at least 302 messages" in found.notes[-1]
    assert CONVERT not in str(found.do)
    assert len(samples(found)) == 1
    assert CONVERT not in str(shown(MAIL, operation=REBALANCE).do)


ON_C = classic("orders", leader=C, messages=100)
COUNTED = count(QueueReport((ON_C,), ALL, ALL))
C_IS_DOWN = QueueReport((replace(ON_C, messages=0),), ALL, ALL - {C})


def while_c_is_down(copies):
    reading = without_c()
    announced = said(A, view=view(A, B), single_copies=copies)
    return replace(reading, announcements={**reading.announcements, A: announced})


@pytest.mark.parametrize(
    ("earlier", "words"),
    [
        (COUNTED, "with 100 messages at the last count: shop orders"),
        (count(C_IS_DOWN, COUNTED), "with 100 messages at the last count: shop orders"),
        (None, "with an unknown number of messages: shop orders"),
        (SingleCopies(queues=1, classic=1, messages=100), "with an unknown number of messages: shop orders"),
    ],
    ids=["just lost", "still down", "never counted", "counted by an earlier release"],
)
def test_the_queues_of_a_member_that_is_down_keep_their_last_count(earlier, words):
    found = status(while_c_is_down(count(C_IS_DOWN, earlier)))

    assert found.notes[-1].endswith(words)
    assert len(samples(found)) == 1  # the metric has only what is counted now


def test_the_last_count_is_on_the_screen_however_much_else_is_wrong():
    found = status(while_c_is_down(count(C_IS_DOWN, COUNTED)))
    crowded = replace(found, reasons=(*found.reasons, *(f"fault {number}" for number in range(9))))

    assert "with 100 messages at the last count" in status_text(crowded)


def test_a_replica_that_is_down_stays_named_and_is_added_to_the_others():
    spool = replace(replicated("spool", {C}, messages=100), leader=C)
    others = tuple(classic(name, messages=1) for name in "abcd")
    earlier = count(QueueReport((spool, *others), ALL, ALL))
    copies = count(QueueReport((replace(spool, leader=None, messages=0), *others), ALL, ALL - {C}), earlier)

    assert "with 104 messages at the last count: /fog spool, shop a" in status(while_c_is_down(copies)).notes[-1]


@pytest.mark.parametrize(
    "part", [DownPart(C, PartKind.VHOST, state) for state in (PartState.STOPPED, PartState.UNKNOWN)]
)
def test_a_member_that_runs_but_cannot_be_counted_does_not_seem_empty(part):
    just_before = count(replace(C_IS_DOWN, running=ALL, down_parts=(part,)), COUNTED)

    assert count(C_IS_DOWN, just_before).last_counted == 100


def test_the_last_count_ends_when_the_member_returns_or_its_queues_are_gone():
    remembered = count(C_IS_DOWN, COUNTED)
    returned = count(replace(C_IS_DOWN, running=ALL), remembered)

    assert (returned.last_counted, returned.by_member) == (None, (MemberCount(C, 0),))
    assert count(replace(C_IS_DOWN, queues=()), remembered) == SingleCopies(at_risk=AtRisk())


def test_a_plan_that_gives_the_member_up_has_its_last_count():
    reading = while_c_is_down(count(C_IS_DOWN, COUNTED))
    announced = replace(reading.announcements[A], only_copies=(only_on(C_IS_DOWN, C),))
    reading = replace(reading, announcements={**reading.announcements, A: announced})

    assert f"only copy on {C} held 100 messages" in losses(None, reading, frozenset({C})).sentences[0]


def test_one_member_is_told_why_and_given_no_command():
    alone = holder(MAIL, view=view(A, members=frozenset({A})))
    found = summarise(Sources(Policy(size=1), store({A: alone})))
    assert (found.verdict, found.do) == (Verdict.HEALTHY, ())
    assert found.notes == (
        "1 durable queue has one copy only (the cluster has one member), with 302 messages: shop mail",
    )


def test_a_lease_holder_that_has_not_counted_leaves_the_count_unknown():
    found = status(store({A: replace(holder(SPOOL), single_copies=None), B: said(B), C: said(C)}))
    assert (found.as_json()["single_copies"], samples(found)) == (None, [])


def test_the_count_travels_whatever_the_names():
    announced = holder(*(classic(f"{number}" + "\x00😀" * 50) for number in range(2000)))
    signed = codec.sign("key", announced, None, COOKIE)
    assert codec.open_signed("key", signed, COOKIE, fields.announcement).value == announced


@pytest.mark.parametrize(
    ("mark", "name", "is_marked"),
    [
        ({"shop": ["other", "cache.*"]}, "cache.1", True),
        ({"*": ["a[1]?"]}, "a[1]?", True),
        ({"sh*": ["*"]}, "two\nlines", True),
        ({"shop": ["a**b*c"]}, "a-b-b-c", True),
        ({"shop": ["a*b*c"]}, "a-c", False),
        ({"shop": ["ab*ba"]}, "aba", False),
        ({"shop": ["*a" * 50 + "*b"]}, "a" * 255, False),
        ({"shop": ["a[1]?"]}, "a1x", False),
        ({"shop": ["cache.*"]}, "cache-1", False),
        ({"shop": ["cache"]}, "cache.1", False),
        ({"/": ["*"]}, "cache", False),
        ({"shop": "*"}, "cache", False),
        ({"shop": [None, 1]}, "1", False),
        (["*"], "cache", False),
        (None, "cache", False),
    ],
)
def test_the_mark(mark, name, is_marked):
    assert is_classic_on_purpose(mark, "shop", name) is is_marked


@pytest.mark.parametrize(("value", "errors"), [({"shop": ["a*"]}, 0), ({}, 0), ({"shop": "a*"}, 1), (["a"], 1)])
def test_a_malformed_mark_is_a_mistake_in_the_definitions(value, errors):
    found = list(mistakes({"global_parameters": [{"name": PARAMETER, "value": value}]}))
    assert len(found) == errors
    assert all('give {"VHOST": [' in words for words in found)


def test_the_list_of_queues_agrees():
    row = {"vhost": "shop", "type": "classic", "node": A, "durable": True}
    kinds = {"plain": {}, "cache": {}, "events": {"auto_delete": True}, "mirrored": {"synchronised_slave_nodes": [B]}}
    kinds["unsynchronised"] = {"slave_nodes": [B], "synchronised_slave_nodes": []}
    listed = queues_of([row | {"name": name} | more for name, more in kinds.items()], {"shop": ["cache"]})
    assert [queue.name for queue in listed if queue.problem] == ["plain", "unsynchronised"]


def test_a_survey_names_them():
    queues = [MAIL, *map(classic, "abcd")]
    document = asdict(survey_of(Sources(Policy(), store({A: holder(*queues), B: said(B), C: said(C)}))))
    assert from_json(document).single_copies == "shop mail, shop a, shop b, shop c and 1 more"
    del document["single_copies"]  # as an earlier release answers
    assert from_json(document).single_copies == ""
