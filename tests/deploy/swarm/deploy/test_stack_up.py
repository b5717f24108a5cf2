"""The command `up` on the in-memory Swarm: what it refuses before it changes anything."""

# ruff: noqa: F811 - fixtures
import io
import subprocess
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.base.process.programs import Completed
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.cli.swarm import changes as swarm_changes
from rmqcluster.cli.swarm import opening
from rmqcluster.cluster.core.model import Marker, Stage
from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.swarm.deploy import health, reclaim
from rmqcluster.deploy.swarm.engine import containers, volume_files
from rmqcluster.deploy.swarm.images import image_facts
from tests.deploy.swarm.deploy.up_rig import (
    WholeSwarm,
    running,  # noqa: F401 - a fixture
    swarm,  # noqa: F401 - a fixture
)
from tests.deploy.swarm.stack_fakes import node
from tests.deploy.swarm.stack_places import add, edit
from tests.support.printed_lines import closing

pytestmark = pytest.mark.ci


@pytest.fixture
def stopped(swarm, tmp_path, monkeypatch):
    """After `down`, with a volume on which 4.4.5 has served. The probe's script runs in a shell here."""
    volume = swarm.volumes["fog_rabbitmq1_data"] = tmp_path / "volume"
    environment = {"RABBITMQ_MNESIA_BASE": f"{volume}/mnesia", "RABBITMQ_ERLANG_COOKIE": "x" * 20}
    disk = DataVolume(load(environment, None, hostname="rabbitmq1"))
    disk.state_dir.mkdir(parents=True)
    disk.write_marker(Marker("cluster", Stage.MEMBER, 1, version="4.4.5"))

    def probe(engine, image, script, mounts):
        script = script.replace("/volume", str(swarm.volumes[mounts[0]["Source"]]))
        return dict(line.split("=", 1) for line in subprocess.check_output(["sh", "-c", script], text=True).split())

    monkeypatch.setattr(image_facts, "_probe", probe)
    return swarm


@pytest.mark.parametrize("words", [("up",), ("restart", "--yes")])
def test_a_change_that_ends_degraded_says_why(running, run, monkeypatch, words):
    """Every line of the health report may say healthy all the same."""
    status = {"reasons": ["the queues were last inspected 1m01s ago"]}
    monkeypatch.setattr(health, "health_report", lambda *_: (1, ""))
    monkeypatch.setattr(swarm_changes, "SETTLE_SECONDS", 0.01)
    monkeypatch.setattr(WholeSwarm, "status", lambda _: status, raising=False)

    code, out, _ = run(*words)
    assert code == 1
    assert "The cluster is degraded:\n  the queues were last inspected 1m01s ago\nSee what to do:\n    " in out


@pytest.mark.parametrize(("words", "code"), [(("restart", "--yes"), 0), (("up",), 1)])
def test_a_change_outwaits_a_moment_of_degradation(running, run, monkeypatch, words, code):
    """An `up` that has changed nothing reports at once."""
    reports = [(1, "first report"), (1, "second report"), (0, "third report")]
    monkeypatch.setattr(health, "health_report", lambda *_: reports.pop(0))
    monkeypatch.setattr(health, "POLL_SECONDS", 0.001)
    monkeypatch.setattr(WholeSwarm, "status", lambda _: None, raising=False)

    ended, out, _ = run(*words)
    assert ended == code
    assert [line for line in out.splitlines() if line.endswith(" report")] == [
        "first report" if code else "third report"
    ]


def test_an_older_patch_release_after_down_needs_consent(stopped, run, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO())
    stopped.version = "4.4.4"

    code, out, _ = run("up")
    assert (code, stopped.changes) == (1, [])
    assert "RabbitMQ 4.4.4 is older than 4.4.5, which rabbitmq1 had" in out
    assert run("up", "--yes")[0] == 0


@pytest.mark.parametrize("version", ["4.4.5", "4.4.10"])
def test_the_same_or_a_later_release_after_down_starts_unasked(stopped, run, version):
    stopped.version = version
    code, out, _ = run("up")

    assert code == 0
    assert "warning" not in out


def test_volumes_that_cannot_be_read_from_here_are_said_to_be_unchecked(swarm, run):
    assert "warning" not in run("up", "--plan")[1]  # this host would have them

    swarm.hosts = (node("manager1"), node("manager2", labels={"here": "yes"}))
    places = {f"{name}_PLACEMENT": "node.labels.here == yes" for name in ("RABBITMQ1", "RABBITMQ2", "RABBITMQ3")}
    code, out, err = run("up", "--plan", SINGLE_HOST="", POSTGRES="no", **places)
    assert code == 0, err
    assert "warning: no member tells its version" in out


def test_an_address_of_the_stacks_own_server_does_not_remove_it(running, run, monkeypatch):
    running.publish("postgres", 5432)
    running.publish("redis", 6379)
    for name, value in (
        ("POSTGRES_HOST", "manager1"),
        ("POSTGRES_HOST", "Manager1.example.org"),
        ("RMQCLUSTER_DATABASE_URL", "postgresql://u:canary@10.0.0.1/tasks"),
        ("REDIS_HOST", "10.0.0.1"),
    ):
        code, _, err = run("--stack", ".", "up", "--yes", **{name: value})
        monkeypatch.delenv(name)

        assert (code, running.changes) == (78, [])
        assert f"{name} names the stack's own" in err
        assert "canary" not in err


def test_a_server_elsewhere_replaces_the_stacks_own(running, run):
    running.publish("postgres", 5432)

    assert run("up", POSTGRES_HOST="10.9.9.9")[0] == 0
    assert running.changes[-1] == "remove postgres"


def test_what_is_external_has_to_be_there_before_anything_is_deployed(swarm, run):
    place = Path.cwd()
    app = "app: {image: app, secrets: [key], configs: [page], networks: [edge]}"
    add(place, services=app, secrets="key: {external: true}", networks="edge: {external: {name: outer}}")
    add(place, configs="page: {external: true, name: index}")
    swarm.known_secrets.add("key-of-another")

    code, _, err = run("up")
    assert (code, swarm.changes) == (78, [])
    assert [line.rpartition("Type:  ")[2] for line in err.splitlines() if "Type:" in line] == [
        *("docker secret create key FILE", "docker config create index FILE"),
        "docker network create --driver overlay outer",
    ]

    swarm.known_secrets.add("key")
    swarm.api.create_config("index", b"text", {})
    swarm.other_networks.add("outer")
    assert run("up", "--plan")[0] == 0


def test_a_plan_shows_no_secret_of_a_file(running, run):
    lines = (
        "auth_oauth2.discovery_endpoint_params.appid = canary",
        "management.headers.authorization = canary",
        "auth_oauth2.issuer = https://user:canary@example.org",
        "channel_max = 100 # canary",
        "ssl_options.password = '''\ncanary==\n'''",
    )
    with Path("rabbitmq.conf").open("ab") as file:
        file.write("\n".join([*lines, "# caf\xe9\n"]).encode())
    with Path("postgresql.conf").open("a") as file:
        file.write("primary_conninfo = 'host=db password=canary'\n")

    for options in ((), ("--json",)):
        code, out, err = run("up", "--plan", *options)
        assert code == 0, err
        assert "canary" not in out + err
        assert "auth_oauth2.discovery_endpoint_params.appid changed" in out
        assert "channel_max 2047 -> 100" in out


@pytest.mark.parametrize(("answer", "code"), [(0, 0), (1, 1), (None, 1)])
def test_a_member_starts_on_an_external_volume_only_if_it_is_confirmed_free(swarm, run, monkeypatch, answer, code):
    asked = []

    def on_hosts(engine, stack, image, argv, seconds, only):
        asked.append(argv[-1])
        return {} if answer is None else {only[0]: Completed(answer, b"", b"")}

    monkeypatch.setattr(containers, "on_hosts", on_hosts)
    edit(Path("compose.yml"), "  rabbitmq2_data:\n", "  rabbitmq2_data: {external: true, name: old}\n")

    found, _, err = run("up")

    assert (found, "external volume old of rabbitmq2" in err, not swarm.changes) == (code, bool(code), bool(code))
    run("up")
    assert asked == ["old"] * (1 + code)


def test_old_volumes_are_reclaimed_only_with_the_option(swarm, run, monkeypatch):
    cookie = "the-cookie-of-the-lost-file"
    monkeypatch.setattr(volume_files, "read", lambda *_: cookie.encode())
    monkeypatch.setattr(reclaim, "reset_postgres_password", lambda *_: swarm.changes.append("new password"))
    before = Path(".env").read_text()

    assert "up --reclaim-volumes" in run("up", "--yes")[2]
    assert "fog_rabbitmq3_data on manager1" in run("up", "--reclaim-volumes", "--plan")[1]
    assert (swarm.changes, Path(".env").read_text()) == ([], before)

    code, out, err = run("up", "--reclaim-volumes")
    assert (code, swarm.changes[:2]) == (0, ["deploy postgres", "new password"])
    assert f"RABBITMQ_ERLANG_COOKIE={cookie}\n" in Path(".env").read_text()
    assert cookie not in out + err
    assert "up to date" in run("up", "--plan")[1]


def test_volumes_of_another_size_are_not_reclaimed(swarm, run, monkeypatch):
    def read(*arguments):
        return b'{"members": ["rabbit@rabbitmq5"]}' if "marker" in arguments[-1][0] else b"the-cookie-of-the-lost-file"

    monkeypatch.setattr(volume_files, "read", read)
    before = Path(".env").read_text()
    assert "Set RMQCLUSTER_SIZE=5" in run("up", "--reclaim-volumes", "--yes")[2]
    assert (swarm.changes, Path(".env").read_text()) == ([], before)


def test_render_shows_the_ports_of_a_larger_stack_before_it_is_scaled(running, run, monkeypatch):
    monkeypatch.setattr(opening, "place", lambda _: nullcontext(running))

    ports_of_three = run("render")[1].count('"published"')

    assert run("render", RMQCLUSTER_SIZE="5")[1].count('"published"') == ports_of_three + 2
    assert running.changes == []


@pytest.mark.parametrize(
    ("words", "may_fill", "code"), [(("up",), False, 0), (("up",), True, 1), (("restart", "--yes"), False, 0)]
)
def test_a_full_queue_fails_only_the_change_that_may_have_caused_it(running, run, monkeypatch, words, may_fill, code):
    survey, plan = Observer.survey, Observer.plan
    definitions = DefinitionsPlan(may_fill_queues=may_fill)
    monkeypatch.setattr(Observer, "survey", lambda *given: replace(survey(*given), full_queues="FULL: /fog orders"))
    monkeypatch.setattr(Observer, "plan", lambda observer: replace(plan(observer), definitions=definitions))
    monkeypatch.setattr(health, "health_report", lambda *options: (int("--ignore-full-queues" not in options), ""))
    monkeypatch.setattr(WholeSwarm, "status", lambda _: {"reasons": ["FULL: /fog orders"]}, raising=False)

    ended, out, _ = run(*words)
    assert (ended, "FULL: /fog orders" in out) == (code, True)


@pytest.mark.parametrize(("release", "code"), [("0.18.2", 78), ("0.19.0", 0), (None, 0)])
def test_an_image_that_is_too_old_is_not_deployed(swarm, run, monkeypatch, release, code):
    monkeypatch.setattr(image_facts, "inspect", lambda *_: image_facts.ImageFacts("4.4.5", release=release))

    found, _, err = run("up")

    assert (found, "too old to deploy" in err, not swarm.changes) == (code, bool(code), bool(code))


def test_up_of_a_healthy_stack_prints_the_verdict_and_warnings_in_place_of_the_report(running, run, monkeypatch):
    warnings = "warnings: 1 (backlog). See: rmqcluster status"
    monkeypatch.setattr(health, "health_report", lambda *_: (0, f"Service Health\nredis: healthy\n{warnings}"))

    assert closing(run("up")[1]) == ["HEALTHY  stack fog is up. See: rmqcluster status", warnings]
