"""Nothing is decided by wording, and yet older releases find the phrases that they look for."""

import json
import runpy
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.control import guards, pauses
from rmqcluster.cluster.core import older_releases
from rmqcluster.cluster.core.model import ChangeNote, Exit, Policy
from rmqcluster.cluster.core.queues.helpers import helper_name
from rmqcluster.cluster.core.queues.migration import MigrationFacts
from rmqcluster.cluster.core.queues.notes import in_words
from rmqcluster.cluster.core.records import Event, Identity
from rmqcluster.cluster.core.remarks import LATER_NOTES, Blocker, BlockerKind, Code, Hold, HoldKind, NoteKind, QueueNote
from rmqcluster.cluster.rules.announcement import announcement as announce
from rmqcluster.cluster.rules.announcement import troubles
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.store import codec, events, fields
from rmqcluster.deploy.rollout.survey import from_json, survey_of
from tests.support.builders import failure_cases, status_builder
from tests.support.builders.remark_builder import garbled, notes_as_sent
from tests.support.builders.rule_builder import DATA, DOWN, broker, observe, queue, report
from tests.support.builders.status_builder import BOOTING, A, B, C, coordinator, said, status, store, wiped
from tests.support.wording_checks import judgement

COOKIE, CODES = Secret("c"), ("held_kind", "notes_kinds", "findings_kinds", "crash_loop")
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


def test_every_kind_is_read_alike_with_its_code_and_without(situations):
    """Without the codes it is what older members send, and what they make of ours."""
    announced = [one for sources in situations if sources.store for one in sources.store.announcements.values()]
    for announcement in announced:
        document = sent(announcement)
        with_codes = fields.announcement(document)
        assert (with_codes.held, with_codes.findings) == (announcement.held, announcement.findings)
        if with_codes.held and with_codes.held.kind not in older_releases.HOLDS.values():  # it was `other` to them
            with_codes = replace(with_codes, held=replace(with_codes.held, kind=HoldKind.OTHER))
        assert fields.announcement({name: part for name, part in document.items() if name not in CODES}) == with_codes

    assert {one.held.kind for one in announced if one.held} >= set(older_releases.HOLDS.values())
    assert {blocker.kind for one in announced for blocker in one.findings} == set(older_releases.BLOCKERS.values())
    never_sent_without_code = {NoteKind.UNKNOWN, NoteKind.CONVERTING, NoteKind.REPAIR_DUE, *LATER_NOTES}
    never_sent_without_code.add(NoteKind.REFUSING)
    assert older_releases.note("any other fault").kind is NoteKind.TROUBLE
    assert {note.kind for note in NOTES} == set(NoteKind) - never_sent_without_code - {NoteKind.TROUBLE}
    assert notes_as_sent(TROUBLED, refusing=frozenset({"/fog full"}))


def test_an_unfinished_conversion_degrades_for_older_releases_too():
    (note,) = in_words(report(replace(queue(), name=helper_name("mail"))))

    assert (note.kind, note.kind.harmless) == (NoteKind.CONVERTING, False)
    assert older_releases.note(str(note)).kind is NoteKind.TROUBLE


def test_older_releases_do_not_see_later_notes_and_only_a_link_that_is_down_degrades():
    migration = MigrationFacts("old:15672", ("shop",), troubles=("shop: no connection",))
    drifted = replace(report(), drift=("policy /fog ttl",), other_leftovers=("exchange /fog old",))
    notes = in_words(replace(drifted, migration=migration))
    document = sent(said(A, notes=notes))

    assert {note.kind for note in notes} == LATER_NOTES
    assert (document["notes"], fields.announcement(document).notes) == ([], notes)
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
def test_the_survey_of_an_older_image_tells_who_is_forgotten(hold):
    survey = survey_of(Sources(Policy(), with_c(held=hold)))
    document = json.loads(json.dumps(asdict(survey)))
    assert from_json(document) == survey
    for row in document["members"].values():
        del row["is_forgotten"]
    assert from_json(document) == survey
    assert survey.member(C).is_forgotten == (hold.kind is HoldKind.FORGOTTEN)


def test_older_command_lines_find_the_trouble_with_redis():
    shown = status(None, store_trouble="Redis at redis:6379 is out of memory; raise it", store_fix="raise it")
    assert older_releases.redis_trouble(shown.reasons) == (shown.redis_trouble, "raise it")


def test_older_releases_find_the_end_of_a_pause():
    told = []
    pauses.pause(SimpleNamespace(pause=lambda *_: None, record_event=told.append), 60, "a reason", "ann")
    assert older_releases.with_code(replace(told[0], code="", values=())) == told[0]


@pytest.mark.parametrize("count", [1, 2])
def test_older_releases_find_a_crash_loop(count):
    o = observe(DATA, broker=broker(DOWN, exits=(EXIT,) * count))
    decision = decide(MEMBER_RULES, o)
    told = announce(o, decision, Identity(A, "i"), (), troubles(o, decision, ()))
    assert older_releases.is_crash_loop(told.trouble) == told.crash_loop == (count > 1)


def test_no_answer_from_swarm_is_not_healthy():
    assert status(store()).verdict == "healthy"
    shown = status(store(), swarm_error="no leader")
    assert shown.headline.startswith("DEGRADED")
    assert shown.reasons[0].endswith("Swarm did not answer: no leader")
