"""Nothing is decided by wording."""

import json
import re
import runpy
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.control import guards, pauses
from rmqcluster.cluster.core.model import ChangeNote, Exit, Policy
from rmqcluster.cluster.core.queues.helpers import helper_name
from rmqcluster.cluster.core.queues.migration import MigrationFacts
from rmqcluster.cluster.core.queues.notes import in_words
from rmqcluster.cluster.core.records import Event, Identity
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind, Code, Hold, HoldKind, NoteKind, QueueNote
from rmqcluster.cluster.rules.announcement import announcement as announce
from rmqcluster.cluster.rules.announcement import troubles
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.store import codec, events, fields
from rmqcluster.deploy.rollout.survey import from_json, survey_of
from tests.support.builders import failure_cases, status_builder
from tests.support.builders.remark_builder import garbled
from tests.support.builders.rule_builder import DATA, DOWN, broker, observe, queue, report
from tests.support.builders.status_builder import BOOTING, A, B, C, coordinator, said, status, store, wiped
from tests.support.wording_checks import judgement

COOKIE = Secret("c")
EXIT = Exit(1, "no space left on the volume: /data")
LOOP = "its broker exited 2 times, last: killed"
HOLDS = [
    Hold("FORGOTTEN: it has retired", "stop it", HoldKind.FORGOTTEN),
    Hold("OLD DISK", "rmqcluster accept", HoldKind.OLD_COPY),
    Hold("OLD DISK", "to keep the newer data: start it; else rmqcluster accept", HoldKind.ROLLBACK),
    Hold("FOREIGN VOLUME", "mount another"),
]
BLOCKERS = [Blocker(C, "", BlockerKind.NOTHING), Blocker(C, "waits for it", BlockerKind.WAITS), Blocker(C, "it moved")]
TROUBLED = replace(
    report(
        queue("stuck", stuck=frozenset({B})),
        queue("leaderless", leader=None, stays_leaderless=True),
        queue("short", members={A, B}),
        queue("stray", members={A, B, C, "rabbit@d"}),
        queue("dead", dead_letters=True, messages=1),
        queue("full", limit=1, messages=1),
        queue("single", members={A}, declared_target=1),
    ),
    absent=("/fog gone",),
    leftovers=("account old",),
)
NOTES = in_words(TROUBLED, refusing=frozenset({"/fog full"}))


def with_c(**changes):
    return store({A: said(A), B: said(B), C: said(C, **BOOTING, **changes)})


@pytest.fixture(scope="module")
def situations():
    """What the tables of situations read, and a reading for each kind."""
    seen = []

    def recording(sources):
        seen.append(sources)
        return summarise(sources)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(status_builder, "summarise", recording)
        patch.setattr(failure_cases, "summarise", recording)
        runpy.run_path(str(Path(__file__).with_name("situations.py")))
        for case in failure_cases.CASES.values():
            case()
        for hold in HOLDS:
            status(with_c(held=hold))
            retired = {**store().announcements, "rabbit@d": said("rabbit@d", **BOOTING, held=hold, wanted="other")}
            status(store(retired, change=ChangeNote("scale", "")))
            copies = {node: said(node, **status_builder.WIPED, held=hold) for node in (B, C)}
            status(store({A: said(A, status_builder.view(A)), **copies}))
        for note in NOTES:
            status(coordinator(note))
            status(wiped(note))
        for blocker in BLOCKERS:
            status(wiped(finding=blocker))
        status(with_c(trouble=LOOP, crash_loop=True))
    return seen


@pytest.mark.ci
def test_status_guards_and_survey_decide_the_same_on_nonsense(situations):
    assert sum(garbled(sources) != sources for sources in situations) > 50
    for sources in situations:
        assert judgement(garbled(sources)) == judgement(sources), summarise(sources).reasons


def sent(announcement):
    return json.loads(codec.sign("key", announcement, None, COOKIE))


def test_every_hold_and_blocker_is_read_as_it_was_sent(situations):
    announced = [one for sources in situations if sources.store for one in sources.store.announcements.values()]
    for announcement in announced:
        read = fields.announcement(sent(announcement))
        assert (read.held, read.findings) == (announcement.held, announcement.findings)

    assert {blocker.kind for one in announced for blocker in one.findings} >= {blocker.kind for blocker in BLOCKERS}


def test_a_remark_without_a_kind_is_shown_and_permits_nothing():
    document = sent(said(C, held=HOLDS[1], notes=NOTES[:1], findings=BLOCKERS[:1]))
    read = fields.announcement({name: part for name, part in document.items() if not re.search("_kind|_parts", name)})

    assert read.held == Hold(str(HOLDS[1]), kind=HoldKind.OTHER)
    assert (read.notes[0].kind, read.findings[0].kind) == (NoteKind.UNKNOWN, BlockerKind.OPERATOR)


def test_an_unfinished_conversion_degrades():
    (note,) = in_words(report(replace(queue(), name=helper_name("mail"))))

    assert (note.kind, note.kind.harmless) == (NoteKind.CONVERTING, False)


def test_of_drift_leftovers_and_a_migration_only_a_link_that_is_down_degrades():
    migration = MigrationFacts("old:15672", ("shop",), troubles=("shop: no connection",))
    drifted = replace(report(), drift=("policy /fog ttl",), other_leftovers=("exchange /fog old",))
    notes = in_words(replace(drifted, migration=migration))

    assert {note.kind for note in notes} == {
        NoteKind.DRIFT,
        NoteKind.OTHER_LEFTOVERS,
        NoteKind.MIGRATING,
        NoteKind.LINK_DOWN,
    }
    assert status(coordinator(*notes)).verdict is Verdict.DEGRADED
    assert status(coordinator(*(note for note in notes if note.kind != NoteKind.LINK_DOWN))).verdict is Verdict.HEALTHY


def test_the_code_outranks_the_text():
    notes = tuple(replace(note, do=str(note.do)) for note in NOTES)
    announcement = garbled(said(A, held=HOLDS[0], notes=notes, findings=BLOCKERS, trouble=LOOP, crash_loop=True))
    assert fields.announcement(sent(announcement)) == announcement
    assert not fields.announcement(sent(said(A, trouble=LOOP))).crash_loop


def test_kinds_of_a_later_release_permit_nothing():
    hold = Hold("FORGOTTEN", "rmqcluster accept", "later")
    note, blocker = QueueNote("1 dead letter", "delete it", "later"), Blocker(C, "waits for it", "later")
    read = fields.announcement(sent(said(C, held=hold, notes=(note,), findings=(blocker,))))
    reading = with_c(held=read.held)

    assert "is not held for an old disk" in guards.accept(reading, C)
    assert "was not forgotten" in guards.rejoin(reading, C)
    assert read.findings[0].kind is BlockerKind.OPERATOR
    assert status(coordinator(*read.notes)).verdict is Verdict.DEGRADED
    assert "delete it" not in status(wiped(*read.notes)).do


def test_kinds_that_do_not_fit_their_remarks_are_refused():
    with pytest.raises(fields.Malformed, match="one kind a remark"):
        fields.announcement(sent(said(A, notes=NOTES)) | {"notes_kinds": []})


def test_an_event_keeps_its_code_and_an_older_one_gets_it():
    event = Event(A, "SetMaster", f"master {B} (was {A})", id="0-0", code=Code.MOVED, values=(B, A))

    def read(event, cookie, *dropped):
        texts = events.to_fields(event, "key", COOKIE)
        row = {name: text for name, text in zip(texts[::2], texts[1::2], strict=True) if name not in dropped}
        return events.from_row(("0-0", row), "key", cookie)

    assert read(garbled(event), COOKIE) == garbled(event)
    assert read(event, None, "code") == event
    assert read(event, Secret("another")).code == read(event, Secret("another"), "code").code == ""


@pytest.mark.parametrize("hold", HOLDS)
def test_the_survey_tells_who_is_forgotten(hold):
    survey = survey_of(Sources(Policy(), with_c(held=hold)))
    assert from_json(json.loads(json.dumps(asdict(survey)))) == survey
    assert survey.member(C).is_forgotten == (hold.kind is HoldKind.FORGOTTEN)


def test_a_pause_that_was_stored_without_a_code_has_its_end():
    told = []
    pauses.pause(SimpleNamespace(pause=lambda *_: None, record_event=told.append), 60, "a reason", "ann")
    assert events.with_code(replace(told[0], code="", values=())) == told[0]


@pytest.mark.parametrize("count", [1, 2])
def test_a_second_exit_is_announced_as_a_crash_loop(count):
    o = observe(DATA, broker=broker(DOWN, exits=(EXIT,) * count))
    decision = decide(MEMBER_RULES, o)
    told = announce(o, decision, Identity(A, "i"), (), troubles(o, decision, ()))
    assert told.crash_loop == (count > 1)


def test_no_answer_from_swarm_is_not_healthy():
    assert status(store()).verdict == "healthy"
    shown = status(store(), swarm_error="no leader")
    assert shown.headline.startswith("DEGRADED")
    assert shown.reasons[0].endswith("Swarm did not answer: no leader")
