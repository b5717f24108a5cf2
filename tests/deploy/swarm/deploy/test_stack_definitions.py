"""An edit of the definitions on Swarm: when it restarts no member, and what the cluster is asked."""

import json
from dataclasses import asdict

import pytest

from rmqcluster.base.config.applications import received
from rmqcluster.base.process.programs import Completed
from rmqcluster.cli.rollout import PlanOptions, agree
from rmqcluster.deploy.rollout.definitions import arguments
from rmqcluster.deploy.rollout.model import DefinitionsPlan, RolloutPlan
from rmqcluster.deploy.swarm.deploy.platform import Probe
from rmqcluster.errors import OperationRefused
from tests.deploy.swarm.deploy.rollout_rig import ROLLED, operator, swarm  # noqa: F401

APPLIED = "provision --edits-only --no-conversion --no-discards --yes --json --with-applications"
ROW = {"action": "add", "cause": "edit", "section": "queues", "name": "/fog q", "text": "add queue /fog q"}


class Cluster:
    """Answers `provision`, and remembers what was applied."""

    def __init__(self, user):
        self.user, self.file = user, user.place / "definitions.json"
        self.applied = self.file.read_bytes(), "--quorum-vhosts=none"
        self.plan, self.failure = DefinitionsPlan((ROW,), is_due=True), None

    def follow(self, source, words, handed, say):
        _, content = received(handed)
        if "--plan" in words:
            plan = DefinitionsPlan() if self.applied == (content, words[2]) else self.plan
            return Completed(0, json.dumps({"definitions": asdict(plan)}).encode())
        self.user.swarm.changes.append(" ".join([words[0], *words[3:]]))
        if self.failure:
            return self.failure
        self.applied = content, words[2]
        return Completed(0, b'{"outcome": "done", "text": "1 added"}')

    def edit(self):
        self.file.write_text(self.file.read_text().replace("10000", "20000"))


@pytest.fixture
def cluster(operator, monkeypatch):  # noqa: F811
    made = Cluster(operator)
    operator.swarm.takes_definitions = True
    monkeypatch.setattr(Probe, "follow", made.follow)
    return made


def test_an_edit_restarts_no_member_and_neither_does_the_next_up(cluster):
    cluster.edit()
    assert cluster.user.up() == [APPLIED]
    assert cluster.user.said[0] == "add queue /fog q"
    assert cluster.user.up() == []


def test_taking_an_edit_back_is_applied_though_the_members_have_that_file(cluster):
    before = cluster.file.read_text()
    cluster.edit()
    cluster.user.up()
    cluster.file.write_text(before)
    assert cluster.user.up() == [APPLIED]


def test_the_quorum_setting_restarts_no_member(cluster):
    cluster.plan = DefinitionsPlan((ROW,), is_due=True, conversion=("Convert:",))
    assert cluster.user.up(RMQCLUSTER_QUORUM_VHOSTS="all") == [
        "provision --edits-only --no-discards --yes --json --with-applications"
    ]
    assert "[converts queues]" in str(cluster.user.said)
    assert cluster.applied[1] == "--quorum-vhosts=all"


@pytest.mark.ci
def test_members_that_restart_anyway_get_the_file_first(cluster):
    cluster.edit()
    assert cluster.user.up(RMQCLUSTER_SETTLE_SECONDS="5") == [*ROLLED, APPLIED]
    assert sum("definitions" in name for name in cluster.user.swarm.stored) == 1


def test_members_that_cannot_take_definitions_are_restarted(cluster):
    cluster.user.swarm.takes_definitions = False
    cluster.edit()
    assert cluster.user.up() == ROLLED
    assert cluster.user.said[0] == "definitions.json: changed"


def test_an_edit_that_cannot_be_applied_changes_nothing(cluster):
    cluster.edit()
    cluster.plan = DefinitionsPlan((ROW,), is_due=True, refusals=("cannot change exchange /fog e",))
    with pytest.raises(OperationRefused, match="cannot change exchange"):
        cluster.user.up(RMQCLUSTER_SETTLE_SECONDS="5")
    assert cluster.user.swarm.changes == []


def test_an_edit_that_the_broker_refuses_fails_and_is_tried_again_by_the_next_up(cluster):
    cluster.edit()
    cluster.failure = Completed(1, b'{"outcome": "failed", "text": "no such key"}')
    with pytest.raises(OperationRefused, match="no such key"):
        cluster.user.up()
    cluster.failure = None
    assert cluster.user.up() == [APPLIED]


def test_drift_is_named_and_stays(cluster):
    cluster.applied = b"", ""
    cluster.plan = DefinitionsPlan((ROW | {"cause": "drift", "text": "drift: policy /fog p"},), can_correct=True)
    assert cluster.user.up() == []
    assert cluster.user.said[0] == "drift: policy /fog p"


@pytest.mark.parametrize(
    ("options", "corrects"),
    [
        (PlanOptions(yes=True, offers_correction=True), True),
        (PlanOptions(offers_correction=True), False),
        (PlanOptions(yes=True), False),  # of scale or rotate
    ],
)
def test_only_a_yes_to_up_corrects_drift(options, corrects):
    plan = agree(RolloutPlan(definitions=DefinitionsPlan(can_correct=True)), options)
    assert (bool(plan.steps), "--edits-only" not in arguments(plan.definitions)) == (corrects, corrects)


def test_an_edit_that_discards_messages_is_marked_and_may_then_do_so(cluster):
    discard = {"vhost": "/fog", "queue": "q", "messages": 290, "text": "queue /fog q loses 290"}
    cluster.edit()
    cluster.plan = DefinitionsPlan((ROW,), is_due=True, discards=(discard,))
    assert cluster.user.up() == ["provision --edits-only --no-conversion --yes --json --with-applications"]
    assert "[discards messages]" in str(cluster.user.said)
    assert "queue /fog q loses 290" in str(cluster.user.said)
