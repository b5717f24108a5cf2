"""A command reads the reports of members that run another release, which have more or fewer fields."""

import json
import os
from contextlib import nullcontext
from dataclasses import asdict, fields, replace
from types import SimpleNamespace

import pytest

from rmqcluster.backups.model.message_choice import BacklogSurvey
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring.rehearsing import Rehearsed
from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.relocation import transfer
from rmqcluster.deploy.relocation.copies import DataCopy, Role
from rmqcluster.deploy.rollout import definitions, survey
from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.deploy.rollout.results import document
from rmqcluster.deploy.rollout.survey import Survey, SurveyedMember
from rmqcluster.errors import CommandFailed, RmqclusterError
from tests.deploy.rollout.rollout_world import World
from tests.support import releases

NODE = "rabbit@a"
DRIFT = {"action": "change", "cause": "drift", "section": "policies", "name": "/ p", "text": "policy / p differs"}
DISCARD = {"vhost": "/", "queue": "q", "messages": 3, "text": "queue / q loses 3"}
PLAN = DefinitionsPlan(
    (DRIFT,), is_due=True, conversion=("q",), can_correct=True, discards=(DISCARD,), may_fill_queues=True
)
MEMBER = SurveyedMember(serves=True, ready=True, version="4.3.6", instance="i")
SURVEY = Survey({NODE: MEMBER}, (NODE,), NODE, provisioned=True, takes_definitions=True, takes_applications=True)
COPY = DataCopy(Role.LEFT, "token", 10, 20, has_archives=True, unmovable=["a socket"], storage="disk")
REHEARSAL = {"rabbitmq": "4.3.6", "refused": ["a policy"], "skipped": 1, "queues": []}
ADDED = {"of_a_later_release": [1]}
REWRITE = """
import json, sys
from dataclasses import asdict
from rmqcluster.deploy.relocation.copies import DataCopy
from rmqcluster.deploy.rollout import definitions, survey
plan, cluster, copy = json.loads(sys.argv[1])
records = definitions.from_json({"definitions": plan}), survey.from_json(cluster), DataCopy.from_json(copy)
print(json.dumps([asdict(record) for record in records]))
"""


def reported(record, without=None):
    return {name: value for name, value in json.loads(json.dumps(asdict(record))).items() if name != without}


def names(record):
    return [field.name for field in fields(record)]


def read_plan(report):
    return definitions.from_json({"definitions": report})


def reasons_to_wait(read):
    return {read.lacking, read.unsettled, read.operation, read.beside_alarms}


def test_added_fields_are_ignored():
    assert read_plan(reported(PLAN) | ADDED) == PLAN
    assert survey.from_json(reported(SURVEY) | ADDED | {"members": {NODE: reported(MEMBER) | ADDED}}) == SURVEY
    assert DataCopy.from_json(reported(COPY) | ADDED) == COPY
    assert Rehearsed.from_json(REHEARSAL | ADDED, 7) == Rehearsed(**REHEARSAL, tasks=7)


@pytest.mark.parametrize("name", [name for name in names(PLAN) if name != "rows"])
def test_a_plan_that_lacks_a_field_is_still_due_and_still_has_its_drift(name):
    read = read_plan(reported(PLAN, without=name))

    assert (read.is_due, read.can_correct, read.may_fill_queues) == (True, True, True)
    assert replace(read, **{name: getattr(PLAN, name)}) == PLAN


def test_what_a_plan_does_not_tell_is_forbidden():
    read = read_plan({"rows": [DRIFT]})

    assert definitions.arguments(read) == ("--edits-only", "--no-conversion", "--no-discards", "--yes", "--json")


def test_a_plan_without_rows_is_no_comparison():
    with pytest.raises(KeyError):
        read_plan(reported(PLAN, without="rows"))


@pytest.mark.parametrize("name", [name for name in names(SURVEY) if name != "members"])
def test_what_a_survey_lacks_is_not_false(name):
    read = survey.from_json(reported(SURVEY, without=name))

    assert getattr(read, name) is not False
    if name in ("operation", "lacking", "unsettled", "beside_alarms", "adopting"):
        [reason] = reasons_to_wait(read)
        assert f"lacks {name}" in reason
    else:
        assert reasons_to_wait(read) == {""}


@pytest.mark.parametrize(("name", "restarts"), [("lacking", 0), ("operation", 0), ("has_unfinished_rollout", 3)])
def test_a_rollout_stops_no_member_unless_the_survey_tells_that_it_may(name, restarts):
    world = World()
    world.edit(config="b")
    invoke = world.invoke

    def invoke_other_release(arguments, seconds):
        answer = invoke(arguments, seconds)
        report = {key: value for key, value in document(answer).items() if key != name}
        return Completed(answer.code, json.dumps(report).encode()) if arguments[0] == "survey" else answer

    world.invoke = invoke_other_release
    with nullcontext() if restarts else pytest.raises(RmqclusterError, match=f"lacks {name}"):
        world.up()

    assert len(world.restarted) == restarts


@pytest.mark.parametrize("name", names(MEMBER))
def test_what_a_members_row_lacks_is_not_false(name):
    read = survey.from_json(reported(SURVEY) | {"members": {NODE: reported(MEMBER, without=name)}})

    assert getattr(read.member(NODE), name) is not False
    assert (f"lacks {name}" in read.lacking) == (name in ("ready", "drained"))


@pytest.mark.parametrize("name", [name for name in names(COPY) if name != "storage"])
def test_no_data_moves_on_an_incomplete_inspection(monkeypatch, name):
    monkeypatch.setattr(transfer, "run", lambda *_: json.dumps(reported(COPY, without=name)))

    with pytest.raises(CommandFailed, match=f"mq2: its report lacks {name}"):
        transfer.inspect(SimpleNamespace(name="mq2"))


def test_an_unknown_storage_is_taken_as_not_shared():
    assert DataCopy.from_json(reported(COPY, without="storage")) == replace(COPY, storage="")


def test_appended_columns_are_ignored():
    answer = {
        "queues": [["/", "q", "quorum", NODE, 3, 30, "later"]],
        "disks": [[NODE, 9, 5, 2, "later"]],
        "positions": {},
    }
    site = BackupSite(lambda *_: [["/", "q", 3, 30, 1, "later"]], lambda: "")

    assert BacklogSurvey.of(answer) == BacklogSurvey({("/", "q"): ("quorum", NODE, 3, 30)}, [(NODE, 9, 5, 2)], {})
    assert site.backlogs([("/", "q")]) == {("/", "q"): (3, 30, 1)}


def test_a_rehearsal_needs_only_its_findings():
    assert Rehearsed.from_json({"refused": ["a policy"], "queues": []}, None).faults == ["a policy"]
    with pytest.raises(CommandFailed, match="lacks refused"):
        Rehearsed.from_json({"queues": []}, None)


@pytest.mark.ci
def test_the_previous_release_reads_our_reports_and_we_read_its(tmp_path):
    """Its readers refuse a plan that lacks a field, and an inspection that has one more."""
    ours = json.dumps([reported(record) for record in (PLAN, SURVEY, COPY)])

    theirs = releases.python(releases.unpack(releases.PREVIOUS, tmp_path), os.environ, "-c", REWRITE, ours)

    plan, cluster, copy = json.loads(theirs)
    assert (read_plan(plan), survey.from_json(cluster), DataCopy.from_json(copy)) == (PLAN, SURVEY, COPY)
