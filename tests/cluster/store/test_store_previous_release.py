"""Members of this release and of the previous one read each other's announcements, events and workload reports."""

import json
import os
from dataclasses import replace

import pytest

from rmqcluster import __version__
from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.backoff import IneffectiveAction
from rmqcluster.cluster.core.records import Identity
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind, Hold, HoldKind, NoteKind, QueueNote
from rmqcluster.cluster.rules.announcement import announcement
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from rmqcluster.cluster.store import codec, events, fields, workload
from tests.support import releases
from tests.support.builders.history_builder import loss, loss_event
from tests.support.builders.rule_builder import DATA, A, observe
from tests.support.builders.shown_reports import troubled

REWRITE = """
import sys
from rmqcluster import __version__
from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store import codec, workload
assert __version__ == sys.argv[2]
report = codec.open_signed("key", sys.argv[1], Secret("cookie"), workload.read, (), workload.BYTES_MAX).value
print(codec.sign("key", report, None, Secret("cookie")))
"""
REANNOUNCE = """
import sys
from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store import codec, fields
announced = codec.open_signed("key", sys.argv[1], Secret("cookie"), fields.announcement).value
print(codec.sign("key", announced, None, Secret("cookie")))
"""
READ_EVENT = """
import json, sys
from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store import events
print(events.from_row(("1-0", json.loads(sys.argv[1])), "key", Secret("cookie")))
"""


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return releases.unpack(releases.PREVIOUS, tmp_path_factory.mktemp("release"))


@pytest.mark.ci
def test_the_release_verifies_an_event_and_reads_its_losses(release):
    texts = events.to_fields(loss_event(loss(0, account="shop")), "key", Secret("cookie"))
    row = json.dumps(dict(zip(texts[::2], texts[1::2], strict=True)))

    theirs = releases.python(release, os.environ, "-c", READ_EVENT, row)

    assert "kind='purge'" in theirs
    assert "account='shop'" in theirs


@pytest.mark.ci
def test_an_announcement_passes_through_the_release_whole(release):
    cookie, o = Secret("cookie"), observe(DATA)
    advice = steps("wait", Advice("or: ", Command("accept rabbit@a")))
    ours = replace(
        announcement(o, decide(MEMBER_RULES, o), Identity(A, "i"), (), ""),
        held=Hold("OLD DISK", advice, HoldKind.OLD_COPY),
        notes=(QueueNote("a DO: b", advice, NoteKind.STUCK), QueueNote("a policy differs", kind=NoteKind.DRIFT)),
        findings=(Blocker(A, "it moved", BlockerKind.NEEDED),),
    )

    rewritten = releases.python(release, os.environ, "-c", REANNOUNCE, codec.sign("key", ours, None, cookie)).strip()

    theirs = codec.open_signed("key", rewritten, cookie, fields.announcement).value
    assert theirs == ours
    assert theirs.held.do.parts == theirs.notes[0].do.parts == advice.parts
    assert codec.unsigned(codec.sign("key", ours, None, cookie), fields.announcement).release == __version__


@pytest.mark.ci
def test_the_release_reads_an_announcement_that_names_an_action_without_effect(release):
    cookie, o = Secret("cookie"), observe(DATA)
    plain = announcement(o, decide(MEMBER_RULES, o), Identity(A, "i"), (), "")
    ours = replace(plain, ineffective=(IneffectiveAction(860, "provision", 3),))
    signed = codec.sign("key", ours, None, cookie)

    rewritten = releases.python(release, os.environ, "-c", REANNOUNCE, signed).strip()

    assert codec.open_signed("key", signed, cookie, fields.announcement).value == ours
    assert replace(codec.open_signed("key", rewritten, cookie, fields.announcement).value, ineffective=()) == plain


@pytest.mark.ci
def test_a_report_passes_through_the_release_whole(release):
    cookie = Secret("cookie")
    signed = codec.sign("key", troubled(), None, cookie)

    rewritten = releases.python(release, os.environ, "-c", REWRITE, signed, releases.PREVIOUS_VERSION).strip()

    ours, theirs = (
        codec.open_signed("key", raw, cookie, workload.read, (), workload.BYTES_MAX).value
        for raw in (signed, rewritten)
    )
    assert len(theirs.warnings) == len(troubled().warnings) > 0
    assert theirs == ours
