"""What a conversion decides, from facts that are written out here."""

import json
from dataclasses import replace
from hashlib import sha256

import pytest

from rmqcluster.broker.definitions.conversion import ConversionPlan, QueueConversion, WantedQueue
from rmqcluster.cluster.core.queues.room import MOVER_MARGIN_BYTES
from rmqcluster.errors import CommandFailed
from rmqcluster.operate.conversion.facts import MemberFacts, parse
from rmqcluster.operate.conversion.planner import decide, with_file_edits
from rmqcluster.operate.conversion.rounds import rounds
from tests.support.builders.conversion_builder import (
    DLX,
    GIB,
    LIFTED,
    OURS,
    QUORUM,
    facts,
    for_quorum,
    kinds,
    of_all,
    of_named,
    policy,
    queue,
)


def test_a_plain_queue_keeps_the_arguments_that_declarations_compare():
    kept = {"x-message-ttl": 5000, "x-dead-letter-exchange": "dlx", "x-single-active-consumer": True, "x-own": "1"}
    plan = of_all(queue("q", kept | {"x-queue-mode": "lazy", "x-queue-version": 2}, messages=4, bytes=40))

    [converted] = plan.queues
    assert (converted.arguments, converted.messages, converted.bytes) == (kept | QUORUM, 4, 40)
    assert kinds(converted.caveats)[:2] == [("q", "lazy"), ("q", "ttl")]
    assert not any((plan.refusals, plan.policies, plan.operator_policies, plan.make_default, plan.pinned_defaults))
    assert json.loads(json.dumps(plan.as_json()))["queues"][0]["caveats"][0]["kind"] == "lazy"
    assert "v q: classic -> quorum, remove x-queue-mode, remove x-queue-version (4 messages" in str(plan)


@pytest.mark.parametrize(
    ("row", "kind"),
    [
        (queue(durable=False), "temporary"),
        (queue(auto_delete=True), "temporary"),
        (queue("amq.gen-1"), "reserved"),
        (queue(arguments={"x-internal-purpose": "federation"}), "reserved"),
        ({"name": "q", "type": "classic", "durable": True}, "unknown"),
        (queue(global_qos=True), "global_qos"),
        (queue(arguments={"x-max-length": 5}, messages=6), "length_limit"),
        (queue(arguments={"x-max-length-bytes": 5}, messages=1, bytes=6), "length_limit"),
    ],
)
def test_what_would_break_stays_classic_and_is_refused_by_name(row, kind):
    everything, named = of_all(row), of_named(row)

    assert kinds(everything.stays_classic) == kinds(named.refusals) == [(row["name"], kind)]
    assert everything.queues == everything.refusals == named.queues == ()


@pytest.mark.parametrize(
    ("row", "version", "kind"),
    [
        (queue(arguments={"x-max-priority": 10}), "3.13.7", "priorities"),
        (queue(arguments={"x-max-priority": 10}), "4.2.5", "priorities"),
        (queue(arguments={"x-max-priority": 100}), "4.3.6", "priorities"),
        (queue(arguments={"x-overflow": "reject-publish-dlx"}), "4.2.5", "overflow"),
        (queue(exclusive_consumer=True), "4.2.5", "exclusive_consumer"),
    ],
)
def test_a_queue_that_loses_a_feature_is_converted_only_by_name(row, version, kind):
    everything, named = of_all(row, version=version), of_named(row, version=version)

    assert kinds(everything.stays_classic) == [("q", kind)]
    assert "convert --vhost v -- q" in str(everything)
    assert ("q", kind) in kinds(named.queues[0].caveats)
    assert named.queues[0].arguments in (QUORUM, QUORUM | {"x-overflow": "reject-publish"})


def test_priorities_carry_over_from_4_3_on():
    plan = of_all(*(queue(str(most), arguments={"x-max-priority": most}) for most in (27, 28)), version="4.3.6")

    [converted] = plan.queues
    assert "priorities" not in {caveat.kind for caveat in converted.caveats}
    assert kinds(plan.stays_classic) == [("28", "priorities")]


def test_all_leaves_alone_what_is_replicated_or_marked():
    rows = queue("s", type="stream"), queue("safe", QUORUM, type="quorum"), queue("cache.1")
    plan = of_all(*rows, mark={"v": ["cache.*"]})

    assert plan.is_empty
    assert kinds(plan.stays_classic) == [("cache.1", "marked")]
    assert kinds(of_named(rows[0]).refusals) == [("s", "type")]
    assert str(of_named(rows[1])) == ""
    assert of_named(rows[2], mark={"v": ["cache.*"]}).queues


def test_what_does_not_exist_is_refused():
    plan = decide(facts(), [WantedQueue("v", "q")], all_in=["w"])
    assert [(one.vhost, one.queue, one.kind) for one in plan.refusals] == [("v", "q", "missing"), ("w", "", "missing")]


def test_the_disconnection_names_what_it_deletes_and_restarts():
    others = queue("mine", exclusive=True, messages=2), queue("auto", auto_delete=True)
    plan = of_named(queue(), *others, queue("lasting"), vhost={"links": ["shovel out"]})

    assert kinds(plan.caveats) == [("mine", "deleted"), ("auto", "deleted"), ("", "link")]
    assert "v mine: this exclusive queue is deleted when its clients are disconnected, with 2 messages" in str(plan)


@pytest.mark.parametrize(
    "source",
    [
        policy("p", DLX | {"ha-mode": "all", "ha-sync-mode": "automatic"}, "^o"),
        policy("p", DLX | {"queue-mode": "lazy"}, "^o", priority=-1),
        policy("p", DLX, "rders?$|old", to="classic_queues"),
    ],
)
def test_a_policy_that_stops_applying_is_copied_without_changing_other_queues(source):
    given = [source, policy("low", {"max-length": 1}, priority=-2)]
    plan = of_all(queue("orders"), queue("old", QUORUM, type="quorum"), policies=given, version="3.13.7")

    assert [row["name"] for row in plan.policies] == ["rmqcluster-quorum-p"]
    assert for_quorum("orders", given, plan.policies) == for_quorum("order", given, plan.policies) == DLX
    assert for_quorum("old", given, plan.policies) == {"max-length": 1}


def test_a_policy_that_keeps_applying_needs_nothing():
    given = [
        policy("p", DLX | {"queue-version": 2}),
        policy("rmqcluster", {"consumer-disconnected-timeout": 1}, "", -1),
    ]
    assert of_all(queue(), policies=given, version="4.3.6").policies == ()


@pytest.mark.parametrize(
    ("given", "arguments", "effect"),
    [
        ([policy("begins", {"delivery-limit": 3})], {}, LIFTED),
        ([policy("begins", {"message-ttl": 3}, to="quorum_queues"), policy("p", DLX, priority=-1)], {}, DLX),
        ([policy("ha", {"ha-mode": "all"}, priority=1), policy("shadowed", {"max-length": 1})], {}, LIFTED),
        ([policy("p", DLX | {"overflow": "drop-head"})], {"x-overflow": "reject-publish"}, DLX),
        ([policy("p", DLX | {"expires": 90_000})], {"x-expires": 60_000}, DLX),
        ([policy("p", DLX | {"queue-mode": "lazy"}), policy("tie", {"delivery-limit": 3})], {}, DLX),
        ([policy("p", {"overflow": "reject-publish-dlx"})], {}, {"overflow": "reject-publish"}),
    ],
)
def test_a_converted_queue_keeps_the_effect_that_it_had(given, arguments, effect):
    name = "a.b|(c"
    plan = of_named(queue(name, arguments), queue("axb", QUORUM, type="quorum"), policies=given, version="3.13.7")

    assert for_quorum(name, given, plan.policies) == effect
    assert for_quorum("axb", given, plan.policies) == for_quorum("axb", given, ())


def test_of_equal_policies_that_one_counts_which_the_queue_has():
    given = [policy("a", {"max-length": 1}), policy("b", DLX)]
    assert for_quorum("q", given, of_all(queue(policy="b"), policies=given).policies) == DLX


@pytest.mark.parametrize(
    ("operator", "effect"),
    [
        ([], LIFTED),
        ([OURS, policy("cap", {"max-length": 9})], {"max-length": 9} | LIFTED),
        ([OURS, policy("limit", {"delivery-limit": 5})], LIFTED),
        ([OURS, policy("ha", {"ha-mode": "all", "max-length": 9})], {"max-length": 9} | LIFTED),
    ],
)
def test_no_delivery_limit_is_gained(operator, effect):
    plan = of_all(queue(), queue("old", QUORUM, type="quorum"), operator=operator)

    assert for_quorum("q", operator, plan.operator_policies) == effect
    assert for_quorum("old", operator, plan.operator_policies) == for_quorum("old", operator, ())


def test_queues_that_the_new_default_creates_get_policies_too_and_only_once():
    given, operator = [policy("p", DLX | {"queue-mode": "lazy"}, "^a")], [policy("cap", {"max-length": 9}, "^b")]
    plan = decide(facts(policies=given, operator=operator), make_default=["v"])

    assert plan.make_default == ("v",)
    assert for_quorum("a1", given, plan.policies) == DLX
    assert for_quorum("a1", operator, plan.operator_policies) == LIFTED
    assert for_quorum("b1", operator, plan.operator_policies) == {"max-length": 9} | LIFTED
    written = {"policies": [*given, *plan.policies], "operator": [*operator, *plan.operator_policies]}
    again = decide(facts(**written), make_default=["v"])
    assert again.policies == again.operator_policies == ()
    assert decide(facts(**written, default="quorum"), make_default=["v"]).is_empty


def test_many_queues_get_patterns_of_a_bounded_size():
    existing = [queue(sha256(b"%d" % number).hexdigest(), QUORUM, type="quorum") for number in range(1000)]
    plan = decide(facts(*existing, *(queue(f"q{number}") for number in range(150)), operator=[]), make_default=["v"])

    assert [row["pattern"].count("|") + 1 for row in plan.operator_policies] == [100, 50]
    assert for_quorum("q149", (), plan.operator_policies) == LIFTED
    assert "new quorum queues do not get an unlimited delivery-limit" in str(plan)


def test_the_default_does_not_change_while_a_lasting_queue_stays_classic_unmarked():
    rows = queue("urgent", {"x-max-priority": 5}), queue("auto", auto_delete=True), queue("cache")
    plan = decide(facts(*rows, mark={"v": ["cache"]}), make_default=["v"])

    assert kinds(plan.refusals) == [("urgent", "redeclaration")]
    assert ("cache", "redeclaration") in kinds(plan.caveats)


def test_queues_that_the_file_calls_classic_do_not_keep_the_default_from_changing():
    wanted = [WantedQueue("v", name, {"x-queue-type": "classic"}) for name in ("q", "auto")]
    plan = decide(facts(queue(), queue("auto", auto_delete=True)), wanted, make_default=["v"])

    assert plan.queues == plan.refusals == ()
    assert kinds(plan.caveats) == [("q", "redeclaration"), ("", "new_default")]


def test_a_row_of_the_file_is_named_only_if_it_would_contradict_the_new_queue():
    written = {"typed": {"x-queue-type": "classic"}, "untyped": {}, "quorum": QUORUM, "other": {"x-expires": 1}}
    written["log"] = {"x-queue-type": "stream"}
    rows = [{"vhost": "v", "name": name, "arguments": arguments} for name, arguments in written.items()]
    plan = with_file_edits(of_all(*map(queue, [*written, "unlisted"])), rows)

    assert [name for name, kind in kinds(plan.caveats) if kind == "file"] == ["typed", "other", "log"]
    assert "v log: the definitions file calls it a stream, but it was declared as a classic queue" in str(plan)
    assert 'v typed: its row in the definitions file differs; give it "arguments": {"x-queue-type": "quo' in str(plan)


def test_an_old_declaration_that_the_default_would_refuse_needs_new_arguments():
    row = queue(arguments={"x-overflow": "reject-publish-dlx"})

    assert kinds(of_named(row, default="quorum").refusals) == [("q", "redeclaration")]
    [converted] = of_named(row, default="quorum", arguments=QUORUM | {"x-overflow": "reject-publish"}).queues
    assert ("q", "redeclaration") in kinds(converted.caveats)


@pytest.mark.parametrize(("version", "pinned"), [("3.13.7", {"v": "classic"}), ("4.0.9", {})])
def test_3_13_needs_a_stored_default_for_relaxed_checks(version, pinned):
    assert of_all(queue(), version=version, default=None).pinned_defaults == pinned


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_other_arguments_keep_the_type_unless_they_name_one(kind):
    row = queue(arguments={"x-queue-type": kind, "x-message-ttl": 1}, type=kind)
    [converted] = of_named(row, arguments={"x-message-ttl": 2}).queues

    assert converted.arguments == {"x-queue-type": kind, "x-message-ttl": 2}
    assert kinds(converted.caveats) == [("q", "redeclaration")]
    assert of_named(row, arguments={"x-message-ttl": 1}).is_empty


@pytest.mark.parametrize(
    ("arguments", "kind"),
    [
        ({"x-queue-type": "classic"}, "type"),
        ({"x-queue-type": "stream"}, "type"),
        ({"x-queue-type": ["quorum"]}, "type"),
        ({"x-message-ttl": "soon"}, "arguments"),
        ({"x-mesage-ttl": 1}, "arguments"),
        ({"x-max-age": "7D"}, "arguments"),
        (QUORUM | {"x-max-priority": 5}, "arguments"),
        (QUORUM | {"x-overflow": "reject-publish-dlx"}, "arguments"),
        ({"x-dead-letter-routing-key": "k"}, "arguments"),
        ({"x-max-length": 1}, "length_limit"),
    ],
)
def test_arguments_that_cannot_be_declared_are_refused_before_the_queue_is_touched(arguments, kind):
    plan = of_named(queue(arguments=QUORUM, type="quorum", messages=2), arguments=arguments)
    assert (kinds(plan.refusals), plan.queues) == ([("q", kind)], ())


@pytest.mark.parametrize(
    ("cluster", "kind"),
    [
        ({"members": [MemberFacts("a", "3.13.7", 9 * GIB), MemberFacts("b", "4.2.5", 9 * GIB)]}, "version"),
        ({"members": [MemberFacts("a", "4.2.5", 9 * GIB), MemberFacts("b", None)]}, "member"),
        ({"members": [MemberFacts("a", "4.2.5", 9 * GIB, is_drained=True)]}, "member"),
        ({"members": [MemberFacts("a", "4.2.5", 9 * GIB), MemberFacts("b", "4.2.5", 2 * GIB)]}, "disk"),
        ({"alarms": ["memory rabbit@a"]}, "alarm"),
    ],
)
def test_a_cluster_that_is_not_ready_refuses_only_if_there_is_work(cluster, kind):
    assert kinds(of_all(queue(messages=1000, bytes=GIB), **cluster).refusals) == [("", kind)]
    assert not of_all(**cluster).refusals


@pytest.mark.parametrize("version", ["3.12.14", "4.5.0", "tanzu+nightly"])
def test_a_rabbitmq_that_is_too_old_or_unknown_is_refused(version):
    assert kinds(of_all(version=version).refusals) == [("", "version")]


def test_unknown_disk_space_is_refused_until_the_operator_allows_it():
    members = [MemberFacts("a", "4.2.5")]
    [refusal] = of_all(queue(), members=members).refusals
    allowed = of_all(queue(), members=members, allows_unknown_disk=True)

    assert "shell rabbitmq -- rabbitmqctl set_global_parameter rmqcluster_allow_unknown_disk true" in refusal.fix
    assert not allowed.refusals
    assert ("", "disk") in kinds(allowed.caveats)


@pytest.mark.parametrize(("spare", "refusals"), [(MOVER_MARGIN_BYTES - 1, [("", "disk")]), (MOVER_MARGIN_BYTES, [])])
def test_even_an_empty_queue_needs_the_margin_of_the_mover(spare, refusals):
    assert kinds(of_all(queue(), members=[MemberFacts("a", "4.2.5", spare)]).refusals) == refusals


@pytest.mark.parametrize(("mib", "limit", "is_named"), [(63, GIB, True), (64, GIB, False), (30, GIB // 4, False)])
def test_memory_within_the_margin_of_the_mover_is_named(mib, limit, is_named):
    plan = of_all(queue(), members=[MemberFacts("a", "4.2.5", GIB, memory_bytes=mib * 2**20, memory_limit=limit)])
    assert (("", "alarm") in kinds(plan.caveats), plan.refusals) == (is_named, ())


def test_the_pause_grows_with_the_backlog():
    small, large = (of_all(queue(messages=count, bytes=count * 1024)).pause_seconds for count in (1000, 1_000_000))
    assert small <= 3 < 60 < large


def test_names_stay_text():
    assert "\x1b" not in str(of_all(queue("a\x1b[2J"), queue("b\x1b", durable=False), operator=[]))


def test_an_answer_of_another_shape_is_an_error():
    with pytest.raises(CommandFailed, match="unknown form"):
        parse({"members": [{}]})


@pytest.mark.parametrize(("room", "is_refused"), [(GIB // 16, True), (GIB, False)])
def test_more_quorum_queues_than_fit_into_memory_are_refused_with_their_number(room, is_refused):
    cluster = facts(*(queue(f"q{number}") for number in range(1000)))
    members = [replace(member, memory_bytes=room) for member in cluster.members]
    plan = decide(replace(cluster, members=members), all_in=["v"])

    assert {refusal.kind for refusal in plan.refusals} == ({"memory"} if is_refused else set())
    assert ("1,000 more quorum queues need about" in str(plan)) == is_refused
    assert "this takes 2 rounds" in str(plan)


def test_rounds_divide_only_a_large_vhost_and_change_its_default_last():
    sizes = {"a": 400, "b": 400, "c": 700}
    queues = tuple(QueueConversion(vhost, f"q{number}", QUORUM) for vhost in sizes for number in range(sizes[vhost]))
    parts = rounds(ConversionPlan(queues, policies=({"name": "p"},), make_default=("a", "c", "empty")))

    assert tuple(converted for part in parts for converted in part.queues) == queues
    assert [{converted.vhost for converted in part.queues} for part in parts] == [{"a"}, {"b", "c"}, {"c"}]
    assert [part.make_default for part in parts] == [("a",), (), ("c", "empty")]
    assert [len(part.policies) for part in parts] == [1, 0, 0]
