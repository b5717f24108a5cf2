"""Secrets change while real brokers serve."""

import subprocess

import pika
import pytest
import redis
from robustness.traffic import counted, goes_on
from support import PATIENCE_SECONDS, wait_until
from typed_demo import lived_in_demo, typed_demo

from rmqcluster.client.servers import configured
from rmqcluster.demo import node, state, tasks
from rmqcluster.demo.state import HOST
from rmqcluster.tasks.storage.database import DatabaseUnavailable, connect
from rmqcluster.timed_http import TimedConnection, ask

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(1800)]


def secrets_of(demo):
    return {name: demo.state.secret_file(name).read_text().strip() for name in state.SECRETS}


def with_password_file(demo):
    """The servers of an application that has its password in a file."""
    places = ",".join(f"amqp://{HOST}:{one.amqp_port}" for one in demo.state.nodes)
    given = {"RMQCLUSTER_SERVERS": places, "RMQCLUSTER_USER": "admin"}
    given["RMQCLUSTER_PASSWORD_FILE"] = str(demo.state.secret_file("admin"))
    return configured(given, None)


def accepts_cookie(demo, number, cookie, tmp_path):
    (tmp_path / ".erlang.cookie").unlink(missing_ok=True)
    (tmp_path / ".erlang.cookie").write_text(cookie)
    (tmp_path / ".erlang.cookie").chmod(0o400)
    given = node.environment(demo.state, demo.state.node(number))
    program = f"halt(case net_kernel:connect_node('rmq{number}@localhost') of true -> 0; false -> 3 end)."
    command = ["erl", "-noshell", "-sname", "undefined", "-eval", program]
    environment = {name: given[name] for name in ("PATH", "ERL_EPMD_PORT")} | {"HOME": str(tmp_path)}
    code = subprocess.run(command, env=environment, timeout=60, check=False).returncode
    assert code in (0, 3)
    return code == 0


def assert_rotated(demo, old, old_database, tmp_path):
    """The new secrets work, and the old ones are refused."""
    new = secrets_of(demo)
    assert not set(old.values()) & set(new.values())
    for one in demo.state.nodes:
        assert [accepts_cookie(demo, one.number, each["cookie"], tmp_path) for each in (old, new)] == [False, True]
        headers = {"Authorization": f"Bearer {old['http']}"}
        assert ask(TimedConnection(HOST, one.http_port, timeout=30), "POST", "/rebalance", headers, 2**16)[0] == 401
    with (
        pytest.raises(redis.AuthenticationError),
        redis.Redis(HOST, demo.state.redis.port, password=old["redis"]) as r,
    ):
        r.ping()
    with pytest.raises(DatabaseUnavailable, match="password authentication failed"):
        connect(old_database, "test")
    for user, name in (("admin",) * 2, ("app1", "application"), ("scheduler",) * 2, ("worker1", "worker")):
        place = (HOST, demo.state.node(1).amqp_port, "/fog")
        pika.BlockingConnection(pika.ConnectionParameters(*place, pika.PlainCredentials(user, new[name]))).close()
        with pytest.raises(pika.exceptions.ProbableAuthenticationError):
            pika.BlockingConnection(pika.ConnectionParameters(*place, pika.PlainCredentials(user, old[name])))
    assert "unsigned" not in demo.run("--demo", "history")
    wait_until(lambda: demo.json("demo", "status")["verdict"] == "healthy", PATIENCE_SECONDS, "it is healthy")
    assert "Hello, Ada" in demo.run("--demo", "task", "submit", "hello", "--payload", "Ada", "--wait")
    assert demo.json("demo", "up", "--plan")["steps"] == []


def test_a_rotation_continues_after_kills_of_the_command_and_a_member(tmp_path):
    with lived_in_demo(3, "4.2", with_tasks=True) as demo, counted(with_password_file(demo)):
        old, old_database = secrets_of(demo), tasks.url(demo.state)
        demo.run("demo", "kill", "2")
        assert "rmq2 does not" in demo.run("demo", "rotate", "--all", code=1)
        demo.run("demo", "start", "2")
        plan = demo.run("demo", "rotate", "--all", "--plan")
        for name in ("RABBITMQ_ERLANG_COOKIE", "POSTGRES_PASS", "POSTGRES_APP_PASS"):
            assert f"{name}: changed" in plan
        assert not demo.state.next_secret_file("cookie").exists()

        with demo.killed_when(lambda said: "step 3 of" in said, "demo", "rotate", "--all"):
            new_cookie = demo.state.next_secret_file("cookie").read_text().strip()
        # It crashes with the old cookie in its settings, and the new one in use.
        stale = next(one for one in demo.state.nodes if one.is_up)
        demo.run("demo", "kill", str(stale.number))
        demo.run("demo", "start", str(stale.number))
        assert "continuing" in demo.run("demo", "rotate", "--all")

        assert secrets_of(demo)["cookie"] == new_cookie
        assert_rotated(demo, old, old_database, tmp_path)


def assert_one_lease(events):
    """A member that could not verify the holder's lease would take another before the holder restarts."""
    holder, taken = None, 0
    for one in events:
        if one["kind"] == "TakeLease":
            assert holder is None, f"{one['actor']} took the lease while {holder} had it"
            holder, taken = one["actor"], taken + 1
        elif one["actor"] == holder and one["kind"] == "begin" and one["text"].startswith(f"drain {holder}"):
            holder = None  # its release may be recorded just after the next holder's event
    assert taken > 1  # the first holder has restarted, too


def test_five_cookie_rotations_in_a_row_lose_nothing():
    with typed_demo(3, "4.2") as demo, counted(with_password_file(demo)) as ledger:
        cookies = {secrets_of(demo)["cookie"]}
        for _ in range(5):
            demo.run("demo", "rotate", "cookie")
            cookies.add(secrets_of(demo)["cookie"])
            goes_on(ledger)
            assert_one_lease(demo.json("--demo", "history", "--count", "1000"))
        assert len(cookies) == 6
        assert "unsigned" not in demo.run("--demo", "history", "--count", "1000")
