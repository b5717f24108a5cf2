"""The command `rotate` on the in-memory Swarm."""

# ruff: noqa: F811 - fixtures
import io
import re
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.cli.swarm import changes as swarm_changes
from rmqcluster.cli.swarm.changes import _say_addresses
from rmqcluster.deploy.rollout.survey import Survey
from rmqcluster.deploy.swarm.deploy import credentials, deployment
from rmqcluster.deploy.swarm.deploy.platform import Probe, SwarmPlatform
from rmqcluster.deploy.swarm.project import environment
from tests.deploy.swarm.deploy.rotation_rig import (
    CA,
    ENV,
    PREVIOUS,
    killed,  # noqa: F401 - a fixture
    stack,  # noqa: F401 - a fixture
    with_tls,  # noqa: F401 - a fixture
)
from tests.deploy.swarm.deploy.tls_rig import own
from tests.deploy.swarm.deploy.up_rig import running, swarm  # noqa: F401 - fixtures
from tests.deploy.swarm.stack_places import GIVEN, edit

pytestmark = pytest.mark.ci

COMPOSE, COOKIE = Path("compose.yml"), "RABBITMQ_ERLANG_COOKIE"


def changed(before):
    return sorted(name for name, value in environment.read(ENV, {}).items() if before.get(name) != value)


def test_only_the_named_secrets_change_and_a_plan_changes_none(stack, run):
    before = environment.read(ENV, {})
    code, out, _ = run("rotate", "redis", "MQ_ADMIN_PASS", "--plan")
    assert (code, changed(before), stack.changes) == (0, [], [])
    assert "secret MQ_ADMIN_PASS: changed" in out

    code, out, _ = run("rotate", "redis", "MQ_ADMIN_PASS")

    assert (code, changed(before)) == (0, ["MQ_ADMIN_PASS", "REDIS_ADMIN_PASS", "REDIS_PASS"])
    assert (stack.changes[0], stack.changes[-1]) == ("teach redis", "deploy redis")
    assert not any(environment.read(ENV, {})[name] in out for name in changed(before))
    assert not PREVIOUS.exists()


def test_a_killed_rotation_continues_with_its_values(with_tls, stack, run, killed):
    old = ENV.read_text()
    killed(credentials, "set_in_postgres", "rotate", "--all")
    new, files = ENV.read_text(), {path: path.read_bytes() for path in CA.parent.iterdir()}
    assert (PREVIOUS.read_text(), PREVIOUS.stat().st_mode & 0o777) == (old, 0o600)
    stack.changes.clear()

    code, out, _ = run("rotate", "--all")

    assert (code, stack.changes) == (0, ["teach redis", "teach postgres", "deploy postgres", "deploy redis"])
    assert "continuing" in out
    assert ENV.read_text() == new != old
    assert {path: path.read_bytes() for path in CA.parent.iterdir()} == files


def test_the_ca_is_replaced_one_change_at_a_time(with_tls, stack, run):
    bundles = [CA.read_text()]
    for words in ("Change 1 of 3 is done", "Change 2 of 3 is done", "Done."):
        stack.changes.clear()
        code, out, err = run("rotate", "ca")
        assert code == 0, err
        assert words in out
        assert "deploy rabbitmq1" in stack.changes
        bundles.append(CA.read_text())

    assert [one.count("BEGIN CERTIFICATE") for one in bundles] == [1, 2, 2, 1]
    assert bundles[0] != bundles[-1]


def test_what_the_file_does_not_decide_is_refused(stack, run, monkeypatch):
    before = environment.read(ENV, {})
    assert "TLS is off" in run("rotate", "certificates")[2]
    monkeypatch.setenv("MQ_ADMIN_PASS", before["MQ_ADMIN_PASS"])

    assert "MQ_ADMIN_PASS is set in the environment" in run("rotate", "--all")[2]
    assert (changed(before), stack.changes) == ([], [])


def test_a_rotation_is_unfinished_until_its_very_end_whatever_runs_in_between(stack, run, killed):
    killed(deployment, "finish", "rotate", "postgres")
    values = ENV.read_text()
    assert run("restart", "--yes")[0] == 0

    assert run("rotate", "postgres")[0] == 0

    assert (ENV.read_text(), PREVIOUS.exists()) == (values, False)
    assert run("rotate", "postgres")[0] == 0
    assert ENV.read_text() != values


def test_an_outdated_file_neither_continues_a_rotation_nor_undoes_it_unasked(stack, run, killed, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO())
    old = ENV.read_text()
    (cookie,) = (name for name in stack.known_secrets if "cookie" in name)
    killed(SwarmPlatform, "deploy", "rotate", "cookie", "postgres")
    ENV.write_text(old)

    assert "has other values for POSTGRES_PASS, RABBITMQ_ERLANG_COOKIE" in run("rotate", "cookie", "postgres")[2]
    assert (run("up")[0], stack.changes) == (1, [])
    assert run("up", "--yes")[0] == 0
    assert {f"switch-cookie /run/secrets/{cookie}", "teach postgres"} <= set(stack.changes)

    assert run("rotate", "cookie")[0] == 0
    ENV.write_text(old)
    code, out, _ = run("up")
    assert (code, "[replaces a secret]" in out) == (1, True)


def test_the_old_secrets_are_kept_while_postgres_refuses_the_new_ones(stack, run, killed):
    killed(credentials, "set_in_postgres", "rotate", "postgres")
    for removed_by_down in (stack.there, stack.running, stack.known_secrets, stack.stored):
        removed_by_down.clear()
    stack.logged_in = Completed(2, b"", b"password authentication failed")

    for _ in range(2):
        assert f"before the last rotation are in {PREVIOUS.absolute()}" in run("up")[2]
    assert PREVIOUS.exists()


@pytest.mark.slow
def test_a_repeated_command_does_not_advance_the_ca(with_tls, stack, run, killed):
    for words in ("Change 1 of 3 is done", "Change 2 of 3 is done", "Done."):
        killed(deployment, "finish", "rotate", "ca")
        assert words in run("rotate", "ca")[1]
        assert stack.changes == []

    killed(SwarmPlatform, "deploy", "rotate", "certificates")
    assert "the rotation of certificates is unfinished" in run("rotate", "ca")[2]


def test_a_refused_rotation_leaves_the_certificates(stack, run):
    assert run("up", TLS="1")[0] == 0
    files = {path: path.read_bytes() for path in CA.parent.iterdir()}

    assert "nothing was changed" in run("rotate", "--all")[2]
    assert {path: path.read_bytes() for path in CA.parent.iterdir()} == files


@pytest.mark.parametrize(
    ("code", "words", "is_retried"),
    [
        (78, "RABBITMQ_ERLANG_COOKIE: required", False),
        (1, "rabbit@rabbitmq2 did not take the new cookie", True),
        (75, "rabbit@rabbitmq2 cannot be reached", True),
    ],
)
def test_a_switch_is_tried_again_unless_it_is_refused(stack, run, monkeypatch, code, words, is_retried):
    failures = [Completed(code, b"", words.encode())]

    def invoke(_, source, arguments, seconds):
        is_switch = arguments[0] == "switch-cookie" and "--yes" in arguments
        return failures.pop() if is_switch and failures else stack.invoke(source, arguments, seconds)

    monkeypatch.setattr(Probe, "invoke", invoke)
    ended, out, err = run("rotate", "cookie")

    assert (ended, "deploy rabbitmq1" in stack.changes) == ((0, True) if is_retried else (1, False))
    assert words in out + err


@pytest.mark.parametrize("name", ["certificates", "ca"])
def test_the_operator_is_told_how_to_replace_their_own_certificate(stack, run, name):
    assert "Replace the files of TLS_CERT and TLS_KEY" in run("rotate", name, TLS="1", **own("company"))[2]
    assert stack.changes == []


def declare(variable, how):
    key = variable.lower()
    COMPOSE.write_text(re.sub(rf"(?m)^  {key}: {{.*$", f"  {key}: {how}", COMPOSE.read_text()))


def test_a_secret_with_a_fixed_name_is_not_passed_off_as_rotated(stack, run):
    declare("MQ_ADMIN_PASS", "{external: true, name: fog_admin}")
    assert run("up")[0] == 0

    assert "since you provide them: MQ_ADMIN_PASS" in run("rotate", "--all")[2]
    assert environment.read(ENV, {})["MQ_ADMIN_PASS"] == GIVEN["MQ_ADMIN_PASS"]


@pytest.fixture
def provided(swarm, run):
    """Deploys with a secret of the operator's in place of a variable."""

    def deploy(variable):
        swarm.known_secrets |= {"mine1", "mine2"}
        edit(ENV, f"{variable}={GIVEN[variable]}\n", "")
        declare(variable, "{external: true, name: mine1}")
        assert run("up")[0] == 0
        swarm.changes.clear()
        return swarm

    return deploy


@pytest.mark.parametrize("variable", [COOKIE, "REDIS_PASS"])
@pytest.mark.parametrize("how", ["{external: true, name: mine2}", "{file: secret.txt}"])
def test_an_own_secret_that_would_lock_members_out_takes_an_outage(provided, run, variable, how):
    found = provided(variable)
    Path("secret.txt").write_text("x" * 32)
    declare(variable, how)

    code, _, err = run("up", "--yes")
    assert (code, found.changes) == (1, [])
    assert f"{variable} is in a secret of your own" in err
    assert ("switch-cookie" in err) == (variable == COOKIE)

    for removed_by_down in (found.there, found.running, found.stored):
        removed_by_down.clear()
    assert run("up")[0] == 0


def test_an_own_cookie_can_move_into_the_file(provided, run):
    shipped, values = COMPOSE.read_text(), ENV.read_text()
    found = provided(COOKIE)
    COMPOSE.write_text(shipped)
    ENV.write_text(values)

    assert run("up", "--yes")[0] == 0
    assert found.changes[1].startswith("switch-cookie /run/secrets/fog_rabbitmq_erlang_cookie_")


def test_a_member_that_got_another_own_cookie_can_go_back(provided, run):
    found = provided(COOKIE)
    one = found.there["rabbitmq2"]
    found.update(replace(one, labels={key: text.replace("mine1", "mine2") for key, text in one.labels.items()}))

    assert run("up")[0] == 0
    assert "deploy rabbitmq2" in found.changes


@pytest.mark.parametrize("adopting", [False, True])
def test_up_names_no_login_before_an_adoption(stack, run, monkeypatch, adopting):
    monkeypatch.setattr(swarm_changes, "_say_addresses", _say_addresses)
    monkeypatch.setattr("tests.deploy.swarm.stack_swarm.Survey", partial(Survey, adopting=adopting))

    code, out, _ = run("up")

    assert code == 0
    assert ("ADOPTION PENDING" in out, "Consoles, logins" in out, "AMQP_URL" in out) == (adopting, *[not adopting] * 2)
