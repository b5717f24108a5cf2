"""The command `rotate` on the in-memory Swarm."""

from pathlib import Path

import pytest
from test_stack_up import running, swarm  # noqa: F401 - fixtures

from rmqcluster.swarm import credentials, environment

ENV, PREVIOUS, CA = Path(".env"), Path(".previous.env"), Path("tls/fog/ca.pem")


class Killed(BaseException):
    pass


@pytest.fixture
def stack(running, monkeypatch):  # noqa: F811
    monkeypatch.setattr(credentials, "add_to_redis", lambda *_: running.changes.append("teach redis"))
    monkeypatch.setattr(credentials, "set_in_postgres", lambda *_: running.changes.append("teach postgres"))
    return running


@pytest.fixture
def with_tls(swarm, monkeypatch):  # noqa: F811
    monkeypatch.setenv("TLS", "1")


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


def test_a_killed_rotation_continues_with_its_values(with_tls, stack, run, monkeypatch):
    def killed(*_):
        raise Killed

    old = ENV.read_text()
    with monkeypatch.context() as patch, pytest.raises(Killed):  # noqa: PT012
        patch.setattr(credentials, "set_in_postgres", killed)
        run("rotate", "--all")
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
    assert "is no secret that can be rotated here" in run("rotate", "certificates")[2]
    monkeypatch.setenv("MQ_ADMIN_PASS", before["MQ_ADMIN_PASS"])

    assert "MQ_ADMIN_PASS is set in the environment" in run("rotate", "--all")[2]
    assert (changed(before), stack.changes) == ([], [])
