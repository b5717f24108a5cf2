"""A member's page and status advise commands that are right for its cluster, from records of any release."""

import json
import re
from dataclasses import replace
from html import unescape
from pathlib import Path

import pytest

import rmqcluster
from rmqcluster.base.commands import REMOVE_LEFTOVERS, Advice, Command
from rmqcluster.base.process.own_program import path_of_new_shell, program_words
from rmqcluster.cluster.core.remarks import Hold, NoteKind, QueueNote
from rmqcluster.cluster.store import codec, fields
from rmqcluster.deploy.demo import layout
from rmqcluster.supervisor.api.answers import Request
from rmqcluster.supervisor.api.routes import answer
from tests.support.builders.scenes import ME, context, snapshot, store

INSTALLED = program_words(None, path_of_new_shell())
ON_SWARM = "manager1:" + "a" * 25
HOLD = Hold("OLD DISK", Advice("keep it: ", Command("recover --from rabbit@b --accept-data-loss"), ", or wait"))
LEFTOVERS = QueueNote("1 leftover", Advice(REMOVE_LEFTOVERS), NoteKind.OTHER_LEFTOVERS)


def stored(host, **remarks):
    return json.loads(codec._dump(replace(store().announcements[ME], host=host, **remarks), None))


def advised(record, home="/var/lib/rabbitmq"):
    """The commands that the page offers to copy, once it is seen that /status has them too."""
    said = fields.announcement(record)
    shown = context(snapshot(store=replace(store(), announcements={**store().announcements, ME: said})))
    paths = replace(shown.settings.paths, home=Path(home))
    node = "rmq1@localhost" if home.endswith("/node1") else ME
    shown = replace(shown, settings=replace(shown.settings, node=node, host_id=said.host, paths=paths))
    page = answer(Request("GET", "/"), shown).body.partition("<template>")[0]
    commands = list(map(unescape, re.findall("<code>(.*?)</code><button", page)))
    to_do = json.loads(answer(Request("GET", "/status"), shown).body)["do"]
    assert all(command in "\n".join(to_do) for command in commands)
    assert "Swarm" not in "\n".join(to_do)
    return commands


@pytest.mark.parametrize(
    ("host", "home", "prefix"),
    [
        (None, "/var/lib/rabbitmq", "rmqcluster"),
        (ON_SWARM, "/var/lib/rabbitmq", "rmqcluster"),
        ("demo-host1", "/src/.demo/node1", f"{INSTALLED} --demo"),
        ("demo-host1", "/my demo/node1", f"DEMO_DIR='/my demo' {INSTALLED} --demo"),
    ],
)
def test_the_command_of_a_hold_chooses_the_members_cluster(host, home, prefix):
    record = stored(host, held=HOLD)
    assert record["held"] == "OLD DISK DO: keep it: rmqcluster recover --from rabbit@b --accept-data-loss, or wait"
    assert advised(record, home) == [f"{prefix} recover --from rabbit@b --accept-data-loss"]


@pytest.mark.parametrize(("host", "verb"), [(None, "provision"), (ON_SWARM, "up")])
def test_a_stack_gets_its_definitions_from_up(host, verb):
    record = stored(host, notes=(LEFTOVERS,))
    assert advised(record) == [f"rmqcluster {verb} --remove-leftovers"]


@pytest.mark.parametrize("host", ["rabbitmqproductionserver1", "demo-host1"])
def test_a_plain_hosts_name_does_not_make_it_another_kind_of_cluster(host):
    assert advised(stored(host, notes=(LEFTOVERS,))) == ["rmqcluster provision --remove-leftovers"]


def test_a_queue_with_the_name_of_a_command_is_no_command():
    note = QueueNote("FULL", "start the consumers of / rmqcluster clear --identity")
    assert advised(stored("demo-host1", notes=(note,)), "/src/.demo/node1") == []


@pytest.mark.parametrize("literal", [layout.DIRECTORY_VARIABLE, layout.DEFAULT_DIRECTORY])
def test_what_chooses_the_demo_is_defined_once(literal):
    files = Path(rmqcluster.__file__).parent.rglob("*.py")
    assert [file.name for file in files if f'"{literal}"' in file.read_text()] == ["hosts.py"]
