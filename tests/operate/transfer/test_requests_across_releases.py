"""Requests between a command line and a stack of different releases, with a real broker.

A stand-in for `docker exec` runs the stack's release beside that broker.
"""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from rmqcluster.broker.http import api_path
from rmqcluster.cli import main
from rmqcluster.operate.targets.local import HostsTarget
from rmqcluster.operate.targets.requests import ContentsRequest
from tests.operate.transfer.transfer_rig import ODD, essence, numbered
from tests.support import releases
from tests.support.common import PATIENCE_SECONDS
from tests.support.engine_server import HERE, TEMPLATE, engine_server

pytestmark = [pytest.mark.broker, pytest.mark.slow]
THIS = "this"
RELEASES = (THIS, releases.PREVIOUS)
PAIRS = [*((THIS, stack) for stack in RELEASES), (releases.PREVIOUS, THIS)]


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    return {THIS: releases.ROOT, releases.PREVIOUS: releases.unpack(releases.PREVIOUS, tmp_path_factory.mktemp("old"))}


@pytest.fixture
def between(place, sources, tmp_path_factory):
    """Gives the command line of one release, against a stack of another."""
    tools = tmp_path_factory.mktemp("tools")
    (tools / "password").write_text(place.cluster.secret("admin"))
    path = f"{tools}:{Path(sys.executable).parent}:{os.environ['PATH']}"

    def connect(own, stack):
        inside = {name: value for name, value in place.cluster.environment(1).items() if name != "MQ_ADMIN_PASS"}
        inside |= {"PATH": path, "PYTHONPATH": sources[stack], "MQ_ADMIN_PASS_FILE": tools / "password"}
        variables = shlex.join(f"{name}={value}" for name, value in inside.items())
        (tools / "docker").write_text(f'#!/bin/sh\nshift 3\ncd {tools}\nexec env -i {variables} "$@"\n')
        (tools / "docker").chmod(0o755)
        outside = {**engine.environment, "PATH": path, "PYTHONPATH": str(sources[own])}
        program = [sys.executable, "-m", "rmqcluster", "--stack", "fog"]

        def run(*words, typed="", **more):
            done = subprocess.run(
                [*program, *words],
                env=outside | more,
                input=typed,
                capture_output=True,
                text=True,
                timeout=2 * PATIENCE_SECONDS,
                check=False,
            )
            return done.returncode, done.stdout, done.stderr

        return run

    with engine_server(tools) as engine:
        spec = {"Name": "fog_rabbitmq1", "TaskTemplate": TEMPLATE, "Labels": {}}
        engine.answers |= {
            "GET /services": (200, [{"ID": "id", "Version": {"Index": 1}, "Spec": spec}]),
            "GET /containers/json": (200, [{"Id": HERE}]),
        }
        yield connect


@pytest.mark.parametrize(("own", "stack"), PAIRS)
def test_messages_and_definitions_go_to_this_host_and_back(place, between, own, stack):
    run = between(own, stack)
    place.queue("a", messages=[*numbered(1200), *ODD])

    assert run("messages", "export", "a", "a.jsonl", "--remove")[:2] == (0, "moved 1,203 messages of a to a.jsonl\n")
    assert run("backup", "b.zip", "--only", "definitions")[0] == 0
    assert place.channel.queue_delete("a").method.message_count == 0
    assert run("restore", "b.zip", "--yes")[0] == 0
    assert run("messages", "import", "a", "a.jsonl")[:2] == (0, "published 1,203 messages to a\n")

    assert essence(place.as_delivered("a")) == essence([*numbered(1200), *ODD])


@pytest.mark.parametrize(("own", "stack"), PAIRS)
def test_an_error_keeps_its_exit_code_and_advises_a_command_for_this_shell(between, own, stack):
    code, _, err = between(own, stack)("migrate", "--abort")

    assert (code, "Begin one:  rmqcluster --stack fog migrate --from URL --plan" in err) == (64, True), err


def admit_administrator(place):
    rights = dict.fromkeys(("configure", "write", "read"), ".*")
    place.admin.send("PUT", api_path("permissions", place.vhost, "admin"), rights)


@pytest.mark.parametrize("stack", RELEASES)
def test_a_purge_deletes_only_after_a_yes(place, between, stack):
    run = between(THIS, stack)
    admit_administrator(place)
    place.queue("a", messages=numbered(3))
    place.queue("log", {"x-queue-type": "stream"})

    plan = json.loads(run("purge", "--plan", "--json")[1])
    outcomes = {entry["name"]: entry["outcome"] for entry in plan["queues"] if entry["vhost"] == place.vhost}
    assert (plan["outcome"], outcomes) == ("planned", {"a": "planned", "log": "left_alone"})
    code, out, err = run("purge", "--all", typed="n\n")
    assert (code, out.strip(), "Cluster: stack fog. This deletes" in err, place.count("a")) == (1, "", True, 3)

    code, out, _ = run("purge", "--all", typed="y\n")
    assert (code, f"{place.vhost} a: purged" in out, place.count("a")) == (0, True, 0), out
    done = json.loads(run("purge", "--all", "--yes", "--json")[1])
    assert (done["outcome"], bool(done["queues"])) == ("done", True)


def test_plain_hosts_are_purged_as_far_as_the_administrator_has_rights(place, capsys):
    place.queue("a", messages=numbered(3))

    assert main.run(["purge", "--all", "--yes", "--json"]) == 1
    result = json.loads(capsys.readouterr().out)
    failures = [(entry["name"], entry["error"]) for entry in result["queues"] if entry["outcome"] == "failed"]
    assert (result["outcome"], failures, place.count("a")) == ("incomplete", [("a", "HTTP 401")], 3)

    admit_administrator(place)
    assert main.run(["purge", "--all", "--yes"]) == 0, capsys.readouterr()
    assert place.count("a") == 0


def test_the_contents_name_queues_and_permissions(place):
    place.queue("a")

    text = HostsTarget().ask(ContentsRequest())["text"]

    assert (f"{place.vhost} a " in text, "\n\nUSER" in text, "tester" in text) == (True, True, True)
