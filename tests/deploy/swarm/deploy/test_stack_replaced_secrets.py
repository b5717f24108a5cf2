"""Files from before a rotation, as a second manager has them."""

import io
import json
import shutil
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.compose.stack_label import RENDERED_LABEL
from rmqcluster.deploy.swarm.deploy import acts, deployment, replaced_secrets
from rmqcluster.deploy.swarm.deploy.platform import SwarmPlatform
from rmqcluster.deploy.swarm.deploy.replaced_secrets import ServiceSecrets, compared
from tests.deploy.swarm.deploy.rotation_rig import CA, ENV, killed, stack, with_tls  # noqa: F401 - fixtures
from tests.deploy.swarm.deploy.up_rig import running, swarm  # noqa: F401 - fixtures
from tests.deploy.swarm.stack_places import GIVEN, edit
from tests.support.engine_server import TEMPLATE

pytestmark = pytest.mark.ci

# ruff: noqa: F811
RECORD, REFUSED = "replaced.fog", "--yes does not put back secrets that were rotated out"


def rotated(run, stack, *names):
    """Leaves the `.env` from before."""
    old = ENV.read_text()
    code, _, err = run("rotate", *names)
    assert code == 0, err
    ENV.write_text(old)
    stack.changes.clear()


def down(stack):
    for removed in (stack.there, stack.running, stack.known_secrets, stack.changes):
        removed.clear()
    stack.remove_configs(list(stack.configs("fog")))


def test_every_kind_is_recognised_and_no_script_puts_it_back(stack, run):
    rotated(run, stack, "--all")
    names = sorted(name for name in GIVEN if name.endswith(("_PASS", "_COOKIE", "_TOKEN")))
    before = ENV.read_text()

    (warning, *_) = json.loads(run("up", "--plan", "--json")[1])["warnings"][-3:]
    assert {"MQ_ADMIN_PASS", "REDIS_PASS", "POSTGRES_PASS", "RABBITMQ_ERLANG_COOKIE"} <= {*names}
    assert [name for name in names if name not in warning] == []
    for words in (["up"], ["scale", "5"], ["rotate", "cookie"]):
        code, _, err = run(*words, "--yes")
        assert (code, set(stack.changes), ENV.read_text()) == (1, {"switch-cookie --plan"}, before)
        assert REFUSED in err
    assert not any(GIVEN[name] in repr(stack.stored[RECORD]) for name in names)


def test_the_operator_is_asked_and_may_go_back(stack, run, monkeypatch):
    rotated(run, stack, "MQ_ADMIN_PASS")
    monkeypatch.setattr("sys.stdin", io.StringIO("n\ny\n"))

    code, _, err = run("up")
    assert (code, stack.changes) == (1, [])
    assert "Put back what was rotated out (MQ_ADMIN_PASS)? [y/N]" in err

    assert run("up")[0] == 0
    assert "deploy rabbitmq1" in stack.changes
    assert "rotated out" not in run("up", "--yes")[1]


def test_an_edit_counts_as_a_rotation_also_long_ago_and_after_down(stack, run):
    old, values = ENV.read_text(), (GIVEN["MQ_ADMIN_PASS"], "second-password", "third-password")
    for before, after in pairwise(values):
        edit(ENV, f"MQ_ADMIN_PASS={before}", f"MQ_ADMIN_PASS={after}")
        assert run("up", "--yes")[0] == 0
    ENV.write_text(old)
    down(stack)

    assert REFUSED in run("up", "--yes")[2]
    assert stack.changes == []
    assert run("up", "--yes", "--reuse-secrets")[0] == 0


def test_a_rotation_that_was_cut_short_continues_but_is_not_undone(stack, run, killed):
    old = ENV.read_text()
    killed(deployment, "finish", "rotate", "accounts")
    new = ENV.read_text()

    ENV.write_text(old)
    assert REFUSED in run("up", "--yes")[2]
    ENV.write_text(new)
    assert run("up", "--yes")[0] == 0


def test_nothing_is_recorded_until_a_secret_is_replaced(stack, run, killed):
    assert RECORD not in stack.stored
    killed(SwarmPlatform, "deploy", "rotate", "MQ_ADMIN_PASS")
    assert len(stack.stored[RECORD]["Spec"]["Labels"]) == 1


def test_the_rotation_of_an_earlier_release_is_seen_in_swarms_history(stack, run):
    labels = {name: service.labels for name, service in stack.there.items()}
    rotated(run, stack, "MQ_ADMIN_PASS")
    del stack.stored[RECORD]
    stack.there |= {name: replace(service, previous_labels=labels[name]) for name, service in stack.there.items()}

    assert REFUSED in run("up", "--yes")[2]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "changes"), [("certificates", 1), ("ca", 3)])
def test_old_keys_and_authorities_are_recognised(with_tls, stack, run, name, changes):
    shutil.copytree(CA.parent, "old")
    for _ in range(changes):
        assert run("rotate", name)[0] == 0
    shutil.rmtree(CA.parent)
    Path("old").rename(CA.parent)
    down(stack)

    assert f"{REFUSED} ({name}" in run("up", "--yes")[2]


@pytest.mark.slow
def test_no_certificate_is_issued_before_the_refusal(with_tls, stack, run):
    rotated(run, stack, "MQ_ADMIN_PASS")
    files = {path: path.read_bytes() for path in CA.parent.iterdir()}

    assert REFUSED in run("rotate", "certificates", "--yes")[2]
    assert {path: path.read_bytes() for path in CA.parent.iterdir()} == files


def held(now, *before):
    return ServiceSecrets({"key": frozenset({now})}, {"key": frozenset(before)})


@pytest.mark.parametrize(
    ("services", "recorded", "arriving", "returns"),
    [
        ([held("b")], [], [], False),
        ([held("c", "b", "a")], [], [], True),
        ([held("a", "b"), held("b", "b")], ["b"], [], False),  # half way to it
        ([held("b", "a"), held("b")], [], ["NAME"], False),  # the first member was rolled back
        ([held("b"), held("a")], ["a"], [], True),  # half way from it
        ([held("a"), held("a")], ["a"], [], False),  # the rotation reached no service
        ([], ["a"], [], True),
    ],
)
def test_what_counts_as_going_back(services, recorded, arriving, returns):
    wanted, names = {"key": frozenset("a")}, {"key": "NAME"}

    history = compared(wanted, names, services, dict.fromkeys(recorded, ""), set(arriving))

    assert history.returning == (("NAME",) if returns else ())
    assert history.replaced == {*recorded, *(v for one in services for v in one.now["key"] | one.before["key"])} - {"a"}


def test_the_engine_reports_swarms_history(server, engine):
    mount = {"File": {"Name": "mq_admin_pass"}, "SecretName": "fog_mq_admin_pass_1"}
    spec = {"Name": "fog_rabbitmq1", "TaskTemplate": TEMPLATE}
    service = {"ID": "s", "Version": {"Index": 1}, "Spec": spec, "PreviousSpec": {"Labels": {"a": "b"}}}
    server.answers["GET /services"] = 200, [service]
    server.answers["GET /tasks"] = 200, [{"ID": "t", "Spec": {"ContainerSpec": {"Secrets": [mount]}}}]

    (read,) = engine.services("fog").values()

    assert read.previous_labels == {"a": "b"}
    assert replaced_secrets._held(engine, read).before == {"mq_admin_pass": {"fog_mq_admin_pass_1"}}


def test_clean_removes_the_record(deployed, run, monkeypatch):
    monkeypatch.setattr(acts, "down", lambda *_: None)
    monkeypatch.setattr(acts, "remove_volumes", lambda *_: True)
    deployed.answers["GET /configs"] = 200, [{"ID": "r1", "Spec": {"Name": RECORD}}]
    deployed.answers["DELETE /configs/r1"] = 200, {}

    assert run("clean", "--name", "fog", **deployed.environment)[0] == 0
    assert deployed.changes == ["DELETE /configs/r1"]


@pytest.mark.parametrize("labels", [{}, {RENDERED_LABEL: "{"}, {RENDERED_LABEL: "{}"}])
def test_the_tasks_tell_the_secrets_of_a_service_whose_label_cannot_be_read(server, engine, labels):
    def task(version, wanted):
        mount = {"File": {"Name": "key"}, "SecretName": version}
        return {"ID": version, "DesiredState": wanted, "Spec": {"ContainerSpec": {"Secrets": [mount]}}}

    spec = {"Name": "fog_rabbitmq1", "Labels": labels, "TaskTemplate": TEMPLATE}
    server.answers["GET /services"] = 200, [{"ID": "s", "Version": {"Index": 1}, "Spec": spec}]
    server.answers["GET /tasks"] = 200, [task("a", "shutdown"), task("b", "running")]
    services = [replaced_secrets._held(engine, service) for service in engine.services("fog").values()]

    back, same = (compared({"key": frozenset(version)}, {"key": "NAME"}, services, {}, set()) for version in "ab")

    assert (back.returning, back.replaced) == (("NAME",), {"b"})
    assert (same.returning, same.replaced) == ((), {"a"})
