"""The priorities with which the log reaches journald."""

import json
import os

import pytest

from rmqcluster.supervisor.agent.journal import Journal
from tests.support.common import PATIENCE_SECONDS


def logged(style, capfd):
    journal = Journal("rabbit@a", style)
    journal.start()
    for kind in ("crash", "warning", "member"):
        journal.say("text", kind=kind)
    journal.broker_line("2026-11-21 04:09:48.386413+00:00 [error] <0.144.0> no such setting")
    journal.broker_line("2026-11-21 04:09:48.386413+00:00 [notice] <0.144.0> a queue named [error]")
    journal.broker_line('{"time":"2026-11-21","level":"warning","msg":"alarm"}')
    journal.broker_line("  Starting broker...")
    journal.stop(PATIENCE_SECONDS)
    return capfd.readouterr().out.splitlines()


@pytest.mark.parametrize("style", ["text", "json"])
def test_each_line_tells_journald_its_priority(style, capfd, monkeypatch):
    monkeypatch.setenv("JOURNAL_STREAM", f"{os.fstat(1).st_dev}:{os.fstat(1).st_ino}")

    assert [line[:3] for line in logged(style, capfd)] == ["<3>", "<4>", "<6>", "<3>", "<5>", "<4>", "<6>"]


def test_a_redirected_log_has_none(capfd, monkeypatch):
    monkeypatch.setenv("JOURNAL_STREAM", "0:0")

    assert {line[0] for line in logged("json", capfd)} == {"{"}


def test_each_line_of_json_has_a_level(capfd):
    levels = [json.loads(line)["level"] for line in logged("json", capfd)]

    assert levels == ["error", "warning", "info", "error", "notice", "warning", "info"]
