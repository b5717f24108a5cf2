"""TLS through the command `up`, on the in-memory Swarm."""

# ruff: noqa: F811 - fixtures
import io
import shutil
import subprocess
from contextlib import nullcontext
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.pki import issuing, local
from rmqcluster.deploy.pki.checks import check
from rmqcluster.deploy.pki.model import AuthorityStage, Leaf, PemFiles
from rmqcluster.deploy.swarm.deploy import report, tls
from rmqcluster.deploy.swarm.deploy.platform import Probe
from rmqcluster.deploy.swarm.project import tls_stages
from rmqcluster.deploy.swarm.project.wanted import Project
from tests.deploy.swarm.deploy.tls_rig import (
    BROKERS,
    NEEDED,
    here,
    operator,  # noqa: F401 - a fixture
    own,
)
from tests.deploy.swarm.deploy.up_rig import WholeSwarm, swarm  # noqa: F401
from tests.deploy.swarm.stack_places import GIVEN, add, assert_docker_takes, edit, made

pytestmark = pytest.mark.ci

LOCAL = Path("tls/fog")


def test_a_new_stack_has_only_tls_and_no_key_of_the_ca(operator):
    add(Path.cwd(), services="app: {image: app, secrets: [tls_ca]}")
    edit(Path("enabled_plugins"), "[", "[rabbitmq_stream,")
    operator.up(TLS="1", TASKS="1", PUBLISH="1", TLS_NAMES="mq.example.org, 192.0.2.7")
    there = operator.descriptions()
    stack = tls.settled(here(TASKS="1"), operator.swarm).render()

    assert operator.stages() == {"only"}
    assert {port["target"]: port["published"] for port in there["rabbitmq2"]["ports"]} == {
        5551: 5553,
        5671: 5670,
        15671: 15670,
        15681: 15681,
    }
    assert there["app"]["names"]["tls_ca"] == there["redis"]["names"]["tls_ca"]
    assert [port["target"] for port in there["redis"]["ports"]] == [6380]
    assert [one for one in there["worker-small"]["secrets"] if "tls" in one] == ["tls_ca"]
    assert {Path(one["file"]).name for one in stack["secrets"].values() if "file" in one} == {
        *("ca.pem", "broker.pem", "redis.pem", "postgres.pem")
    }
    names = ("rabbitmq7", "rabbitmq", "manager1", "10.0.0.1", "mq.example.org", "192.0.2.7")
    check(PemFiles(LOCAL / "ca.pem", LOCAL / "broker.pem", LOCAL / "broker.pem"), Leaf("", names, is_client=True))
    assert "up to date" in operator.up()


@pytest.mark.slow
def test_on_and_off_take_two_changes_each_and_no_port_closes_early(operator, monkeypatch):
    operator.up(TASKS="1")
    plain, deploy = operator.descriptions(), WholeSwarm.deploy
    assert not Path("tls").exists()
    monkeypatch.setattr(WholeSwarm, "deploy", lambda *given: (deploy(*given), operator.assert_all_can_talk()))

    for value, stage, words, is_outage in (
        ("1", "both", "TLS on, change 1 of 2", False),
        ("1", "only", "TLS on, change 2 of 2", True),
        ("0", "unused", "TLS off, change 1 of 2", True),
        ("0", "off", "TLS off, change 2 of 2", False),
    ):
        said = operator.up(TLS=value)

        assert operator.stages() == {stage}
        assert words in said
        assert ("[an outage]" in said) == is_outage
    assert operator.descriptions() == plain


def test_both_stays_and_closing_needs_consent(operator, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    operator.up(TLS="both")
    assert "up to date" in operator.up()

    assert "This needs your consent (an outage" in operator.run("up", TLS="1")[2]
    assert "change 2 of 2" in operator.run("up", "--plan")[1]
    assert "cannot change at once" in operator.run("up", "--yes", REDIS_PASS="another-password")[2]
    assert operator.swarm.changes == []


@pytest.mark.slow
@pytest.mark.parametrize("done", [1, 4])
@pytest.mark.parametrize(("before", "after", "stage"), [("0", "1", "both"), ("both", "0", "unused")])
def test_an_interrupted_first_change_is_finished_before_the_second(operator, monkeypatch, before, after, stage, done):
    operator.up(TLS=before, TASKS="1")
    deploy, left = WholeSwarm.deploy, iter(range(done - (stage == "unused")))

    def interrupted(*given):
        if next(left, None) is None:
            raise KeyboardInterrupt
        deploy(*given)

    with monkeypatch.context() as patch:
        patch.setattr(WholeSwarm, "deploy", interrupted)
        assert operator.run("up", "--yes", TLS=after)[0] != 0
    operator.up()

    assert operator.stages() == {stage}


def test_another_manager_makes_no_second_ca(operator):
    operator.up(TLS="1")
    shutil.rmtree("tls")

    assert "Copy the directory from the manager that deployed" in operator.refused()
    assert "Copy the directory from the manager that deployed" in operator.refused(TLS="0")
    assert not Path("tls").exists()
    local.ensure(LOCAL, [])
    assert "does not trust the CA" in operator.refused(TLS="1")


@pytest.mark.slow
def test_renewed_certificates_roll_and_an_old_copy_does_not_undo_that(operator, monkeypatch):
    operator.up(TLS="1")
    shutil.copytree("tls", "copy")
    monkeypatch.setattr(issuing, "LEAF_LIFE", issuing.LEAF_LIFE + timedelta(hours=1))
    tls.renew(here(), operator.swarm)

    assert "outage" not in operator.up()
    assert {f"deploy {name}" for name in (*BROKERS, "redis", "postgres")} < set(operator.swarm.changes)
    shutil.copytree("copy", "tls", dirs_exist_ok=True)
    assert "the members have newer certificates" in operator.refused()


@pytest.mark.slow
def test_members_whose_certificate_has_expired_restart_together(operator):
    operator.up(TLS="1")
    for name, one in operator.swarm.there.items():
        operator.swarm.there[name] = replace(
            one, labels={**one.labels, tls_stages.EXPIRES: "2001-01-01T00:00:00+00:00"}
        )
    tls.renew(here(), operator.swarm)

    assert "together: their certificate has expired" in operator.up()


def let_years_pass(monkeypatch, swarm, *, ca_expires):
    """Make the certificates expire. Members that have the old one cannot be asked, as on a real stack."""
    long_ago = "2001-01-01T00:00:00+00:00"
    with monkeypatch.context() as patch:
        patch.setattr(issuing, "LEAF_LIFE", timedelta(hours=-1))
        patch.setattr(issuing, "AUTHORITY_LIFE", timedelta(hours=-1))
        tls.renew(here(), swarm)
        if ca_expires:
            (LOCAL / local.CURRENT).write_bytes(issuing.new_authority().as_pem())
    for server in tls_stages.having_role(swarm.there, *tls_stages.SERVERS):
        swarm.there[server.name] = replace(server, labels={**server.labels, tls_stages.EXPIRES: long_ago})

    def invoke(_probe, *arguments):
        if any(swarm.there[name].labels[tls_stages.EXPIRES] == long_ago for name in ("redis", *BROKERS)):
            return Completed(69, b"", b"certificate has expired")
        return swarm.invoke(*arguments)

    monkeypatch.setattr(Probe, "invoke", invoke)


@pytest.mark.parametrize(
    ("command", "mode", "ca_expires"),
    [
        ("rotate certificates", "1", False),
        pytest.param("up", "1", True, marks=pytest.mark.slow),
        pytest.param("rotate ca", "both", True, marks=pytest.mark.slow),
    ],
)
def test_one_command_cures_an_expiry(operator, monkeypatch, command, mode, ca_expires):
    operator.up(TLS=mode)
    monkeypatch.setattr("rmqcluster.cli.swarm.rotate.place", lambda _: nullcontext(operator.swarm))
    old_bundle = (LOCAL / "ca.pem").read_text()
    let_years_pass(monkeypatch, operator.swarm, ca_expires=ca_expires)
    for refused in ("rotate cookie", "restart"):
        assert "the certificates have expired" in operator.run(*refused.split(), "--yes")[2]

    code, out, err = operator.run(*command.split(), "--yes")

    assert code == 0, err
    assert "together: their certificate has expired" in out
    assert ("Clients outside the stack have to trust" in out) == ca_expires
    assert (old_bundle not in (LOCAL / "ca.pem").read_text()) == ca_expires
    operator.up()
    assert operator.swarm.changes == []


@pytest.mark.slow
def test_the_replacement_of_an_expired_ca_goes_on_if_it_was_interrupted_before_the_clients(operator, monkeypatch):
    operator.up(TLS="1", TASKS="1")
    old_scheduler = operator.swarm.there["scheduler"]
    let_years_pass(monkeypatch, operator.swarm, ca_expires=True)
    operator.up()
    operator.swarm.there["scheduler"] = old_scheduler

    operator.up()

    assert operator.swarm.changes == ["deploy scheduler"]


@pytest.mark.slow
def test_a_new_ca_goes_on_only_when_the_stage_before_is_deployed(operator):
    operator.up(TLS="1")
    old = (LOCAL / "ca.pem").read_text()

    for stage in AuthorityStage:
        assert [tls.advance_authority(here(), operator.swarm) for _ in range(2)] == [stage, stage]
        assert "outage" not in operator.up()
    assert old not in (LOCAL / "ca.pem").read_text()


@pytest.mark.slow
def test_the_operators_ca_replaces_the_local_one_in_three_steps(operator):
    operator.up(TLS="1")
    files = own("company")
    Path("both.pem").write_text(Path(files["TLS_CA"]).read_text() + (LOCAL / "ca.pem").read_text())

    assert "in three steps" in operator.refused(**files)
    assert "does not trust the CA" in operator.refused(TLS_CA="both.pem")
    assert "trusted beside the local CA" in operator.up(TLS_CERT="", TLS_KEY="")
    assert "has now is not in" in operator.refused(**files)
    operator.up(TLS_CA="both.pem")
    operator.up(**files)
    assert "Until then keep TLS_CA" in operator.refused(TLS="0", **dict.fromkeys(files, ""))


def test_bad_files_and_settings_are_refused_before_any_change(operator):
    operator.up()
    good, other = own("good"), own("other", NEEDED[1:])

    assert "not valid for rabbitmq1." in operator.refused(TLS="1", **other)
    assert "does not belong" in operator.refused(**good | {"TLS_KEY": other["TLS_KEY"]})
    assert "Set TLS_KEY" in operator.refused(TLS_KEY="")
    assert "canary" not in operator.refused(TLS_KEY="-----BEGIN PRIVATE KEY-----canary")
    assert "not valid for mq.example.org." in operator.refused(**good, TLS_NAMES="mq.example.org")
    assert "give host names and IP addresses" in operator.refused(TLS_NAMES="https://mq")
    assert "not valid for rabbitmq4, rabbitmq5." in operator.refused(TLS_NAMES="", RMQCLUSTER_SIZE="5")
    assert "give 1, both or 0" in operator.refused(TLS="strict")


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("    user: postgres\n", "", "it needs `user: postgres`"),
        ('"/usr/local/etc/redis/start.sh"]', '"-c"]', "without sh -c"),
        ("    REDIS_HOST: redis\n", "    REDIS_HOST: redis\n    RMQCLUSTER_TLS_CA: /ca\n", "sets RMQCLUSTER_TLS_CA"),
    ],
)
def test_a_stack_file_that_cannot_follow_is_refused(operator, old, new, words):
    edit(Path("compose.yml"), old, new)

    assert words in operator.refused(TLS="1")


def test_settings_without_effect_are_named(operator):
    with Path(".env").open("a") as file:
        file.write("TLS_NAMES=mq\nRMQCLUSTER_TLS=only\nRABBITMQ1_AMQPS_PORT=1\nRABBITMQ2_TLS_CONSOLE_PORT=2\n")

    assert "TLS_NAMES: not used, TLS is off" in operator.run("up", "--plan")[2]
    said = operator.up(TLS="1", REDIS_HOST="cache.example.org")
    assert [line.split(": ")[1] for line in said.splitlines() if "not used" in line] == [
        *("RMQCLUSTER_TLS", "RABBITMQ1_AMQPS_PORT")
    ]
    assert "does not cover a Redis outside" in said
    assert "does not cover a Redis outside" not in operator.up(REDIS_TLS="1")
    assert operator.descriptions()["rabbitmq1"]["environment"]["REDIS_TLS"] == "1"


def test_printed_addresses_are_those_of_tls(operator):
    operator.up(TLS="both")
    there = operator.swarm.there
    there["rabbitmq1"] = replace(there["rabbitmq1"], ports={15672: 1, 15671: 2, 15681: 3})

    assert report.consoles(operator.swarm, "fog") == ["rabbitmq1  https://10.0.0.1:2/"]
    assert report.pages(operator.swarm, "fog") == ["page of rabbitmq1  https://10.0.0.1:3/"]
    assert operator.run("haproxy")[1].count(" track members/") == 6
    assert "5672" not in operator.run("haproxy", TLS="1")[1]


@pytest.mark.parametrize("released", [False, True])
def test_docker_takes_the_files_of_any_release(tmp_path, released):
    project = Project(made(tmp_path, released=released), {**GIVEN, "TLS": "1", "TASKS": "1", "PUBLISH": "1"})

    assert_docker_takes(tls.settled(project, WholeSwarm()).render(), tmp_path)


@pytest.mark.parametrize("rules", ["host mine all all md5\n", None])
def test_postgres_refuses_plain_before_its_own_rules(tmp_path, rules):
    stack = tls.settled(Project(made(tmp_path), {**GIVEN, "TLS": "1"}), WholeSwarm()).render()
    entrypoint = stack["services"]["postgres"]["entrypoint"]
    script = entrypoint[entrypoint.index("tls") - 1].replace("/tmp/", "./").replace("/run/secrets", ".")
    (tmp_path / "tls_postgres_key").write_text("key")
    (tmp_path / "data").mkdir()
    if rules:
        (tmp_path / "data/pg_hba.conf").write_text(rules)

    command = ["/bin/sh", "-c", script, "tls", "/bin/cat", "pg_hba.conf"]
    said = subprocess.check_output(command, cwd=tmp_path, env={"PGDATA": "data"}, text=True)

    assert said.startswith("hostnossl all all all reject\nhostnossl replication all all reject\n")
    assert said.endswith(rules or "host all all all scram-sha-256\n")
    assert (tmp_path / "tls.key").stat().st_mode & 0o777 == 0o600
