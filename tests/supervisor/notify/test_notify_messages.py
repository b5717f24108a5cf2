"""Names that clients chose stay text, and what is pasted still means them."""

import json
import re
import subprocess
from dataclasses import replace

import pytest

from rmqcluster.base.commands import Advice, Command
from rmqcluster.cluster.core.risks import Risk, RiskKind
from rmqcluster.cluster.status.warnings import warning_json
from rmqcluster.supervisor.notify import messages
from tests.supervisor.notify.message_builder import NAMES, ORIGIN, about
from tests.support.common import PATIENCE_SECONDS


@pytest.mark.parametrize("name", NAMES)
def test_a_name_is_no_mention_link_markup_or_header(name):
    for worded in (messages.warning_began, messages.warning_ended):
        document = worded(about(name), ORIGIN).as_json()
        title, block, after = document["text"].split("```")
        assert (title.strip(), after) == (worded(about("other"), ORIGIN).title, "")
        assert not re.search(r"<|@here|&amp;|://|\r|\nBcc", block)
        assert document["warning"] == warning_json(about(name), ORIGIN.shell)


@pytest.mark.parametrize("name", NAMES)
def test_a_pasted_remedy_means_the_same_name(name):
    lines = messages.warning_began(about(name), ORIGIN).as_json()["text"].splitlines()
    command, row, _ = (line for line in lines if line.startswith(" " * 6))
    script = f"rmqcluster() {{ printf '%s\\0' \"$@\"; }}; {command}"
    words = subprocess.run(
        ["bash", "-c", script], capture_output=True, timeout=PATIENCE_SECONDS, check=True
    ).stdout.decode()
    assert words.split("\0")[:-1] == ["--demo", "purge", "--vhost", name, "--", name]
    assert json.loads(row) == {"name": name}


def test_a_long_text_loses_whole_lines_and_keeps_the_culprit_and_the_way_to_the_cluster():
    warning = about("q" * 255)
    message = messages.warning_began(replace(warning, remedy=warning.remedy * 9), ORIGIN)
    text = message.as_json()["text"]
    assert len(text) < 4000
    assert set(text.splitlines()) - set(message.lines) == {message.title, "```", "(status has the rest)"}
    for part in (warning.culprit, "shop", "manager1", "id-1", "rmqcluster --demo status", "Type these here."):
        assert part in text


def test_the_remedy_of_a_risk_means_the_cluster_that_sends_it():
    risk = Risk("old", Advice("try: ", Command("backup FILE")), 1)
    lines = messages.risk_news(RiskKind.BACKUP, risk, ORIGIN).lines
    assert lines[1:3] == ("DO    try:", "           rmqcluster --demo backup FILE")
