"""`convert` as typed, on facts that are written out here."""

import json

import pytest

from rmqcluster.cli.main import run
from rmqcluster.operate.conversion import planning, running, survey
from rmqcluster.operate.conversion.facts import ConversionFacts, MemberFacts, VhostFacts
from rmqcluster.operate.conversion.running import ConversionResult, Converted


def queue(name, **more):
    return {"name": name, "type": "classic", "durable": True, "arguments": {}, "messages": 2, "bytes": 9} | more


class Brokers:
    def __init__(self):
        self.queues = {
            "a": [queue("orders", arguments={"x-max-length": 5}), queue("both"), queue("auto", auto_delete=True)],
            "b": [queue("both")],
        }
        self.begun, self.plans, self.read = [], [], []

    def read_facts(self, _session, vhosts):
        rows = [VhostFacts(name, rows) for name, rows in self.queues.items() if vhosts is None or name in vhosts]
        self.read += [row.name for row in rows]
        return ConversionFacts([MemberFacts("rabbit@a", "4.2.5", 2**30)], rows)

    def carry_out(self, _session, plan, say):
        say("moving")
        self.plans.append(plan)
        return ConversionResult(tuple(Converted(row.vhost, row.name, row.messages) for row in plan.queues), 1.0)

    @property
    def converted(self):
        return [[(row.vhost, row.name) for row in plan.queues] for plan in self.plans]


@pytest.fixture
def brokers(bare, monkeypatch):
    made = Brokers()
    monkeypatch.setattr(planning, "read_facts", made.read_facts)
    monkeypatch.setattr(planning, "_vhost_names", lambda _session: list(made.queues))
    monkeypatch.setattr(survey, "surveyed", lambda _session, plan: plan)
    monkeypatch.setattr(running, "carry_out", made.carry_out)
    monkeypatch.setattr(running, "unfinished", lambda _session: made.begun)
    return made


@pytest.mark.parametrize(
    ("words", "converted"),
    [
        ("--all", [("a", "orders"), ("a", "both"), ("b", "both")]),
        ("--all --vhost b", [("b", "both")]),
        ("orders orders", [("a", "orders")]),
        ("both --vhost b", [("b", "both")]),
    ],
)
def test_it_converts_what_was_chosen_and_prints_only_json(brokers, capsys, words, converted):
    assert run(["convert", "--yes", "--json", *words.split()]) == 0
    assert brokers.converted == [converted]
    assert len(json.loads(capsys.readouterr().out)["converted"]) == len(converted)


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        ("", 64, "name a QUEUE"),
        ("orders --all", 64, "either"),
        ("--all --set x-expires=1", 64, "need a QUEUE"),
        ("orders --set ttl", 64, "is not like"),
        ("orders --unset ttl", 64, "is not like"),
        ("orders --unset x-max-lenght", 64, "has no argument x-max-lenght"),
        ("orders --unset x-max-priority", 64, "keeps the x-max-priority"),
        ("both", 64, "choose one with --vhost"),
        ("nothing", 64, "no queue nothing in any vhost"),
        ("odrers", 64, "no queue odrers in any vhost. Did you mean orders?"),
        ("--all --vhost c", 64, "no vhost c"),
        ("orders auto", 1, "a auto: it is auto-delete"),
        ("auto --plan", 1, "a auto: it is auto-delete"),
        ("orders --set x-max-length=many", 1, "give a whole number"),
        ("--all --plan", 0, "a orders: classic -> quorum (2 messages"),
    ],
)
def test_these_change_nothing(brokers, capsys, words, code, said):
    assert run(["convert", "--yes", *words.split()]) == code
    assert said in "".join(capsys.readouterr())
    assert brokers.plans == []


def test_a_mistyped_vhost_gets_a_suggestion_for_which_no_queue_is_read(brokers, capsys):
    brokers.queues = {**brokers.queues, "/fog": []}

    assert run(["convert", "--all", "--vhost", "fog"]) == 64
    assert "no vhost fog. Did you mean /fog?" in capsys.readouterr().err
    assert brokers.read == []


def test_arguments_are_set_and_removed(brokers):
    changes = "--unset x-max-length --set x-message-ttl=5 --set x-dead-letter-exchange=7 --set x-overflow=drop-head"
    assert run(["convert", "orders", "--yes", *changes.split()]) == 0

    wanted = {"x-message-ttl": 5, "x-dead-letter-exchange": "7", "x-overflow": "drop-head", "x-queue-type": "quorum"}
    assert brokers.plans[0].queues[0].arguments == wanted


def test_an_unfinished_conversion_is_continued_first(brokers, capsys):
    brokers.begun = [("b", "old")]

    assert run(["convert", "--all", "--plan"]) == 75
    assert "b old is unfinished" in capsys.readouterr().out
    assert run(["convert"]) == run(["convert", "orders", "--yes"]) == 0
    assert brokers.converted == [[], [], [("a", "orders")]]


def test_consent_covers_only_the_plan_that_was_shown(brokers, monkeypatch, capsys):
    monkeypatch.setattr("click.confirm", lambda *_, **__: brokers.queues["b"].append(queue("new")))

    assert run(["convert", "--all"]) == 1
    assert "have changed since" in capsys.readouterr().err
    assert run(["convert", "orders"]) == 0
    assert brokers.converted == [[("a", "orders")]]
